"""A daemon with nothing to do: how soon it is ready, how much memory it takes, how much of a core.

Run as root: ``python bench/idle.py``. Three real daemons each of this version and of a released one run at
the same time, in two networks; the figures are of the first in each. Their ratio means the same on every
machine.

What limits the idle daemon: each second it wakes up with cold caches, to test its paths, and every four
seconds it reads the settings that the kernel changes without a notification.

``stop`` enters each container to remove the redirection of DNS, which the released version does not have.
The new daemon installs it again in the background, so the last containers get it after ``launch`` returns.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from lab import Host, Lab

ROOT = Path(__file__).resolve().parent.parent
RELEASED = "31844bc"
SETTLE, WATCH, LAUNCHES, CONTAINERS = 10.0, 60.0, 5, 5
MANY = 100
"""Containers on a host whose daemon is restarted."""
SECRET = ("--password", "between-us")


class _Released(Host):
    """A host that runs the released version."""

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(self.directory / "src")}


def run() -> dict[str, float]:
    """Seconds of ``launch`` (best of some), resident MB, and CPU in percent of a core.

    ``cpu_ratio`` and ``launch_ratio`` compare processor time with the released version; ``launch_ratio`` is
    that of the daemon until it is ready. See ``restart`` for the other figures.
    """
    _compile(ROOT / "src")
    with Lab() as lab:
        ours, released = lab.make_hosts(3), [lab.host(kind=_Released) for _ in range(3)]
        for host in released:
            _unpack(host)
        launches: dict[Host, list[tuple[float, float]]] = {ours[0]: [], released[0]: []}
        for _ in range(LAUNCHES):
            for host, measured in launches.items():
                measured.append(_launch(host))
        for hosts in (ours, released):
            for host in hosts:
                host.launch(*SECRET, *(() if host is hosts[0] else (hosts[0],)))
            lab.wait_connected(hosts)
            for number in range(CONTAINERS):
                hosts[0].attach(hosts[0].container(f"box{number}"))
        time.sleep(SETTLE)
        processes = [int(hosts[0].report()["Pid"]) for hosts in (ours, released)]
        before = [_cpu_seconds(process) for process in processes]
        time.sleep(WATCH)
        used = [_cpu_seconds(process) - start for process, start in zip(processes, before, strict=True)]
        seconds, cpu = zip(*launches[ours[0]], strict=True)
        figures = {
            "ready_s": min(seconds),
            "ready_worst_s": max(seconds),
            "resident_mb": _resident_bytes(processes[0]) / 1e6,
            "cpu_percent": 100 * used[0] / WATCH,
            "cpu_ratio": used[0] / used[1],
            "launch_ratio": min(cpu) / min(one for _, one in launches[released[0]]),
        }
    return figures | restart()


def restart() -> dict[str, float]:
    """Seconds of ``stop`` and ``launch`` with MANY containers (best of some), for both versions."""
    with Lab() as lab:
        ours, released = lab.host(), lab.host(kind=_Released)
        _unpack(released)
        seconds: dict[Host, list[float]] = {ours: [], released: []}
        for host in seconds:
            host.tulle("launch")
            for number in range(MANY):
                host.attach(host.container(f"box{number}"))
        for _ in range(LAUNCHES):
            for host, measured in seconds.items():
                began = time.monotonic()
                host.tulle("stop")
                host.tulle("launch")
                measured.append(time.monotonic() - began)
        for host in seconds:
            host.tulle("stop")
    return {"restart_s": min(seconds[ours]), "restart_released_s": min(seconds[released])}


def _unpack(host: Host) -> None:
    """Put the released sources on a host, compiled as an installation has them."""
    archive = subprocess.run(["git", "archive", RELEASED, "src"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "--extract", "--directory", host.directory], input=archive.stdout, check=True)
    _compile(host.directory / "src")


def _compile(sources: Path) -> None:
    subprocess.run([sys.executable, "-m", "compileall", "-q", sources], check=True)


def _launch(host: Host) -> tuple[float, float]:
    """Seconds until ``launch`` returns, and processor time of the daemon until then."""
    began = time.monotonic()
    host.tulle("launch")
    seconds = time.monotonic() - began
    cpu = _cpu_seconds(int(host.report()["Pid"]))
    host.tulle("stop")
    return seconds, cpu


def _cpu_seconds(process: int) -> float:
    """To the nanosecond, which ``/proc/PID/stat`` is not."""
    tasks = Path(f"/proc/{process}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def _resident_bytes(process: int) -> int:
    return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def main() -> None:
    """Print one table."""
    for name, value in run().items():
        print(f"{name:>18}  {value:,.2f}")


if __name__ == "__main__":
    main()
