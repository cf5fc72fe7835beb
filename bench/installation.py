"""How long users wait for ``init``, ``host add``, ``host upgrade`` and ``join``, on Debian with systemd.

The first host of an encrypted cluster adds the second over SSH, and upgrades both. The second then leaves,
and joins again with a token. Any further hosts only take part in the cluster. Each time is from one run of
the command, which waits for its own result.
"""

import tempfile
import time
from pathlib import Path

from bench import population
from bench.population import CONTAINERS, HOSTS
from lab import Lab, Mode
from lab.debian import Debian
from systems.install.packages import build_packages
from systems.install.two_hosts import SSH, can_log_in


def run() -> list[dict[str, float]]:
    """The figures of each size, in seconds."""
    with tempfile.TemporaryDirectory() as directory:
        packages = build_packages(Path(directory))
        return [figures for hosts in HOSTS for figures in _measure_cluster(hosts, packages)]


def _measure_cluster(size: int, packages: tuple[Path, Path]) -> list[dict[str, float]]:
    sizes = []
    with Lab(mode=Mode.README) as lab:
        first, second = machines = [Debian(lab, "bookworm", packages=SSH) for _ in range(2)]
        for machine in machines:
            machine.host.socket_path = machine.root / population.PACKAGE_SOCKET
        can_log_in(first, second)
        installed, other = map(first.put, packages)
        first.sh(f"dpkg --install {installed}")
        init = {"init": _seconds(first, "tulle init")}
        others = population.add_hosts(lab, first.host, size - 2)
        for before, count in zip((0, *CONTAINERS), CONTAINERS, strict=False):
            population.attach_namespaces(first, range(before, count))
            population.add_containers(others, range(before, count))
            population.settle(first.host, size - 1, count)
            figures = _time_commands(first, second, other, size, count)
            installed, other = other, installed
            sizes.append({"hosts": size, "containers": count} | ({} if before else init) | figures)
            print(f"bench: {sizes[-1]}", flush=True)
    return sizes


def _time_commands(first: Debian, second: Debian, package: str, hosts: int, count: int) -> dict[str, float]:
    """The second machine has no tulle before and afterwards."""
    login = f"root@{second.address}"
    seconds = {"host add": _seconds(first, f"tulle host add {login}")}
    population.attach_namespaces(second, range(count))
    population.settle(first.host, hosts, count)
    seconds["host upgrade"] = _seconds(first, f"tulle host upgrade {package} {login}")
    population.wait_complete(second.host, hosts, count)
    second.sh("tulle cluster leave; ip -all netns delete")
    population.settle(first.host, hosts - 1, count)
    seconds["join"] = _seconds(second, first.sh("tulle host invite").stdout)
    second.sh("tulle cluster leave --force; dpkg --purge tulle")
    return seconds


def _seconds(machine: Debian, command: str) -> float:
    began = time.perf_counter()
    machine.sh(command)
    return round(time.perf_counter() - began, 1)
