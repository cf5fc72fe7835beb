"""Writes Podman's containers into the inventory.

Podman's files are read in two ways:

- ``connecting`` reads a container before it is connected, so it is never reachable without its network
  policy. An entry has a ``namespace`` only while tulle has connected it.
- Podman reports nothing afterwards, so ``_poll`` reads its database and its health logs while it has
  containers. The poll also lists some containers that are not connected: those with labels for Compose, tulle
  or Traefik, and *sidecars*, which use the network namespace of another entry (``network_of``).

A pod is one entry, under the id of its infra container: it has the pod's labels, and is ready if all its
services are. A Compose container stays for as long as Podman has it, because its project reserves its DNS
names.

A *storage* is a set of Podman's directories, with its own database.
"""

import asyncio
import re
import shutil
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from tulle.core.containers import Containers
from tulle.core.containers.attachments import Attachment
from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime, with_data, with_data_of
from tulle.host.concurrency.checks import Check
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.local_data import DataMount, volume_mount
from tulle.names.short_names import truncated_id
from tulle.networks.container_reference import RuntimeId, is_engine_id
from tulle.networks.endpoints import PODMAN, Change, Engine
from tulle.networks.port_ranges import PortRanges, port_ranges
from tulle.problems import Code, Problem
from tulle.resources.labels import PROJECT, Labels, is_declaration
from tulle.resources.traefik import labels_for_constraints
from tulle.resources.traefik_constraints import constraints_of
from tulle.runtimes.podman import compose_files, readiness, storage
from tulle.runtimes.podman.database import READ_ERRORS, Config, Database, Networks, State
from tulle.runtimes.podman.failed_restarts import FailedRestarts, Stopped, awaiting_restart

POLL = 0.5  # seconds between polls of Podman's files while it has containers on tulle networks
IDLE_POLL = 5.0  # the same without such containers
ABSENT_POLL = 60.0  # the same while Podman has no files
_ONE_OFF = re.compile(r"_tmp\d+\Z")
"""podman-compose marks the containers of `run` only by their name."""

Running = Sequence[tuple[Config, State]]


class _Snapshot(NamedTuple):
    """One read of a database."""

    version: Sequence[object]  # changes with the database; empty if it has no files
    containers: Sequence[tuple[Config, State, Networks]]
    """Those that run or have Compose labels."""
    pods: Mapping[str, readiness.Members]  # the containers of each pod, by pod id
    running: Running
    awaiting_restart: Stopped
    network_names: set[str]  # of all containers, running or not


