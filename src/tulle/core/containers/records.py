"""Keeps the gossiped record of each container of this host up to date, and with it the container's DNS names.

A record is built anew after each change, from the inventory and the endpoints. Runtimes and features then
complete it. They never write a container's DNS records themselves: those follow from the record.

For an attached container's own names, the direction is reversed. They come from requests (``attach``,
``dns add``), which must register them in one transaction with the addresses. The record then copies the names
that are registered.

What ``refresh`` stores depends on the container:

    Container                                          Record
    unknown to Docker and Podman                       built from its endpoints alone; none without endpoints
    connected, but not described by its runtime yet    unchanged
    connected and running                              complete, and applied to DNS
    has never run on a tulle network                   CREATED if it is in a project and will use tulle
    disconnected while it runs                         none
    has exited                                         STOPPED, with its last endpoints

A *second copy* is a running container whose service has its data on another host (``features.claims``). Its
names are withheld from DNS, and exist only in its record.
"""

from collections.abc import Callable, Sequence

from msgspec import structs

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.dns.container_names import write_names
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.checks import RETRY_DELAY, Check
from tulle.names.catalog import Kind, decode_name
from tulle.networks.container_reference import DOCKER_HOLDER, AttachmentId
from tulle.networks.endpoints import PODMAN, Change, Endpoint
from tulle.problems import Code
from tulle.resources.containers.dns_records import relative_name
from tulle.resources.containers.record import ContainerRecord, EndpointRecord, State

Complete = Callable[[ContainerInfo, ContainerRecord], ContainerRecord]


