"""A daemon with nothing to do: how soon it is ready, how much memory it takes, how much of a core.

Run as root: ``python -m bench idle``. The daemon is one of three in an encrypted cluster. Its start and its
restart take turns with those of the first released version, so the ratios hold on other machines too.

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

from bench.attach import request
from lab import Host, Lab

ROOT = Path(__file__).resolve().parent.parent
RELEASED = "31844bc"
SETTLE, WATCH, LAUNCHES, CONTAINERS = 10.0, 30.0, 5, 5
MANY = 100
"""Containers on a host whose daemon is restarted."""
SECRET = ("--password", "between-us")


class _Released(Host):
    """A host that runs the released version."""

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(self.directory / "src")}


def rivals() -> dict[str, str]:
    return {"tulle": "0.1.0"}


def run() -> dict[str, float]:
    """The figures of ``_idle``, ``_launches`` and ``_restarts``."""
    _compile(ROOT / "src")
    figures = _idle()
    with Lab() as lab:
        ours, released = lab.host(kind=Host), lab.host(kind=_Released)
        _unpack(released)
        return figures | _launches(ours, released) | _restarts(ours, released)


def _idle() -> dict[str, float]:
    """Resident MB, and CPU time in percent of a core."""
    with Lab() as lab:
        host = lab.cluster(3, *SECRET)[0]
        for number in range(CONTAINERS):
            request(host, "attach", host.container(f"box{number}"))
        process = int(host.report()["Pid"])
        time.sleep(SETTLE)
        before = cpu_seconds(process)
        time.sleep(WATCH)
        used = cpu_seconds(process) - before
        return {"resident_mb": _resident_bytes(process) / 1e6, "cpu_percent": 100 * used / WATCH}


def _launches(ours: Host, released: Host) -> dict[str, float]:
    """Seconds of ``launch`` (best of some). ``launch_ratio`` compares the daemons' CPU time until then."""
    rounds = [(_launch(ours), _launch(released)) for _ in range(LAUNCHES)]
    seconds, cpu = zip(*(launch for launch, _ in rounds), strict=True)
    released_cpu = min(used for _, (_, used) in rounds)
    return {"ready_s": min(seconds), "ready_worst_s": max(seconds), "launch_ratio": min(cpu) / released_cpu}


def _restarts(ours: Host, released: Host) -> dict[str, float]:
    """Seconds of ``stop`` and ``launch`` with MANY containers (best of some), for both versions."""
    seconds: dict[Host, list[float]] = {ours: [], released: []}
    for host in seconds:
        host.tulle("launch")
        for number in range(MANY):
            request(host, "attach", host.container(f"box{number}"))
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
    cpu = cpu_seconds(int(host.report()["Pid"]))
    host.tulle("stop")
    return seconds, cpu


def cpu_seconds(process: int) -> float:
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