class PodmanInventory:
    """``root`` is the directory below which Podman's files are. ``update_needs`` gets the network names of
    all containers, running or not, and returns whether any is tulle's."""

    def __init__(
        self,
        containers: Containers,
        root: Path = Path("/"),
        update_needs: Callable[[set[str]], bool] = lambda names: False,
    ) -> None:
        self._containers, self._inventory, self._root = containers, containers.inventory, root
        self._databases: dict[str, Database] = {}
        """The database in which each connected container was found, by container id."""
        self._snapshots: dict[storage.Storage, _Snapshot] = {}  # read again only if the database has changed
        self._update_needs = update_needs
        self.listeners: list[Callable[[], None]] = []
        """Called after a poll that has found a changed database."""
        self._notified_versions: list[Sequence[object]] = []  # of the databases, at the last such call
        self.failed_restarts = FailedRestarts()
        self._connecting: list[str] = []
        """The container ids of the plugin calls in progress."""
        self._errors: list[str] = []
        """One error from each of the latest polls that have failed in a row, at most two. A single error is
        not reported, because it may come from a file that was being written."""
        self.check = Check(
            "the state of Podman's containers", self._poll, debounce=POLL, expected=READ_ERRORS
        )
        containers.veths.events.changed.subscribe(Subscriber.PODMAN_INVENTORY, self._endpoint_changed)
        self._inventory.unlisted.add(Runtime.PODMAN)  # its containers are incomplete until the first poll

    async def take_over(self) -> None:
        """Read the containers that were connected before the daemon started."""
        # ``kind.routed``: its engine is Podman or a CNI runtime.
        records = {record.runtime_id: record for record in self._containers.attachments if record.kind.routed}
        for container_id, record in records.items():
            await self._enter(container_id, record.container.id, record.kind, record.names)
        for container in self._inventory:
            if container.runtime is Runtime.PODMAN and container.id not in records:
                self._disconnected(container)

    @asynccontextmanager
    async def connecting(
        self, container_id: str, namespace: str, engine: Engine, names: Sequence[str]
    ) -> AsyncIterator[None]:
        """Enter a container that a plugin is about to connect, if it is Podman's."""
        self._connecting.append(container_id)
        try:
            await self._enter(container_id, namespace, engine, names)
            yield
        finally:
            self._connecting.remove(container_id)
            self.remove_if_disconnected(container_id)

    async def _enter(self, container_id: str, namespace: str, engine: Engine, names: Sequence[str]) -> None:
        """Put a container into the inventory as connected. ``names``: its name, followed by its aliases."""
        if not is_engine_id(container_id):
            return
        known = self._inventory.get(container_id)
        container = ContainerInfo(id=RuntimeId(container_id), runtime=Runtime.PODMAN, state=RunState.RUNNING)
        try:
            found = await asyncio.to_thread(self._read, container_id, engine)
            if found is None and engine != PODMAN:  # other runtimes call the CNI plugin, too
                return
            if found is None:
                raise FileNotFoundError("the container is in no storage that tulle knows")
            self._databases[container_id], container = found
        except READ_ERRORS as error:
            container = structs.replace(container, labels=Labels(error=unreadable(error)))
        if known is not None:
            container = _with_earlier_facts(container, known, namespace)
        name = names[0] if names else container.name
        has_service_name = container.labels.service in names
        self._inventory.put(
            structs.replace(container, name=name, namespace=namespace, has_service_name=has_service_name)
        )
        self.check.request()

    def _read(self, container_id: str, engine: Engine) -> tuple[Database, ContainerInfo] | None:
        """A container and its database; None if no storage has it. Blocking. Raises READ_ERRORS."""
        for database in map(Database, self._storages(container_id, engine)):
            if (config := database.config(container_id)) is not None:
                healthy = readiness.starts_healthy(config)
                container = structs.replace(describe(database, config), healthy=healthy)
                compose_files_unreadable = container.dropped_default_deny is None
                # The network policy tolerates that only if the container has run before (see
                # ``lost_default_deny`` in ``features.policy``). The next poll may be too late for that check.
                if compose_files_unreadable and (state := database.state(container_id)):
                    container = structs.replace(container, has_run=state.has_run)
                return database, _with_networks(container, config, database.networks_of(container_id) or {})
        return None

    def read_networks(self, record: Attachment) -> tuple[State, set[str] | None]:
        """A container's current state, and its networks if they are known. Blocking. Raises READ_ERRORS."""
        for database in map(Database, self._storages(record.runtime_id, record.kind)):
            if (state := database.state(record.runtime_id)) is not None:
                networks = database.networks_of(record.runtime_id)
                return state, None if networks is None else set(networks)
        return State(), None

    def _storages(self, container_id: str, engine: Engine) -> Iterator[storage.Storage]:
        """The storages that may have a container. Those of running Podman processes come last, because
        finding them takes a search of /proc."""
        if (known := self._databases.get(container_id)) is not None:
            yield known.storage
        yield storage.configured(self._root)
        if engine == PODMAN or shutil.which("podman"):  # other runtimes need not wait for the search
            yield from storage.in_use()

    def _endpoint_changed(self, change: Change) -> None:
        if change.after is None and change.before is not None:
            self.remove_if_disconnected(self._inventory.id_of(change.before))
        elif change.after is not None and change.after.engine.routed:  # of Podman or a CNI runtime
            container, name = self._inventory.of(change.after), change.after.container.name
            if container is not None and name not in ("", container.name):  # `podman rename`
                self._inventory.put(structs.replace(container, name=name))

    def remove_if_disconnected(self, container_id: str) -> None:
        container = self._inventory.get(container_id)
        if container is None or container.runtime is not Runtime.PODMAN or container_id in self._connecting:
            return
        if not self._inventory.endpoints_of(container):
            self._disconnected(container)

    def _disconnected(self, container: ContainerInfo) -> None:
        """The next poll finds out whether a Compose container still runs, or was removed."""
        self._databases.pop(container.id, None)
        if container.labels.project:
            self._inventory.put(structs.replace(container, state=RunState.STOPPED, namespace=""))
        else:
            self._inventory.remove(container.id)

    async def _poll(self) -> float:
        """Update the inventory from Podman's files. Returns the seconds until the next poll."""
        # Scan the storages of connected containers, those that still had a container on any network when they
        # were last read, and the configured storage.
        storages = {database.storage for database in self._databases.values()}
        storages.update(place for place, snapshot in self._snapshots.items() if snapshot.network_names)
        before: dict[str, ContainerInfo] = {container.id: container for container in self._inventory}
        try:
            storages.add(storage.configured(self._root))
            found, errors = await asyncio.to_thread(self._scan, storages, before)
        except READ_ERRORS as error:
            facts = f"Podman's health checks have no effect, because {unreadable(error)}"
            self._errors = [*self._errors[-1:], facts]
            raise
        self._errors = [*self._errors[-1:], errors[0]] if errors else []
        stopped = [each for snapshot in self._snapshots.values() for each in snapshot.awaiting_restart]
        self.failed_restarts.update(stopped)
        self._write_inventory(before, found)
        versions = [snapshot.version for snapshot in self._snapshots.values()]
        if versions != self._notified_versions:
            self._notified_versions = versions
            for listener in self.listeners:
                listener()
        names = {name for snapshot in self._snapshots.values() for name in snapshot.network_names}
        uses_tulle_networks = self._update_needs(names)
        if uses_tulle_networks or self._databases:
            return POLL
        has_files = any(snapshot.version for snapshot in self._snapshots.values())
        return IDLE_POLL if has_files else ABSENT_POLL

    def _write_inventory(self, before: dict[str, ContainerInfo], found: dict[str, ContainerInfo]) -> None:
        """Apply what a scan has ``found``. ``before`` is the inventory when the scan began."""
        for container_id in before.keys() | found.keys():
            known, container = self._inventory.get(container_id), found.get(container_id)
            if known is not before.get(container_id):  # it was connected or disconnected meanwhile
                continue
            if container is not None and container != known:
                self._inventory.put(container)
            elif container is None and known and known.runtime is Runtime.PODMAN and not known.namespace:
                self._inventory.remove(container_id)  # a connected container stays until its teardown
        if Runtime.PODMAN in self._inventory.unlisted:  # this was the first poll
            self._inventory.unlisted.remove(Runtime.PODMAN)
            # Notify the inventory's subscribers again. Only now can they conclude that a missing sidecar,
            # which shares another container's network, has exited.
            for container in filter(None, map(self._inventory.get, found)):
                self._inventory.put(container)

    def running(self) -> Running:
        """As of the last poll."""
        snapshots = list(self._snapshots.values())  # the poll's thread may add a storage
        return [container for snapshot in snapshots for container in snapshot.running]

    def is_connecting(self, container_id: str) -> bool:
        return container_id in self._connecting

    def is_connected(self, container_id: str) -> bool:
        """Whether a container was found in Podman's database, and has an endpoint."""
        return container_id in self._databases

    def problems(self) -> list[Problem]:
        """Why the health of connected containers is not followed."""
        if len(self._errors) < 2 or not self._databases:
            return []
        return [
            Problem(
                Code.PODMAN_UNREADABLE,
                self._errors[-1],
                "`podman ps --all` shows whether Podman itself can read its database",
            )
        ]

    def _scan(
        self, storages: Iterable[storage.Storage], known: dict[str, ContainerInfo]
    ) -> tuple[dict[str, ContainerInfo], list[str]]:
        """The containers for the inventory, and the errors of single ones. Blocking. Raises READ_ERRORS.

        ``known`` is the inventory when the scan began.
        """
        found, errors = {}, list[str]()
        for database in map(Database, storages):
            snapshot = self._snapshot(database)
            for config, state, networks in snapshot.containers:
                container = known.get(config.id)
                if container is None and (config.network_of in known or _has_labels(config)):
                    container = describe(database, config)  # a new sidecar, or a new container with labels
                if container is None:
                    continue
                container = _refreshed(container, database, config, state)
                if state.runs:
                    members = snapshot.pods[config.pod] if config.is_infra else [(config, state)]
                    container = _with_state(container, members, errors)
                found[config.id] = _with_networks(container, config, networks)
        return found, errors

    def _snapshot(self, database: Database) -> _Snapshot:
        version = database.version()
        if database.storage not in self._snapshots or self._snapshots[database.storage].version != version:
            stored = database.containers()
            pods: dict[str, list[tuple[Config, State]]] = {}
            for config, state, _ in stored:
                pods.setdefault(config.pod, []).append((config, state))
            self._snapshots[database.storage] = _Snapshot(
                version,
                containers=[
                    (config, state, networks)
                    for config, state, networks in stored
                    if state.runs or PROJECT in (config.labels or ())
                ],
                pods=pods,
                running=[(config, state) for config, state, _ in stored if state.runs],
                awaiting_restart=awaiting_restart(stored),
                network_names={name for _, _, networks in stored for name in networks},
            )
        return self._snapshots[database.storage]


