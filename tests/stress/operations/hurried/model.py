"""Who must own each database and the published port, from the users' commands and from who has replied.

Where tulle may choose, as after first starts on both sides of a partition, ownership is *open*. The next
reply in a connected cluster closes it, and all later replies must agree.
"""

import time
from dataclasses import dataclass, field

from stress.operations.containers import Container
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.workloads import OLD_ROW, PROJECTS, SHARED_DATA
from stress.operations.model import Model

PORT_KEPT = 60.0
"""Seconds for which a project certainly keeps its port without a container."""


@dataclass
class Database:
    owner: str = ""
    """Empty while it is open."""
    informed: set[str] = field(default_factory=set)
    """The hosts that could have heard of the last change of the owner."""
    is_moved: bool = False
    """A command has chosen the owner, so a first start in a partition does not compete with it."""
    is_unclaimed: bool = False
    """The owner has run it only on a bridge."""
    holders: set[str] = field(default_factory=set)
    """The hosts that have run it, and still have the volume."""
    rows: set[str] = field(default_factory=set)
    """What the owner has acknowledged."""
    outdated: set[str] = field(default_factory=set)
    """The hosts whose copy has run and lost, as they know. Its directory outlasts ``down -v``."""
    may_be_outdated: set[str] = field(default_factory=set)
    """The hosts that have had a copy beside another host's."""
    may_be_lost: bool = False
    """A host was removed with its copy."""

    def give_to(self, owner: str, informed: set[str], is_moved: bool = False) -> None:
        self.owner, self.informed, self.is_moved, self.rows = owner, informed, is_moved, set()
        self.is_unclaimed = False


