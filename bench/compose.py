"""How long Compose's commands take on a tulle network, against a bridge, and what containers cost the daemon.

All commands run on the second host of an encrypted cluster. Every fourth service has ``ports``.
The floor is ``minimal_plugin``, because Docker itself does more for any plugin than for a bridge.
The previous release has a cluster of its own.

Compose starts containers one after another, so every wait for the daemon adds up. What limits each case:

- A start: Docker waits for up to five driver calls, a disk commit and the container's DNS rules. The daemon
  also makes three inspections. No function dominates.
- ``ports``: Docker adds an endpoint on docker_gwbridge. The redirect needs Docker's default route, so only
  its eBPF load overlaps. Docker then waits for four tc filters, the routes and an nftables transaction.
- A stop: three link changes queue for the RTNL lock behind other veths' removal, and a commit follows.
- A recreation before Docker 29: the daemon lists and inspects containers to find which one asks for an
  address (``addresses/requester.py``). It asks Docker nothing while many services restart together.
- An idle host: the kernel reports neither a new resolv.conf nor a TCX program, so the daemon polls them every
  10 s and 4 s. Unprivileged containers share a fixed budget of DNS probes and of checks of their ``ports``.
- A daemon's restart: docs/dev/performance.md lists the fixed costs. DNS queries then wait until all veths
  are known, and the DNS rules are installed again in about 4 ms per container.
"""

import json
import statistics
import subprocess
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from bench import ROOT, minimal_plugin
from bench.dns_in_containers import cpu_time
from bench.effort import effort
from bench.load import summarize
from bench.previous import previous_engines
from bench.restart import restart_seconds
from bench.rivals import docker_version, use_newest_docker
from lab.engines import Engine, joined_engines
from lab.lab import Lab
from lab.mode import Mode
from lab.namespace import CommandFailed
from tulle.host.dns.container_probes import NEW_FOR

FEW, MANY = effort((20, 100), (2, 3))
"""The numbers of services."""
MAX_ROUNDS, TIME_LIMIT = effort(3, 1), 18 * 60
"""The small project is repeated as long as the part stays within so many seconds."""
RESTARTS = effort(3, 1)
SETTLE_SECONDS, IDLE_SECONDS = effort((NEW_FOR, 60), (1, 1))
"""New containers get more probes. The rarest checks of an idle daemon come once a minute."""
COMMANDS = {"up": "up -d", "restart": "restart", "recreate": "up -d --force-recreate", "down": "down"}
DRIVERS = {
    "previous": "tulle",
    "creating": "tulle",
    "bridge": "bridge",
    "minimal": minimal_plugin.DRIVER,
    "joining": "tulle",
}
"""By project. The first host has created the network of "joining". "previous" is "creating" on a host with
the previous release."""
rivals = docker_version


class Cost(NamedTuple):
    """Of one command: its duration, and the daemon's CPU time."""

    seconds: float
    cpu_seconds: float


Round = dict[str, dict[str, Cost]]
"""By project and command."""


def run() -> dict[str, Any]:
    deadline = time.monotonic() + TIME_LIMIT
    use_newest_docker()
    with Lab(mode=Mode.README) as lab:
        first, second = joined_engines(lab, 2)
        _, previous = previous_engines(lab, 2)
        places = dict.fromkeys(DRIVERS, second) | {"previous": previous}
        minimal_plugin.start(second)
        Project(first, "joining", 1, prefix="remote").run("up")
        for name in ("joining", "previous", "minimal"):
            for command in ("up", "down"):  # Docker creates docker_gwbridge, and activates the plugins
                Project(places[name], name, 1).run(command)
        began = time.monotonic()
        small = [_round(places, FEW, DRIVERS)]
        round_seconds = time.monotonic() - began

        large = _round(places, MANY, ["previous", "creating", "bridge", "minimal"])
        project = Project(second, "joining", MANY)
        large["joining"] = {command: project.run(command) for command in ("up", "restart", "recreate")}
        hosts = _measure_hosts(first, second)
        large["joining"]["down"] = project.run("down")

        while len(small) < MAX_ROUNDS and time.monotonic() + round_seconds < deadline:
            small.append(_round(places, FEW, reversed(small[-1])))
    return {"projects": [_compare(FEW, small), _compare(MANY, [large])], "hosts": hosts}


