"""Applications that look up names with real resolvers (``lookups.c``), and a DNS server outside the hosts."""

import os
import shutil
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from lab.engine_image import DNSMASQ
from lab.engines import EngineHost
from lab.namespace import Namespace, run
from lab.wait import wait_until

if TYPE_CHECKING:
    from lab.lab import Lab

NAME_SERVER = "10.99.0.53"
EXTERNAL_NAME, EXTERNAL_ADDRESS = "www.example.org", "192.0.2.80"
DNSMASQ_WITH_EXTERNAL_NAME = (
    *DNSMASQ,
    *("--conf-file=/dev/null", "--no-hosts", "--pid-file", "--local=/#/"),
    f"--host-record={EXTERNAL_NAME},{EXTERNAL_ADDRESS}",
)
"""A server that knows no other name."""


def add_name_server(lab: Lab) -> Namespace:
    """The hosts' router at ``NAME_SERVER``."""
    router = lab.container("outside")
    lab.switch.plug(router, "eth0", "poutside")
    router.ip(f"address add {NAME_SERVER}/24 dev eth0", "link set lo up")
    router.start(*DNSMASQ_WITH_EXTERNAL_NAME, "--bind-interfaces", f"--listen-address={NAME_SERVER}")
    return router


def use_name_server(host: EngineHost, server: str = NAME_SERVER) -> None:
    """Give a host a default route and a DNS server, before its engine and its daemon start."""
    host.resolv_conf.write_text(f"nameserver {server}\n")
    host.ip(f"route add default via {NAME_SERVER}")


def build_clients(directory: Path, with_go: bool = False) -> list[str]:
    """Static executables in a new directory. Returns their names: glibc, musl, and go if it is installed."""
    directory.mkdir()
    source = Path(__file__).with_suffix(".c")
    for name, compiler in (("glibc", "gcc"), ("musl", "musl-gcc")):
        run([compiler, "-static", "-pthread", "-o", directory / name, source])
    if with_go and shutil.which("go"):
        settings = {"CGO_ENABLED": "0", "GOCACHE": str(Path(__file__).parents[1] / "build" / "go-cache")}
        build = "go", "build", "-o", directory / "go", source.with_suffix(".go")
        run(build, env={**os.environ, **settings}, timeout=600)
    return sorted(file.name for file in directory.iterdir())


class Outcomes:
    """Follows the output of a client. ``counts``: by name and outcome. ``longest``: seconds of one lookup."""

    def __init__(self, log: Path) -> None:
        self.log, self._offset = log, 0
        self.counts = Counter[tuple[str, str]]()
        self.wrong: list[str] = []
        self.longest = 0.0

    def update(self) -> Outcomes:
        with self.log.open("rb") as file:
            file.seek(self._offset)
            complete = b"".join(file.read().rpartition(b"\n")[:2])
        self._offset += len(complete)
        for line in complete.decode().splitlines():
            name, outcome, seconds, _answer = line.split(" ", 3)
            self.counts[name, outcome] += 1
            self.longest = max(self.longest, float(seconds))
            if outcome == "wrong":
                self.wrong.append(f"{self.log.name}: {line}")
        return self

    def wait_for_answers(self, names: Iterable[str]) -> None:
        """Until the lookups that had begun have ended, and new ones have succeeded."""
        before = self.update().counts.copy()
        keys = [(name, "right") for name in names]
        wait_until(
            lambda: all(self.update().counts[key] > before[key] + 1 for key in keys),
            120,
            f"{self.log.name} gets answers",
        )

    def forget_wrong(self) -> None:
        self.wrong.clear()
        self.counts = Counter({key: count for key, count in self.counts.items() if key[1] != "wrong"})

    def total(self, outcome: str) -> int:
        return sum(count for (_, counted), count in self.counts.items() if counted == outcome)
