"""A cluster of two hosts that a third one joins, and from which hosts are removed."""

import shlex
from collections.abc import Collection

from e2e.releases import VERSION_0_15
from lab import Lab, wait_until
from lab.address_space import wait_for_address_space
from lab.engines import Engine
from lab.power import RebootableHost
from lab.released import released_source
from stress.operations.cluster import Cluster
from stress.operations.history import ONLY_RELEASE
from stress.operations.hurried.workloads import OLD_ROW, ROWS, bridge_file, bystander_file, project_file
from stress.operations.workloads import HOSTS, IMAGE

LATECOMER = HOSTS[-1]


class _ReleasedHost(RebootableHost):
    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(released_source(VERSION_0_15))}


class HurriedCluster(Cluster):
    """``members`` have joined. A ``removed`` host is off, and comes back with its state and containers."""

    def __init__(self, lab: Lab, variants: Collection[str]) -> None:
        self.members = set(HOSTS) - {LATECOMER}
        self.removed = ""
        super().__init__(lab, variants)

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
        wait_for_address_space([self.engines[host].host for host in self.members])

    @property
    def present(self) -> list[str]:
        """The members that have power."""
        return sorted(self.members - {self.removed})

    @property
    def running_engines(self) -> dict[str, Engine]:
        return {host: engine for host, engine in self.engines.items() if host != self.removed}

    def are_connected(self, host: str, other: str) -> bool:
        return super().are_connected(host, other) and {host, other} <= set(self.present)

    def repairs(self) -> list[str]:
        return [*super().repairs(), *([f"{self.removed} returns"] if self.removed else [])]

    def wait_connected(self) -> None:
        """Until the hosts that can reach each other do."""
        reachable = set(self.present) - self.without_daemon - {self.partitioned}
        self.lab.wait_connected([self.engines[host].host for host in sorted(reachable)])

    def applies(self, command: str) -> bool:
        """Other commands are skipped, so that histories can be shrunk."""
        host, verb, *_ = command.split()
        if verb in ("sleep", "heal") or (verb == "bystander" and host != self.removed):
            return True
        if verb == "returns":
            return host == self.removed
        if verb == "join":
            return host not in self.members and not self.has_fault and not self.removed
        if verb == "remove":
            return len(self.present) == len(HOSTS) and not self.has_fault
        if verb in ("on-bridge", "restore"):  # tulle does not watch Podman's bridges
            return host in self.present and not self.has_fault and not self.has_podman(host)
        if verb == "claim":
            return host in set(self.present) - self.without_daemon and ONLY_RELEASE not in self.variants
        return host in self.present

    def execute(self, command: str) -> None:
        host, *words = command.split()
        match words:
            case ["compose", project, version, *arguments]:
                orphans = ["--remove-orphans"] if arguments[0] in ("up", "down") else []
                self._compose_project(host, project, version, arguments[0], *orphans, *arguments[1:])
            case ["restore", project]:
                self._compose_project(host, project, "v1", "create", "db")
                write = "sh", "-c", f"echo {OLD_ROW} >{ROWS}"
                self.engines[host].docker("run", "--rm", f"--volume={project}_data:/data", IMAGE, *write)
            case ["bystander", project]:
                self.compose(host, project, bystander_file(project, host), "up", "-d")
            case ["on-bridge", project]:
                self.compose(host, project, bridge_file(), "up")
                self.compose(host, project, bridge_file(), "down")
            case ["claim", project]:
                self.engines[host].host.tulle("project", "claim", project, "db")
            case ["join"]:
                self._join(host)
            case ["remove"]:
                self._remove(host)
            case ["returns"]:
                self.removed = ""
                self._reboot(host, "power")
            case _:
                super().execute(command)

    def _compose_project(self, host: str, project: str, version: str, *arguments: str) -> None:
        """Users have copied the project's directory, with its settings, to each host."""
        directory = (
            self.engines[host].host.directory / f"{project}-files"
        )  # "staging" would be a generic name
        for name in ("config", "logs"):
            (directory / name).mkdir(parents=True, exist_ok=True)
        (directory / "config/settings").touch()
        self.compose(host, project, project_file(version), f"--project-directory={directory}", *arguments)

    def _join(self, host: str) -> None:
        invitation = self.engines[HOSTS[0]].host.tulle("host", "invite")
        self.engines[host].host.begin_launch(*shlex.split(invitation)[2:])
        self.members.add(host)
        self._wait_for_daemons()

    def _remove(self, host: str) -> None:
        """The host fails, and the operator gives it up."""
        self.engines[host].host.power_cycle()
        self.engines[host].host.ip("link set eth0 down")
        self.removed = host
        operator = self.engines[self.present[0]].host
        wait_until(
            lambda: operator.tulle("host", "rm", "--force", host) is not None, 60, f"{host} is removed"
        )