class Project:
    """A Compose project of ``count`` web servers."""

    def __init__(self, engine: Engine, name: str, count: int, prefix: str = "web") -> None:
        server = {"image": engine.image, "command": "httpd -f -h /etc", "stop_signal": "SIGKILL"}
        services = {
            f"{prefix}{number}": server | {"ports": [] if number % 4 else [f"{8000 + number}:80"]}
            for number in range(count)
        }
        self._file = json.dumps({"services": services, "networks": {"default": {"driver": DRIVERS[name]}}})
        self._engine, self._title, self._network = engine, f"{name} with {count}", f"{name}_default"
        self._compose = _executable(), "--project-name", name, "--file", "-"

    def run(self, command: str) -> Cost:
        cpu_before, began = _cpu_seconds(self._engine), time.perf_counter()
        done = self._run_compose(command, check=False)
        seconds = time.perf_counter() - began
        time.sleep(0.5)  # the daemon finishes its work
        cost = Cost(seconds, _cpu_seconds(self._engine) - cpu_before)
        print(f"{self._title}, {command}: {seconds:.1f} s, daemon {cost.cpu_seconds:.2f} s", flush=True)
        if done.returncode:
            if not (command == "down" and self._has_deleted_endpoint(done.stderr)):
                raise CommandFailed(done)
            # The cost lacks only the network's removal. No other project runs that the restart could stop.
            print(f"Docker has kept a deleted endpoint of {self._network}, so it is restarted", flush=True)
            self._engine.stop()
            self._engine.start()
            self._engine.wait_network()
            self._run_compose(command)
        return cost

    def _run_compose(self, command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        host, words = self._engine.host, (*self._compose, *COMMANDS[command].split())
        return host.run(*words, check=check, text=self._file, env=host.environment(), timeout=600)

    def _has_deleted_endpoint(self, error: str) -> bool:
        """Whether Docker refuses to remove the network because of an endpoint that is only in its memory.

        Each start lists the network's endpoints. Docker 28.1 to 29.10.0 then cache them, even one that a
        concurrent stop has just deleted, with any driver (fixed by moby's commit a630536594). An endpoint
        that a driver has failed to delete would still be listed with the network.
        """
        _, network = self._engine.api("GET", f"/networks/{self._network}")
        return "has active endpoints" in error and network["Containers"] == {}


def _round(places: Mapping[str, Engine], count: int, names: Iterable[str]) -> Round:
    projects = {name: Project(places[name], name, count) for name in names}
    return {
        name: {command: project.run(command) for command in COMMANDS} for name, project in projects.items()
    }


def _compare(count: int, rounds: Sequence[Round]) -> dict[str, Any]:
    def seconds(name: str, command: str) -> list[float]:
        return [costs[name][command].seconds for costs in rounds]

    def against(rival: str) -> dict[str, Any]:
        return {
            name: {
                command: summarize(seconds(name, command), seconds(rival, command)) for command in COMMANDS
            }
            for name in ("creating", "joining")
        }

    others = {"against_plugin": against("minimal"), "against_previous": against("previous")}
    durations = against("bridge") | others
    cpu_ms = {
        name: round(1000 * statistics.median(costs[name]["up"].cpu_seconds for costs in rounds) / count)
        for name in DRIVERS
    }
    return {"services": count, "rounds": len(rounds), "cpu_ms": cpu_ms, **durations}


def _measure_hosts(first: Engine, second: Engine) -> list[dict[str, float]]:
    """The idle CPU time and restart time of both daemons: with one container, and with ``MANY``."""
    hosts = (first, 1, "remote0", "web0"), (second, MANY, "web0", "remote0")
    time.sleep(SETTLE_SECONDS)
    before = {count: _cpu_seconds(engine) for engine, count, *_ in hosts}
    time.sleep(IDLE_SECONDS)
    used = {count: _cpu_seconds(engine) - before[count] for engine, count, *_ in hosts}
    results = []
    for engine, count, client, name in hosts:
        container = f"joining-{client}-1"
        restart = statistics.median(restart_seconds(engine, container, name) for _ in range(RESTARTS))
        percent = 100 * used[count] / IDLE_SECONDS
        results.append(
            {"containers": count, "cpu_percent": round(percent, 2), "restart_s": round(restart, 2)}
        )
    return results


def _cpu_seconds(engine: Engine) -> float:
    assert engine.host.process is not None
    return cpu_time(engine.host.process.pid)


def _executable() -> str:
    return subprocess.check_output([ROOT / "scripts/docker-compose"], text=True).strip()