class HurriedModel(Model):
    cluster: HurriedCluster

    def __init__(self, cluster: HurriedCluster) -> None:
        super().__init__(cluster)
        self.databases = {project: Database(informed=set(cluster.members)) for project in PROJECTS}
        self.port_owner = ""
        """A project; empty while it is open."""
        self._port_used_at = 0.0
        self.refused: set[str] = set()
        """The IDs of the databases that have not run since another host was their owner."""
        self._has_run: set[str] = set()  # container IDs
        self._returned: set[str] = set()
        """The removed hosts that have not been in contact since. Their copies compete with no owner."""

    def running(self, project: str, service: str) -> list[Container]:
        return [
            one for one in self.containers if (one.project, one.service) == (project, service) and one.pid
        ]

    def refresh(self) -> bool:
        before, self.containers = self.containers, self.cluster.containers()
        self.by_id |= {container.id: container for container in self.containers}
        self._has_run |= {container.id for container in self.containers if container.pid}
        for project, database in self.databases.items():
            for host in {container.host for container in self.running(project, "db")}:
                database.holders.add(host)
                database.may_be_outdated |= database.holders if len(database.holders) > 1 else set()
                database.is_unclaimed &= host != database.owner
                is_unaware = host not in database.informed | self._returned
                if database.owner and is_unaware and not database.is_moved:
                    database.give_to("", set())
        for db in (one for one in self.containers if one.service == "db"):
            if self.databases[db.project].owner != db.host:
                self.refused.add(db.id)
            elif db.pid:
                self.refused.discard(db.id)
        if time.monotonic() > self._port_used_at + PORT_KEPT and not self._has_port_user(before):
            self.port_owner = ""
        if self._has_port_user(before) or self._has_port_user(self.containers):
            self._port_used_at = time.monotonic()
        return before != self.containers

    def _has_port_user(self, containers: list[Container]) -> bool:
        webs = (one for one in containers if (one.project, one.service) == (self.port_owner, "web"))
        return any(web.id in self._has_run for web in webs)

    def note_contacts(self) -> None:
        """Connected hosts have had time to tell each other."""
        cluster = self.cluster
        for database in self.databases.values():
            database.informed |= {
                host
                for host in cluster.present
                if any(cluster.are_connected(host, other) for other in database.informed)
            }
            if database.owner and not database.is_unclaimed:
                database.outdated |= (database.holders & database.informed) - {
                    database.owner,
                    cluster.removed,
                }
        self._returned = {
            host
            for host in self._returned
            if not all(cluster.are_connected(host, other) for other in cluster.present)
        }

    def note_command(self, command: str) -> None:
        """Nothing is known before a command has succeeded."""

    def note_failure(self, command: str) -> None:
        """A failed command changes no owner."""

    def note_success(self, command: str) -> None:
        host, *words = command.split()
        match words:
            case ["compose", project, _, "down", "-v"]:
                self.databases[project].holders.discard(host)
                if self.databases[project].owner in (host, ""):
                    self.databases[project].give_to("", {host})
            case ["on-bridge" | "restore", project]:
                database = self.databases[project]
                database.give_to(host, {host})
                database.holders, database.rows, database.is_unclaimed = {host}, {OLD_ROW}, True
            case ["claim", project]:
                self.databases[project].give_to(host, {host}, is_moved=True)
                self.databases[project].may_be_outdated |= self.databases[project].holders
                self.databases[project].holders.add(host)
                self.databases[project].outdated.discard(host)
            case ["join"]:
                for database in self.databases.values():
                    database.informed.add(host)
            case ["remove"]:
                self._returned.add(host)
                for project, database in self.databases.items():
                    database.may_be_lost |= host in database.holders
                    is_elsewhere = any(web.host != host for web in self.running(project, "web"))
                    if database.owner == host and (database.is_unclaimed or not is_elsewhere):
                        database.give_to("", set(self.cluster.present))
                if all(web.host == host for web in self.running(self.port_owner, "web")):
                    self.port_owner = ""

    def is_new(self, project: str) -> bool:
        """Whether no host has a database of a project, and all know that."""
        database = self.databases[project]
        has_containers = any((one.project, one.service) == (project, "db") for one in self.containers)
        is_known = database.informed >= set(self.cluster.present)
        has_past = database.may_be_lost or database.may_be_outdated
        return is_known and not (database.owner or database.holders or has_containers or has_past)

    def has_returned(self, host: str) -> bool:
        """Whether a host was removed, and has not been in contact with all others since."""
        return host in self._returned

    def may_refuse_database(self, project: str, host: str) -> bool:
        database = self.databases[project]
        if database.owner:
            return host != database.owner
        is_in_doubt = (
            database.may_be_lost or host in database.may_be_outdated or host not in database.informed
        )
        return is_in_doubt or bool(database.holders - {host, self.cluster.removed})

    def may_refuse_service(self, project: str, service: str, host: str) -> bool:
        """The owners of the data beside the database are not followed, only whether it has had two hosts."""
        if service in ("db", "backup"):
            return self.may_refuse_database(project, host)
        services = next((names for names in SHARED_DATA.values() if service in names), ())
        known = (one for one in self.by_id.values() if one.project == project and one.service in services)
        return any(one.host != host for one in known)

    def judge_write(self, project: str, server: Container, row: str) -> str:
        """What is wrong with an acknowledged write; empty if nothing is."""
        database, cluster = self.databases[project], self.cluster
        if server.host in database.outdated:
            return f"{server} has acknowledged a write, although its copy is outdated"
        rivals = database.holders - {cluster.removed}
        if not database.owner and all(
            cluster.are_connected(server.host, host) for host in {server.host, *rivals}
        ):
            informed = {host for host in cluster.present if cluster.are_connected(server.host, host)}
            database.give_to(server.host, informed)
        if server.host == database.owner:
            database.rows.add(row)
        elif database.owner and server.host in database.informed:
            return f"{server} has acknowledged a write, but the database of {project} is on {database.owner}"
        return ""

    def judge_port(self, host: str, server: Container) -> str:
        """What is wrong with a reply at a host's published port; empty if nothing is."""
        if not self.port_owner and not self.cluster.has_fault:
            self.port_owner, self._port_used_at = server.project, time.monotonic()
        if self.port_owner in ("", server.project) or self._returned & {host, server.host}:
            return ""
        return f"{server} of {server.project} replies at the port of {self.port_owner} on {host}"
