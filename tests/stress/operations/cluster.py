"""Three hosts with Docker or Podman, and the commands of a history."""

import json
import os
import secrets
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from lab import CommandFailed, Lab, Mode, run, wait_until
from lab.address_space import wait_for_address_space
from lab.engines import Engine
from lab.lookups import add_name_server, use_name_server
from lab.power import RebootableHost
from stress.operations.containers import Container, parse_container
from stress.operations.podman_engine import PodmanEngine
from stress.operations.workloads import HOSTS, IMAGE, PODMAN_HOST, SICK_FILE, build_image, compose_file

_FIND_COMPOSE = Path(__file__).parents[3] / "scripts/docker-compose"


def _use_network_by_id(engine: Engine, name: str) -> None:
    """Create, use and remove a network as Testcontainers does. Raises CommandFailed."""
    status, created = engine.api("POST", "/networks/create", {"Name": name, "Driver": "tulle"})
    if status != 201:
        raise CommandFailed(subprocess.CompletedProcess(["POST", name], status, "", str(created)))
    try:
        engine.docker("run", "--name", name, "--network", created["Id"], IMAGE, "true")
    finally:
        engine.docker("rm", "--force", name, check=False)
        engine.docker("network", "rm", created["Id"])


class Cluster:
    """The README's cluster, and the faults that are in effect."""

    def __init__(self, lab: Lab, variants: Collection[str]) -> None:
        self.lab, self.variants = lab, variants
        self.without_daemon: set[str] = set()
        self.drained: set[str] = set()
        self.partitioned = ""
        self.outside = add_name_server(lab)
        self._compose = run([_FIND_COMPOSE], timeout=600).stdout.strip()
        self._create_hosts()
        self._start()

    def _create_hosts(self) -> None:
        lab, variants = self.lab, self.variants
        self.engines = {
            host: PodmanEngine(lab, host) if self.has_podman(host) else Engine(lab, host, RebootableHost)
            for host in HOSTS
        }
        if "kernel-path" in variants:
            lab.mode |= Mode.KERNEL_PATH
        if "always-ipv6" in variants:
            lab.mode |= Mode.ALWAYS_IPV6
        if "live-restore" in variants:
            self.engines["h3"].options.append("--live-restore")
        if "wan" in variants:
            from bench.wire import WAN, Wire  # only `python -m` finds it

            for host in lab.hosts:  # each path crosses two wires
                Wire(host, WAN._replace(round_trip_ms=WAN.round_trip_ms / 2))

    def _start(self) -> None:
        self._start_engines(self.engines.values(), meanwhile=self._launch_daemons)
        self._wait_for_daemons()

    def _start_engines(
        self, engines: Collection[Engine], meanwhile: Callable[[], None] = lambda: None
    ) -> None:
        for engine in engines:
            self._add_routes(engine)
            engine.begin_start()
        meanwhile()
        archive = build_image(self.lab.directory)
        for engine in engines:
            engine.wait_ready()
            engine.docker("import", "--change", 'CMD ["/server"]', archive, IMAGE)

    def _launch_daemons(self) -> None:
        first, *others = self.lab.hosts
        first.launch()
        for host in others:
            _tulle, _join, *arguments = shlex.split(first.tulle("host", "invite"))
            host.begin_launch(*arguments)

    def _wait_for_daemons(self) -> None:
        for engine in self.engines.values():
            engine.host.wait_ready()
            engine.wait_network()
        self.lab.wait_connected(self.lab.hosts)
        wait_for_address_space(self.lab.hosts)

    def _add_routes(self, engine: Engine) -> None:
        use_name_server(engine.host)
        if "few-subnets" in self.variants:  # then tulle replaces the subnets that Docker chooses
            engine.host.ip(*(f"route add 172.{number}.0.0/16 dev eth0" for number in range(18, 32)))

    def has_podman(self, host: str) -> bool:
        return host == PODMAN_HOST and "podman" in self.variants

    @property
    def has_fault(self) -> bool:
        return bool(self.without_daemon or self.partitioned)

    @property
    def running_engines(self) -> dict[str, Engine]:
        return self.engines

    def have_path(self, host: str, other: str) -> bool:
        return host == other or self.partitioned not in (host, other)

    def are_connected(self, host: str, other: str) -> bool:
        """Whether both daemons run, and reach each other."""
        return self.have_path(host, other) and not {host, other} & self.without_daemon

    def repairs(self) -> list[str]:
        """The commands that end the faults."""
        starts = [f"{host} daemon start" for host in sorted(self.without_daemon)]
        return [*starts, f"{self.partitioned} heal"] if self.partitioned else starts

    def wait_connected(self) -> None:
        self.lab.wait_connected([host for host in self.lab.hosts if host.short not in self.without_daemon])

    def status_of_all(self, host: str) -> Any:
        """What ``tulle status --json`` prints; None if this cluster's version has no status of all hosts."""
        return json.loads(self.engines[host].host.http("GET", "/report?all=true")[1])

    def problems(self, host: str) -> dict[str, str]:
        """The messages of ``tulle status``, by code."""
        problems = self.engines[host].host.report()["Problems"] or []
        return {problem["Code"]: problem["Text"] for problem in problems}

    def docker_networks(self, host: str) -> list[Any]:
        return self.engines[host].api("GET", "/networks")[1]

    def networks(self, host: str) -> set[str]:
        return {network["Name"] for network in self.docker_networks(host) if network["Driver"] == "tulle"}

    def has_dockers_allocator(self, host: str) -> bool:
        ours = (network for network in self.docker_networks(host) if network["Driver"] == "tulle")
        return not self.has_podman(host) and any(network["IPAM"]["Driver"] != "tulle" for network in ours)

    def containers(self) -> list[Container]:
        found = [
            self._container(host, listed["Id"])
            for host, engine in self.running_engines.items()
            for listed in engine.api("GET", "/containers/json?all=1")[1]
        ]
        return sorted(filter(None, found), key=str)

    def _container(self, host: str, name: str) -> Container | None:
        status, inspection = self.engines[host].api("GET", f"/containers/{name}/json")
        if status != 200:
            return None
        container = parse_container(host, inspection, self.has_podman(host))
        if container.is_podman and not container.pid and inspection["RestartCount"]:
            # Podman counts a policy's failed restart, but stores no error. Only its own API shows a stop.
            status, native = self.engines[host].api("GET", f"/v5.0.0/libpod/containers/{name}/json")
            container.is_restarting = status == 200 and not native["State"].get("StoppedByUser")
        return container

    def execute(self, command: str) -> None:
        """Raises CommandFailed. A fault that does not apply is skipped, so that histories can be shrunk."""
        host, *words = command.split()
        engine = self.engines[host]
        match words:
            case ["docker", *arguments]:
                engine.docker(*arguments)
            case ["compose", project, version, *arguments]:
                self.compose(host, project, compose_file(project, version), *arguments)
            case ["tulle", "drain"]:
                engine.host.tulle("drain")
                self.drained.add(host)
            case ["tulle", "drain", "--undo"]:
                engine.host.tulle("drain", "--undo")
                self.drained.discard(host)
            case ["tulle", *arguments]:
                engine.host.tulle(*arguments)
            case ["api-client", name]:
                _use_network_by_id(engine, name)
            case ["crash", name]:
                self._crash(host, name)
            case ["healthy" | "unhealthy" as health, name]:
                self._set_health(host, name, health)
            case ["sleep", seconds]:
                time.sleep(float(seconds))
            case _:
                self._inject_fault(host, words)

    def compose(self, host: str, project: str, file: str, *arguments: str) -> None:
        engine = self.engines[host]
        source = ["--file=-"]
        if isinstance(engine, PodmanEngine):  # there, tulle reads the file for the options that Podman drops
            saved = engine.host.directory / f"compose-{secrets.token_hex(8)}.yaml"
            saved.write_text(file)
            source = [f"--file={saved}", "--project-directory=."]
        command = self._compose, "--progress=quiet", "--project-name", project, *source, *arguments
        environment = engine.host.environment() | {"DOCKER_HOST": f"unix://{engine.socket}"}
        engine.host.run(*command, text=file, env=environment)

    def _inject_fault(self, host: str, words: list[str]) -> None:
        engine = self.engines[host]
        match words:
            case ["daemon", "start"]:
                self._start_daemon(host)
            case ["daemon", "stop"]:
                self._end_daemon(host, signal.SIGTERM)
            case ["daemon", "kill"]:
                self._end_daemon(host, signal.SIGKILL)
            case ["engine", "restart"]:
                engine.stop()
                engine.start()
            case ["engine", "crash"]:
                engine.kill()
                engine.start()
            case ["reboot", "clean" | "power" | "docker-first" as kind]:
                self._reboot(host, kind)
            case ["partition"]:
                self.partitioned = host
                self.lab.partition([engine.host], set(self.lab.hosts) - {engine.host})
            case ["heal"]:
                self.partitioned = ""
                self.lab.heal()
            case _:
                raise ValueError(f"unknown command {' '.join(words)!r}; see stress/operations/README.md")

    def _start_daemon(self, host: str) -> None:
        if host in self.without_daemon:
            peers = [] if host == HOSTS[0] else self.lab.hosts[:1]
            self.engines[host].host.launch(*peers)
            self.without_daemon.remove(host)

    def _end_daemon(self, host: str, number: signal.Signals) -> None:
        if host not in self.without_daemon:
            self.without_daemon.add(host)
            self.engines[host].host.process.send_signal(number)
            self.engines[host].host.wait_for_exit()

    def _reboot(self, host: str, kind: str) -> None:
        engine = self.engines[host]
        if kind == "clean":
            engine.stop()
            self._end_daemon(host, signal.SIGTERM)
        engine.host.power_cycle()
        self.without_daemon.add(host)
        self._add_routes(engine)
        if kind != "docker-first":
            self._start_daemon(host)
        engine.start()
        self._start_daemon(host)
        if isinstance(engine, PodmanEngine):
            engine.apply_restart_policies()

    def _crash(self, host: str, name: str) -> None:
        container = self._container(host, name)
        if container and container.pid and not container.is_paused:
            os.kill(container.pid, signal.SIGKILL)
            wait_until(lambda: self._container(host, name) != container, what=f"Docker sees {name} exit")

    def _set_health(self, host: str, name: str, health: str) -> None:
        container = self._container(host, name)
        if container and container.pid and container.health and not container.is_paused:
            file = Path(f"/proc/{container.pid}/root", SICK_FILE)
            if health == "healthy":
                file.unlink(missing_ok=True)
            else:
                file.touch()
            if self.has_podman(host):  # the lab has no systemd timers
                self.engines[host].docker("healthcheck", "run", name, check=False)
            wait_until(lambda: self._container(host, name).health == health, what=f"{name} is {health}")
