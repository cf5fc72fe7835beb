"""A cluster of two hosts that a third one joins, and from which hosts are removed."""

import shlex
from collections.abc import Collection
from pathlib import Path

from e2e.releases import PREVIOUS_RELEASE
from lab import Lab, wait_until
from lab.address_space import wait_for_address_space
from lab.engines import Engine
from lab.host import tulle_program
from lab.power import RebootableHost
from lab.released import released_source
from stress.operations.cluster import Cluster
from stress.operations.history import ONLY_RELEASE
from stress.operations.hurried.workloads import (
    OLD_ROW,
    PRODUCTION,
    PUBLISHED_PORT,
    QUEUE_IMAGE,
    ROWS,
    bridge_file,
    bystander_file,
    project_file,
)
from stress.operations.workloads import HOSTS, IMAGE

LATECOMER = HOSTS[-1]


class _ReleasedHost(RebootableHost):
    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(released_source(PREVIOUS_RELEASE))}


class HurriedCluster(Cluster):
    """``members`` have joined. A ``removed`` host is off, and comes back with its state and containers."""

    def __init__(self, lab: Lab, variants: Collection[str]) -> None:
        self.members = set(HOSTS) - {LATECOMER}
        self.removed = ""
        self.returned: set[str] = set()
        """The hosts that were removed, and have not been in contact with all others since."""
        self.ephemeral = ""
        self._token = ""  # of the ephemeral host
        super().__init__(lab, variants)
        for engine in self.engines.values():
            engine.docker("tag", IMAGE, QUEUE_IMAGE)

    def _create_hosts(self) -> None:
        if ONLY_RELEASE in self.variants:
            self.engines = {host: Engine(self.lab, host, _ReleasedHost) for host in HOSTS}
        else:
            super()._create_hosts()
        self.engines[LATECOMER].host.log.touch()

    def has_podman(self, host: str) -> bool:
        return super().has_podman(host) and ONLY_RELEASE not in self.variants

    @property
    def visitor(self) -> str:
        """The network namespace of an external client."""
        return str(self.outside.path)

    def _launch_daemons(self) -> None:
        first, second = (self.engines[host].host for host in sorted(self.members))
        first.launch()
        second.begin_launch(*shlex.split(first.tulle("host", "invite"))[2:])

    def _wait_for_daemons(self) -> None:
        for host in self.members:
            self.engines[host].host.wait_ready()
            self.engines[host].wait_network()
        self.wait_connected()
        wait_for_address_space([self.engines[host].host for host in self.members - {self.ephemeral}])

    @property
    def present(self) -> list[str]:
        """The members that have power."""
        return sorted(self.members - {self.removed})

    @property
    def running_engines(self) -> dict[str, Engine]:
        return {host: engine for host, engine in self.engines.items() if host != self.removed}

    def are_connected(self, host: str, other: str) -> bool:
        return super().are_connected(host, other) and {host, other} <= set(self.present)

    def connected_to(self, host: str) -> set[str]:
        return {other for other in self.members if self.are_connected(host, other)}

    @property
    def is_complete(self) -> bool:
        """Whether all members are connected."""
        return not (self.has_fault or self.removed)

    def volumes(self) -> set[tuple[str, str]]:
        """Their hosts and names."""
        return {
            (host, volume["Name"])
            for host, engine in self.running_engines.items()
            for volume in engine.api("GET", "/volumes")[1]["Volumes"] or ()
        }

    def repairs(self) -> list[str]:
        return [*super().repairs(), *([f"{self.removed} returns"] if self.removed else [])]

    def wait_connected(self) -> None:
        """Until the hosts that can reach each other do."""
        reachable = set(self.present) - self.without_daemon - {self.partitioned}
        self.lab.wait_connected([self.engines[host].host for host in sorted(reachable)])

    def applies(self, command: str) -> bool:
        host, verb, *words = command.split()
        may_claim = set(self.present) - self.without_daemon - {self.ephemeral}
        if verb in ("sleep", "heal") or (verb == "bystander" and host != self.removed):
            return True
        if verb == "returns":  # only a permanent host can admit it again
            return host == self.removed and not (self.ephemeral and self.has_fault)
        if verb == "join":
            return host not in self.members and self.is_complete
        if verb == "remove":  # an ephemeral host could join again only after two leases
            return len(self.present) == len(HOSTS) and not self.has_fault and host != self.ephemeral
        if verb in ("on-bridge", "restore"):  # an idle daemon polls Podman, and may miss these containers
            hosts = {host, *words[1:]}
            return self.is_complete and hosts <= may_claim and not any(map(self.has_podman, hosts))
        if verb in ("claim", "claim-port"):
            return host in may_claim
        if verb == "project-up" and (self.has_podman(host) or ONLY_RELEASE in self.variants):
            return False
        return host in self.present

    def execute(self, command: str) -> None:
        host, *words = command.split()
        match words:
            case ["compose", project, version, *arguments]:
                orphans = ["--remove-orphans"] if arguments[0] in ("up", "down") else []
                self._compose_project(host, project, version, arguments[0], *orphans, *arguments[1:])
            case ["project-up", project, version]:
                self._copy_files(host, project, version)
                self.run_in_project(
                    host, project, "tulle", "project", "up", "-p", project, "--remove-orphans"
                )
            case ["one-off", project, version, service]:
                self._compose_project(host, project, version, "run", "--rm", "-T", service, "true")
            case ["restore", project, *others]:
                self._restore(project, host, *others)
            case ["bystander", project]:
                self.compose(host, project, bystander_file(project, host), "up", "-d")
            case ["on-bridge", project]:
                self.compose(host, project, bridge_file(), "up")
                self.compose(host, project, bridge_file(), "down")
            case ["claim", project]:
                self.engines[host].host.tulle("project", "claim", project, "db")
            case ["claim-port", project]:
                self.engines[host].host.tulle("project", "claim", project, "--port", PUBLISHED_PORT)
            case ["join"]:
                self._join(host)
            case ["join", "ephemeral"]:
                invitation = self.engines[HOSTS[0]].host.json("host", "invite", "--reusable", "--ephemeral")
                self.ephemeral, self._token = host, invitation["invitation"]
                self._join(host)
            case ["remove"]:
                self._remove(host)
            case ["returns"]:
                self.removed = ""
                self._reboot(host, "power")
            case _:
                super().execute(command)

    def run_in_project(self, host: str, project: str, *command: str) -> None:
        """Run a command of tulle or Compose in the project's directory. Raises CommandFailed."""
        engine = self.engines[host]
        environment = engine.host.environment()
        environment |= {
            "DOCKER_HOST": f"unix://{engine.socket}",
            "PATH": f"{Path(self._compose).parent}:{environment['PATH']}",
            "COMPOSE_PROGRESS": "quiet",
        }
        match command:
            case ["tulle", *arguments]:
                program = tulle_program()
            case ["docker" | "podman", "compose", *arguments]:
                program = [self._compose]
            case _:
                raise ValueError(f"a hurried user cannot run {shlex.join(command)}")
        directory = self._directory(host, project)
        engine.host.run("env", f"--chdir={directory}", *program, *arguments, text="", env=environment)

    def _directory(self, host: str, project: str) -> Path:
        """Only production is named after its directory. "staging" would be a generic name."""
        return self.engines[host].host.directory / (project if project == PRODUCTION else f"{project}-files")

    def _copy_files(self, host: str, project: str, version: str) -> None:
        """Users copy the project's directory, with its settings, to each host."""
        directory = self._directory(host, project)
        for name in ("config", "logs"):
            (directory / name).mkdir(parents=True, exist_ok=True)
        (directory / "config/settings").touch()
        (directory / "compose.yaml").write_text(project_file(version))

    def _compose_project(self, host: str, project: str, version: str, *arguments: str) -> None:
        self._copy_files(host, project, version)
        self.run_in_project(host, project, "docker", "compose", "-p", project, *arguments)

    def _restore(self, project: str, *hosts: str) -> None:
        """All volumes exist before any has files. The first host's files are older than its volume, as after
        ``tar``, and the second's are new."""
        for host in hosts:
            self._compose_project(host, project, "v1", "create", "db")
        for host, date in zip(hosts, ("-d 2001-01-01", ""), strict=False):
            write = "sh", "-c", f"echo {OLD_ROW} >{ROWS} && touch {date} /data {ROWS}"
            self.engines[host].docker("run", "--rm", f"--volume={project}_data:/data", IMAGE, *write)

    def _join(self, host: str) -> None:
        if host == self.ephemeral:
            self._launch_ephemeral()
        else:
            invitation = self.engines[HOSTS[0]].host.tulle("host", "invite")
            self.engines[host].host.begin_launch(*shlex.split(invitation)[2:])
        self.members.add(host)
        self._wait_for_daemons()

    def _launch_ephemeral(self) -> None:
        self.engines[self.ephemeral].host.launch("--invitation", self._token, *self.lab.hosts[:2])

    def _start_daemon(self, host: str) -> None:
        if host == self.ephemeral and host in self.without_daemon:
            self._launch_ephemeral()
            self.without_daemon.remove(host)
        super()._start_daemon(host)

    def _remove(self, host: str) -> None:
        """The host fails, and the operator gives it up."""
        self.engines[host].host.power_cycle()
        self.engines[host].host.ip("link set eth0 down")
        self.removed = host
        self.returned.add(host)
        operator = self.engines[self.present[0]].host
        wait_until(
            lambda: operator.tulle("host", "rm", "--force", host) is not None, 60, f"{host} is removed"
        )