class ContainerRecords:
    """Builds the records, and writes them to the gossip channel. Every change ends in ``refresh``.

    ``complete`` lets the features fill in the record of a running Docker or Podman container. ``uses_tulle``
    tells whether a container will be on a tulle network when it runs.
    """

    def __init__(
        self,
        runner: NodeRunner,
        containers: Containers,
        complete: Complete,
        uses_tulle: Callable[[ContainerInfo], bool],
    ) -> None:
        self._uses_tulle = uses_tulle
        self._runner, self._containers, self._complete = runner, containers, complete
        self._inventory, self._channel = containers.inventory, runner.node.containers
        self._me = runner.node.mesh.self_name
        self._is_started = False
        self._renamed: set[str] = set()
        """The attached containers whose names a request has changed."""
        self.renamed_check = Check("the names in the containers' records", self._follow_names)
        self.removed_check = Check("the records of removed containers", self._forget_removed)
        containers.names.listeners.append(self._names_changed)

    def start(self) -> None:
        """Build all records. Call this when all endpoints of the previous daemon are known."""
        self._is_started = True
        recorded = {record.id for record in self._channel.of_host(self._me, with_created=True)}
        recorded.update(container.id for container in self._inventory if container.labels.project)
        for container_id in recorded.union(map(self._id_of, self._containers.endpoints)):
            self.refresh(container_id)

    def container_changed(self, container: ContainerInfo) -> None:
        """A runtime has described or removed a container.

        A sidecar uses the network namespace of its owner (``network_of``), and is part of the owner's record.
        """
        self.refresh(container.id)
        if container.network_of and (owner := self._inventory.network_owner(container)) is not None:
            self.refresh(owner.id)

    def endpoint_changed(self, change: Change) -> None:
        latest = change.endpoints[-1]  # for a removed endpoint, its last state
        self.refresh(self._id_of(latest))

    def refresh(self, container_id: str) -> None:
        """Build a container's record again, and apply it to DNS. ``container_id`` is the record's ``id``."""
        if not self._is_started or not container_id:
            return
        old = self._channel.get(self._me, container_id)
        if (container := self._inventory.get(container_id)) is None:
            # After a restart of the daemon, the record stays until its runtime has listed its containers.
            awaits_runtime = old is not None and old.runtime in self._inventory.unlisted
            if not awaits_runtime:
                self._store(container_id, self._without_runtime(container_id))
            return
        # Only a connected Podman container has a ``namespace``. Before Podman described the container, that
        # was its only id, so it may have a record under that id.
        if container.namespace:
            self._store(container.namespace, None)
        record = self._describe(container, old)
        is_connected = bool(record.endpoints)
        if is_connected and container.state is RunState.UNKNOWN:
            return  # its record and names stay until its runtime has described it
        if is_connected and container.runs:
            record = self._complete(container, record)
            self._store(container_id, record)
            veths = (endpoint.veth for endpoint in self._inventory.endpoints_of(container))
            # Invalid names are reported in `status` for as long as this veth exists.
            write_names(self._runner, record, veth=next(veths, ""))
        elif old is None or old.state is State.CREATED:  # it has never run on a tulle network
            created = structs.replace(record, state=State.CREATED, not_ready=None, endpoints=())
            needs_record = record.project and self._uses_tulle(container)
            self._store(container_id, created if needs_record else None)
        elif self._was_disconnected(container, old):
            self._store(container_id, None)
        else:
            self._store(container_id, _stopped(container, record, old))

    def _was_disconnected(self, container: ContainerInfo, old: ContainerRecord) -> bool:
        """Whether a container has lost its endpoints because it was disconnected, not because it exits.

        An exiting container loses its endpoints before its runtime reports the exit, so it also seems to run.
        But it still has its attachments, or its addresses in the runtime.
        """
        if not container.runs:
            return False
        is_connected_in_podman = bool(container.namespace)
        if is_connected_in_podman or self._containers.attachments.of(container.id):
            return False
        last_addresses = {address for endpoint in old.endpoints for address in endpoint.addresses}
        return last_addresses.isdisjoint(interface.address for interface in container.interfaces)

    def _store(self, container_id: str, record: ContainerRecord | None) -> None:
        """Write a record to the gossip channel; None removes it. A rejected record is reported."""
        work = "record", container_id  # identifies a reported failure, so that a later success can end it
        generation = self._channel.generation  # increases with every change
        try:
            if record is None:
                self._channel.remove(container_id)
            else:
                self._channel.put(record)
        except UserError as error:
            self._channel.remove(container_id)  # the outdated record might show the container as ready
            name = record.name if record else container_id
            effect = f"other hosts do not list the container {name}, and it has no published ports or project"
            failures.report(work, Code.LIMIT_REACHED, effect, error)
        else:
            failures.resolved(work)
        has_changed = self._channel.generation != generation
        if record is not None and has_changed and _must_save_now(record):
            self._channel.save_now()
        self._runner.pump_soon()

    def _id_of(self, endpoint: Endpoint) -> str:
        container = self._inventory.of(endpoint)
        return container.id if container is not None else endpoint.container.id

    def _describe(self, container: ContainerInfo, old: ContainerRecord | None) -> ContainerRecord:
        """A new record from the inventory, the endpoints and the runtimes, but without features' fields."""
        labels = container.labels
        withheld = old.endpoints if old is not None and old.is_second_copy else ()
        endpoints = self._inventory.endpoints_of(container)
        record = ContainerRecord(
            id=container.id,
            name=container.name,
            image=container.image,
            runtime=container.runtime.value,
            project=labels.project,
            service=labels.service,
            aliases=container.aliases if labels.project else None,  # recorded only in a project
            directory=labels.directory,
            is_one_off=labels.one_off,
            not_ready=container.not_ready,
            endpoints=tuple(part for each in endpoints for part in self._endpoint_records(each, withheld)),
        )
        if container.runs:
            for add_runtime_fields in self._containers.record_sources:
                record = add_runtime_fields(container, record)
        return record

    def _without_runtime(self, container_id: str) -> ContainerRecord | None:
        """The record of a container that neither Docker nor Podman knows; None if it is not connected."""
        if not (endpoints := self._containers.endpoints.of(container_id)):
            return None
        # Only an attachment for a Nomad job has a project. Its first name is its group's name in the job.
        attachments = self._containers.attachments.of(container_id)
        of_job = next((attachment for attachment in attachments if attachment.project), None)
        return ContainerRecord(
            id=container_id,
            name=endpoints[0].container.shown,
            project=of_job.project if of_job else "",
            service=of_job.names[0] if of_job else "",
            aliases=() if of_job else None,
            endpoints=tuple(part for endpoint in endpoints for part in self._endpoint_records(endpoint)),
        )

    def _endpoint_records(
        self, endpoint: Endpoint, withheld: Sequence[EndpointRecord] = ()
    ) -> list[EndpointRecord]:
        """The record of an endpoint, or several records if its addresses have different names.

        ``withheld``: the previous endpoint records of a second copy. Its names are not registered in DNS, so
        they are copied from these records.
        """
        containers = self._containers
        holder = containers.name_holder(endpoint)
        attachment = containers.attachments.get(endpoint.container.id, endpoint.network)
        # A killed Podman container keeps its endpoint. ``KilledContainers`` then moves its names from DNS to
        # the attachment's ``aliases``.
        was_killed = endpoint.engine == PODMAN and attachment is not None and bool(attachment.aliases)
        if was_killed:
            holder = ""  # it must not have DNS records
        domain = containers.domain_of(endpoint.network)
        registered = [  # the holder's names with their addresses, without IDs and names for internal use
            (name, at)
            for name, at in containers.names.records_of(holder)
            if decode_name(name)[1] is Kind.NAME
        ]
        # Addresses with the same names share one record.
        addresses_by_names: dict[tuple[str, ...], list[str]] = {}
        for address in (interface.ip for interface in endpoint.addresses):
            names = {relative_name(name, domain) for name, at in registered if at == address}
            names.update(*(each.names for each in withheld if str(address) in each.addresses))
            addresses_by_names.setdefault(tuple(sorted(names)), []).append(str(address))
        return [
            EndpointRecord(
                network=endpoint.network.name if endpoint.network.isolated else "",
                addresses=tuple(addresses),
                has_ipv6=endpoint.ipv6,
                holder=holder,
                domain=domain,
                names=names,
            )
            for names, addresses in addresses_by_names.items()
        ]

    def _names_changed(self, holder: str) -> None:
        is_of_docker_driver = holder.startswith(DOCKER_HOLDER)  # then its names follow from its record
        if not is_of_docker_driver:
            self._renamed.add(holder)
            self.renamed_check.request()

    def _follow_names(self) -> None:
        """Copy the names that requests have changed into the records of the connected containers."""
        renamed, self._renamed = self._renamed, set()
        for holder in renamed:
            if self._containers.endpoints.of(holder):
                container = self._inventory.attached_as(AttachmentId(holder))
                self.refresh(container.id if container is not None else holder)

    def _forget_removed(self) -> float | None:
        """Remove the records of containers that were removed while no daemon ran.

        That is known only once their runtime has listed its containers. Until then, returns the seconds until
        a retry.
        """
        missing = [
            record
            for record in self._channel.of_host(self._me, with_created=True)
            if not self._inventory.get(record.id)
        ]
        for record in missing:
            self.refresh(record.id)
        return RETRY_DELAY if any(record.runtime in self._inventory.unlisted for record in missing) else None


def _must_save_now(record: ContainerRecord) -> bool:
    """Whether a record must be written to disk immediately, together with the container's DNS names.

    Otherwise, after a crash, this host would withdraw the record until the runtime responds. That matters for
    projects and published ports, and for a second copy, whose names exist only in its record.
    """
    has_ports = any(endpoint.ports for endpoint in record.endpoints)
    return record.runs and (bool(record.project) or has_ports or record.is_second_copy)


def _stopped(container: ContainerInfo, record: ContainerRecord, old: ContainerRecord) -> ContainerRecord:
    """The record of a stopped container, with its last endpoints.

    The other fields come from the new ``record``, or from ``old`` while the container's labels are uncertain.
    """
    # Without a holder, an endpoint has no DNS records.
    endpoints = tuple(structs.replace(endpoint, holder="") for endpoint in old.endpoints)
    described = record if container.labels.decided else structs.replace(old, is_second_copy=False)
    return structs.replace(described, state=State.STOPPED, not_ready=None, endpoints=endpoints)