def _with_earlier_facts(container: ContainerInfo, known: ContainerInfo, namespace: str) -> ContainerInfo:
    """A container that was read again, with the facts that its ``known`` entry has more reliably."""
    if known.labels.decided:  # they were told apart from the labels of its image, which may be gone by now
        container = structs.replace(container, labels=known.labels)
    if known.namespace == namespace:  # it runs already
        container = structs.replace(container, healthy=known.healthy)
    return structs.replace(container, has_run=known.has_run or container.has_run)


def _has_labels(config: Config) -> bool:
    return any(key == PROJECT or is_declaration(key) for key in config.labels or ())


def _refreshed(container: ContainerInfo, database: Database, config: Config, state: State) -> ContainerInfo:
    """An entry with the database's current facts, except for the run state and health of a running container.

    Blocking.
    """
    lacks_newer_fields = container.may_have_data and container.other_mounts is None
    if lacks_newer_fields:  # an earlier release of tulle has stored this entry
        read = describe(database, config)
        labels = container.labels.with_directory(config.labels or {})
        container = structs.replace(with_data_of(container, read), labels=labels, hostname=read.hostname)
    container = structs.replace(container, has_run=state.has_run, pid=state.pid)
    if not container.namespace:  # a connected container may still be starting: keep its state
        container = structs.replace(container, name=config.name, state=RunState.STOPPED)
    if state.runs and container.labels.error:  # try again to read the labels
        container = structs.replace(container, labels=describe(database, config).labels)
    return container


