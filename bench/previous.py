"""Attach, policy changes and DNS answers, against the previous release. Each figure is a ratio of times.

Both versions run on a host of their own, with 100 containers on an isolated network, and take turns. The DNS
client is ``dnsperf`` in a container, and asks for the name of another container.
"""

import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from bench.interleave import beside
from e2e.test_released_version import released_host
from lab import Host, Lab
from tulle.host.containers.bridge import DEFAULT_RESOLVER

PREVIOUS = "28c36038"
CONTAINERS, ROUNDS, DNS_ROUNDS = 100, 101, 41
NETWORK = "bench"
NOISE = 1.05
"""Ratios up to this count as equal."""


class _Subject:
    """A host with its containers, and the operations that are timed."""

    def __init__(self, host: Host) -> None:
        self._host = host
        host.launch()
        host.tulle("network", "create", "--subnet", "10.9.0.0/22", NETWORK)
        self._containers = [host.container(f"c{number}") for number in range(CONTAINERS)]
        for number, container in enumerate(self._containers):
            self._post("/attach", container=container.reference, network=NETWORK, hostname=f"c{number}")
        self._extra = host.container("extra")
        self._queries = host.directory / "queries"
        self._queries.write_text(f"c1.{NETWORK}.tulle.internal A\n")

    def attach(self) -> float:
        seconds = self._post("/attach", container=self._extra.reference, network=NETWORK, hostname="extra")
        self._post("/detach", container=self._extra.reference, network=NETWORK)
        return seconds

    def change_policy(self) -> float:
        rules = [f"c{number}:{5000 + number}" for number in range(1, CONTAINERS)]
        return self._post("/rules", container="c0", add=rules) + self._post(
            "/rules", container="c0", reset=True
        )

    def resolve(self) -> float:
        command = ("dnsperf", "-s", str(DEFAULT_RESOLVER), "-d", str(self._queries), "-l", "1", "-q", "50")
        printed = self._containers[2].run(*command).stdout
        rate = re.search(r"NOERROR \d+ \(100.00%\).*Queries per second:\s+([\d.]+)", printed, re.DOTALL)
        if rate is None:
            raise RuntimeError(f"not all queries were answered:\n{printed}")
        return 1 / float(rate[1])

    def _post(self, path: str, **body: object) -> float:
        began = time.perf_counter()
        status, text = self._host.http("POST", path, body)
        if status >= 300:
            raise RuntimeError(f"{path}: {text}")
        return time.perf_counter() - began


_OPERATIONS: dict[str, tuple[Callable[[_Subject], float], int]] = {
    "attach": (_Subject.attach, ROUNDS),
    "a policy change": (_Subject.change_policy, ROUNDS),
    "a DNS answer": (_Subject.resolve, DNS_ROUNDS),
}


def rivals() -> dict[str, str]:
    return {"tulle": "0.7.0"}


def run() -> dict[str, Any]:
    """All figures, and one line (what, figure, goal, met) for each promise."""
    with Lab() as lab:
        ours, previous = _Subject(lab.host()), _Subject(released_host(lab, PREVIOUS))
        figures = {
            name: beside(partial(operation, ours), partial(operation, previous), rounds)
            for name, (operation, rounds) in _OPERATIONS.items()
        }
    ratios = {name: figure["ratio"] for name, figure in figures.items()}
    lines = [
        (f"time for {name}, against version 0.7", f"{ratio:.2f}", f"at most {NOISE}", ratio <= NOISE)
        for name, ratio in ratios.items()
    ]
    return {"figures": figures, "lines": lines}
