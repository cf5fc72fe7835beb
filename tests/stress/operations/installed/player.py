"""The player, with the further checks of installed hosts. A history ends with a purge of all hosts."""

import re
from collections.abc import Iterable

from stress.operations.history import CONCURRENTLY, Finding
from stress.operations.installed import effect_checks, system_checks
from stress.operations.installed.cluster import InstalledCluster
from stress.operations.installed.model import InstalledModel
from stress.operations.model import Checks
from stress.operations.player import Player
from stress.operations.workloads import HOSTS

_ENDS_CONNECTIONS = re.compile(r"(h\d) (?:reboot|leave|lose|new-address|new-disk|apt purge)")
_RESTARTS_DAEMON = re.compile(r"systemctl \w+ tulle$|\b(apt|reboot|leave)\b")
_STOPS_TULLE = re.compile(r"(h\d) (?:tulle down|apt remove)")
_DOCKER_WAITS = re.compile(r"dockerd.*(Force shutdown daemon|plugin.*tulle.*retrying in [48]s).*")


class InstalledPlayer(Player):
    cluster: InstalledCluster
    model: InstalledModel
    retry_interval = 1.5  # some checks start processes

    def play(self, steps: Iterable[str]) -> None:
        try:
            self._play_and_repair(steps)
            for host in sorted(self.cluster.outdated):  # or the release's scripts would do the purge
                self._play_step(f"{host} apt install")
            self._play_step(CONCURRENTLY.join(f"{host} apt purge" for host in HOSTS))
        finally:
            for system in self.cluster.engines.values():
                system.read_journal()

    def _prepare(self, step: str) -> tuple[set[str], bool]:
        self._without_driver = set(self.cluster.without_socket)
        if self.cluster.has_fault and step not in self.cluster.repairs() and _RESTARTS_DAEMON.search(step):
            self._connections.close()  # a kernel path is not restored without both daemons
        hosts = _ENDS_CONNECTIONS.findall(step)
        unused = set(_STOPS_TULLE.findall(step)) - {container.host for container in self.model.connected}
        for host in (*hosts, *unused):  # without containers, a stop removes the interfaces
            self._connections.close(host)
        return set(), bool(hosts) or "partition" in step or self.cluster.has_fault

    def _is_expected(self, command: str, error: str) -> bool:
        host, program, *_ = command.split()
        if program not in ("docker", "compose"):
            return False
        if host in self.cluster.without_daemon and " rm " not in command:
            return "tulle is not running on this host" in error or host in self.cluster.without_socket
        return super()._is_expected(command, error)

    def _checks(self) -> Checks:
        yield from super()._checks()
        yield from system_checks.checks(self.model)
        yield from effect_checks.checks(self.model)

    def _check_logs(self) -> None:
        for host, system in self.cluster.engines.items():
            waiting = _DOCKER_WAITS.search(system.read_journal())
            if waiting and host not in self._without_driver:
                raise Finding("hang", f"Docker on {host} has waited for its driver: {waiting[0]}")
        super()._check_logs()