def _with_networks(container: ContainerInfo, config: Config, networks: Networks) -> ContainerInfo:
    aliases = {alias for on_network in networks.values() for alias in on_network}
    aliases -= {config.name, container.labels.service, truncated_id(config.id)}
    return structs.replace(container, networks=tuple(sorted(networks)), aliases=tuple(sorted(aliases)))


def _with_state(container: ContainerInfo, members: readiness.Members, errors: list[str]) -> ContainerInfo:
    """An entry with the run state and health of its ``members``: the container itself, or those of its pod.

    Blocking. Health matters only if it is connected, is a sidecar, or has the user's labels for tulle or
    Traefik. Other containers are listed only to reserve their DNS names, so their health logs are not read.

    If a log cannot be read, the last health stays, and ``errors`` gets the reason.
    """
    needs_health = container.namespace or container.network_of or container.labels.own
    try:
        healthy = not needs_health or readiness.are_healthy(members)
    except READ_ERRORS as error:
        errors.append(f"the health check of {container.shown} has no effect, because {unreadable(error)}")
        healthy = container.healthy
    return structs.replace(container, state=readiness.run_state(members), healthy=healthy)


def describe(database: Database, config: Config) -> ContainerInfo:
    """A new inventory entry, from a container's configuration. Blocking."""
    binds = [  # the user's bind mounts, without Podman's own
        mount
        for mount in config.spec.mounts or ()
        if mount.type == "bind" and mount.destination in (config.user_volumes or ())
    ]
    ports = [*(config.exposed_ports or ()), *(port.container_port for port in config.port_mappings or ())]
    container = ContainerInfo(
        id=RuntimeId(config.id),
        runtime=Runtime.PODMAN,
        name=config.name,
        image="" if config.is_infra else config.image,
        labels=read_labels(database, config),
        state=RunState.RUNNING,
        network_of=config.network_of,
        hostname=config.spec.hostname,
        bind_mounts=tuple(sorted(mount.source for mount in binds)),
        lowest_port=min(ports, default=0),
        bound_ports=_mapped_ports(config, with_loopback=True),
        public_ports=_mapped_ports(config, with_loopback=False),
        all_labels=labels_for_constraints(config.labels or {}),
        constraints=constraints_of(
            config.labels or {}, config.spec.process.args or (), config.spec.process.env or ()
        ),
    )
    if not container.may_have_data:
        return container
    container = structs.replace(container, dropped_default_deny=compose_files.dropped(config.labels or {}))
    mounts = [
        DataMount(mount.source, target=mount.destination, is_read_only="ro" in (mount.options or ()))
        for mount in binds
    ]
    for used in config.volumes or ():
        if (volume := database.volume(used.name)) is not None:
            is_read_only = "ro" in (used.options or ())
            mounted = DataMount(volume.mount_point, used.name, used.destination, is_read_only=is_read_only)
            mounts += filter(None, [volume_mount(mounted, volume.driver, volume.options or {})])
    process = config.spec.process
    return with_data(container, mounts, ports, settings=(*(process.env or ()), *(process.args or ())))


