"""Passes what Docker reports, and what the users have done, to the models of the data and of the port."""

import threading
import time

from lab.wait import SLOWNESS
from stress.operations.containers import Container
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.data import Data
from stress.operations.hurried.port import Port
from stress.operations.hurried.workloads import DATABASE, PROJECTS, STORES
from stress.operations.model import Model

CUT_OFF = 2.0 * max(1.0, SLOWNESS / 3)
"""Seconds in which connected hosts must have cut off a second copy. That is the manual's limit, unless
``LAB_SLOWNESS`` is above its default."""


class HurriedModel(Model):
    cluster: HurriedCluster

    def __init__(self, cluster: HurriedCluster) -> None:
        super().__init__(cluster)
        self.data = [Data(cluster, project, store) for project in PROJECTS for store in STORES]
        self.databases = {data.project: data for data in self.data if data.store is DATABASE}
        self.port = Port(cluster)
        self.refused: set[str] = set()
        """The IDs of the containers that have not run since a start may have failed for a good reason: their
        host did not own their data, or it had no daemon and runs Podman, which never repeats a start."""
        self.cut_off_deadline = 0.0
        """The monotonic time after which no second copy may be in use."""
        self._has_run: set[str] = set()  # container IDs
        self._lock = threading.Lock()  # concurrent commands refresh the model

    def of_services(self, project: str, *services: str) -> list[Container]:
        return [one for one in self.containers if one.project == project and one.service in services]

    def running(self, project: str, *services: str) -> list[Container]:
        return [container for container in self.of_services(project, *services) if container.pid]

    def data_of(self, project: str, service: str) -> Data | None:
        of_project = (data for data in self.data if data.project == project)
        return next((data for data in of_project if service in data.store.writers + data.store.readers), None)

    def refresh(self) -> bool:
        with self._lock:
            before, self.containers = self.containers, self.cluster.containers()
            volumes = self.cluster.volumes()
            self.by_id |= {container.id: container for container in self.containers}
            self._has_run |= {container.id for container in self.containers if container.pid}
            for data in self.data:
                data.observe(self.of_services(data.project, *data.store.writers), volumes)
                users = self.of_services(data.project, *data.store.writers, *data.store.readers)
                self.refused |= {user.id for user in users if user.host != data.owner}
                self.refused |= {
                    user.id for user in users if user.is_podman and user.host in self.cluster.without_daemon
                }
                self.refused -= {user.id for user in users if user.host == data.owner and user.pid}
            self.port.observe(
                [one for one in self.containers if one.published_port and one.id in self._has_run]
            )
            if has_changed := before != self.containers:
                self.note_change()
            return has_changed

    def note_change(self) -> None:
        """A command has finished, hosts have connected, or a container has started or stopped."""
        self.cut_off_deadline = time.monotonic() + CUT_OFF

    def note_contacts(self) -> None:
        """Connected hosts have had time to tell each other."""
        cluster = self.cluster
        cluster.returned = {
            host for host in cluster.returned if cluster.connected_to(host) != cluster.members
        }
        for data in self.data:
            data.note_contacts()

    def note_agreement(self) -> None:
        self.port.note_agreement()

    def note_command(self, command: str) -> None:
        """Nothing is known before a command has succeeded."""

    def note_failure(self, command: str) -> None:
        """A failed command changes no owner."""

    def note_success(self, command: str) -> None:
        host, *words = command.split()
        match words:
            case ["on-bridge" | "restore", project, *others]:
                self.databases[project].note_restore(host, *others)
            case ["claim", project]:
                self.databases[project].note_claim(host)
            case ["claim-port", project]:
                self.port.note_handover(project)
            case ["remove"]:
                self.port.note_removal(host)
                others = (one for one in self.containers if one.host not in (host, self.cluster.ephemeral))
                elsewhere = {container.project for container in others if container.pid}
                for data in self.data:
                    data.note_removal(host, data.project in elsewhere)

    def applies(self, command: str) -> bool:
        """Other commands are skipped, so that histories can be shrunk."""
        if not self.cluster.applies(command):
            return False
        match command.split():
            case [host, "claim", project]:
                return self.databases[project].may_claim(host)
            case [_, "claim-port", project]:
                return self.port.owner not in ("", project)
            case [host, "one-off", project, *_]:
                return self.databases[project].is_foreign_on(host)
            case [_, "on-bridge" | "restore", project, *others]:
                database = self.databases[project]
                return database.is_new and (database.has_no_volume or not others)
        return True
