"""How long ``make install`` takes on a bare Debian 13: the first time, and after a change of the source.

The first time includes all downloads, so it depends on this machine's mirrors. The later times replace the
running daemon of an encrypted cluster, at the usual size and at ten times that. Their rival is
``apt-get install`` of a package that is built already. The checkout is a clone of the last commit.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Any

from bench import population
from bench.effort import effort
from bench.interleave import in_turns
from bench.load import summarize
from lab import Host, Lab, Mode
from lab.debian import Debian
from systems.fresh.checkout import clone
from systems.install.engine_packages import PACKAGES

SIZES = effort(((2, 3), (20, 30)), ((2, 2),))
"""The numbers of hosts, and of containers on each."""
ROUNDS = effort(3, 1)
_COMMANDS = {
    "tulle": "touch src/tulle/__init__.py; make install",
    "rival": "apt-get install -qq --reinstall ./build/tulle_*.deb",
}


def run() -> dict[str, Any]:
    with Lab(mode=Mode.README) as lab:
        machine = Debian(lab, "trixie", packages=(*PACKAGES, "make"))
        machine.host.socket_path = machine.root / population.PACKAGE_SOCKET
        checkout = machine.put(clone(lab.directory / "tulle"))
        first = _seconds(partial(machine.sh_with_downloads, f"cd {checkout}; make install", timeout=900))
        machine.sh("tulle init")
        others: list[Host] = []
        sizes, before = [], 0
        for hosts, containers in SIZES:
            new = population.add_hosts(lab, machine.host, hosts - 1 - len(others))
            population.attach_namespaces(machine, range(before, containers))
            population.add_containers(others, range(before, containers))
            population.add_containers(new, range(containers))
            others, before = others + new, containers
            sizes.append(_reinstall(machine, checkout, hosts, containers))
    return {"first_s": round(first, 1), "sizes": sizes}


def _reinstall(machine: Debian, checkout: str, hosts: int, containers: int) -> dict[str, Any]:
    def seconds(command: str) -> float:
        population.settle(machine.host, hosts, containers)
        return _seconds(partial(machine.sh, f"cd {checkout}; {command}"))

    found = in_turns({name: partial(seconds, command) for name, command in _COMMANDS.items()}, ROUNDS)
    return {"hosts": hosts, "containers": containers, "again": summarize(found["tulle"], found["rival"])}


def _seconds(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    seconds = time.perf_counter() - began
    print(f"bench: an installation took {seconds:.1f} s", flush=True)
    return seconds