def _mapped_ports(config: Config, with_loopback: bool) -> PortRanges:
    """The container's side of the ports of ``-p``. Other machines cannot reach those on the loopback."""
    return port_ranges(
        (protocol, port)
        for mapping in config.port_mappings or ()
        if with_loopback or not (mapping.host_ip and ip_address(mapping.host_ip).is_loopback)
        for protocol in (mapping.protocol or "tcp").split(",")
        for port in range(mapping.container_port, mapping.container_port + max(mapping.range, 1))
    )


def read_labels(database: Database, config: Config) -> Labels:
    """The labels of a container, or of its pod if it is the infra container. Blocking.

    `podman kube play` copies a pod's labels to all its containers except the infra container. Those copies
    are left out, because the labels apply to the pod as a whole.

    Podman also merges the image's labels into the container's. ``Labels.of`` separates the two.
    """
    merged = config.labels or {}
    try:
        of_pod = database.pod_labels(config.pod) if config.pod else {}
    except READ_ERRORS as error:
        return Labels(error=unreadable(error))
    if config.is_infra:
        merged = merged | of_pod
    else:
        merged = {key: value for key, value in merged.items() if of_pod.get(key) != value}
    if (labels := Labels.unread(merged)).decided:  # no label could matter to tulle, so skip the image
        return labels
    try:
        of_image = database.image_labels(config.image_id) if config.image_id else []
    except READ_ERRORS as error:
        return Labels.without_image(merged, f"its image cannot be read ({error})")
    labels = Labels.of(merged, of_image)
    if labels.service and _ONE_OFF.search(config.name):
        return structs.replace(labels, one_off=True)
    return labels


def unreadable(error: Exception) -> str:
    return f"Podman's files cannot be read ({error})"
