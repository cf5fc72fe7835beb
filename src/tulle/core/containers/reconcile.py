"""Reconciles each container's interfaces, addresses and names with its stored records.

A container's life cycle:

1. A request stores a record (``Attachment``) for the container, and ``reconcile`` connects the container. The
   same function runs after an error and after a restart. A container that needs another attempt is in
   ``unreconciled`` until an attempt succeeds.
2. When its interface disappears, ``end_if_gone`` checks whether the container has exited. If it still runs,
   ``reconcile`` gives it a new interface.
3. If it has exited, ``end`` removes its records and releases its addresses. If its engine may start it again,
   ``pause`` keeps both instead, and clears the record's ``reference``. This is not ``docker pause``.

Every change takes the container's lock, reads the state, changes the records, reconciles, and waits for the
disk. Anything read before taking the lock is stale. An address is released when no interface has it any more.

A container's ``reference`` locates its network namespace, and is empty while it does not run.
An endpoint ``lacks_interface`` if its veth has disappeared, and ``lacks_network`` while this daemon does not
know the definition of its network.

Unless it is qualified, a *record* here is an ``Attachment``, not a container record or a DNS record.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from functools import partial
from ipaddress import IPv4Interface

from msgspec import structs

from tulle.core.containers.attachments import Attachment, Attachments, network_key
from tulle.core.containers.files import ContainerFiles
from tulle.core.containers.gwbridge_addresses import GwbridgeAddresses
from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.core.containers.port_mappings import PortMappings
from tulle.core.dns.names import Names
from tulle.core.ipam.addresses import Addresses
from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.requests import AttachRequest
from tulle.errors import UserError
from tulle.host.concurrency.tasks import Tasks, uncancelled
from tulle.host.containers import netns_lookup
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.firewall.tables import OwnTables
from tulle.host.reconcile.reconciler import Difference
from tulle.names.catalog import Kind, encode_name
from tulle.networks.container_reference import AttachmentId, is_engine_id
from tulle.networks.endpoints import Change, Container, Endpoint
from tulle.networks.network import SHARED, Network
from tulle.resources.containers.record import ContainerRecord

log = logging.getLogger(__name__)

RUN_STATE_TIMEOUT = 2.0
"""Seconds to wait until it is known whether containers without their interface still run."""


async def _no_default_route(endpoint: Endpoint) -> None:
    """The default for ``add_default_route``: does nothing."""


class AttachmentReconciler:
    """Applies the records of containers. The subclass ``Containers`` adds the requests that change them.

    Callers hold the lock of the container that they change. A network *key* is the id of an isolated network,
    or "" for the shared network.
    """

    def __init__(
        self,
        addresses: Addresses,
        names: Names,
        files: ContainerFiles,
        veths: Veths,
        networks: IsolatedNetworks,
        attachments: Attachments | None = None,
        published: PortMappings | None = None,
        add_default_route: Callable[[Endpoint], Awaitable[None]] = _no_default_route,
        inventory: Inventory | None = None,
        around_attach: Callable[[AttachRequest], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        """``add_default_route`` is called for each endpoint that was connected, to set up this host as its
        default gateway if it needs that. ``around_attach`` returns the context in which features wrap an
        attach request."""
        self.gwbridge = GwbridgeAddresses()  # the containers' addresses on docker_gwbridge
        self._around_attach = around_attach
        self._add_default_route = add_default_route
        self.networks = networks
        self.endpoints = veths.endpoints
        self.addresses = addresses  # IPAM
        self.names = names  # DNS
        self.files = files  # the hosts file and resolv.conf of named network namespaces
        self.veths = veths
        self.attachments = attachments or Attachments()  # the records: one per container and network
        self.inventory = inventory or Inventory(veths.endpoints)
        self.published = published or PortMappings(veths, OwnTables())  # the host ports of each veth
        self.unreconciled: set[str] = set()  # containers that could not be reconciled yet
        self._exit_checks = Tasks()
        """The running calls of ``_check_exit``."""
        self.exit_listeners: list[Callable[[str], None]] = []
        """Called for each container of an engine that seems to have exited."""
        self.record_sources: list[Callable[[ContainerInfo, ContainerRecord], ContainerRecord]] = []
        """Functions with which runtimes complete the gossiped record of a running container (``records``)."""
        veths.events.changed.subscribe(Subscriber.ATTACHMENTS, self._endpoint_changed)

    async def reconcile(
        self, container_id: str, records: Iterable[Attachment], repaired: str | None = None
    ) -> None:
        """Make a container have what these records say, and nothing else.

        This does nothing if the container already has that. ``repaired``: the key of a network on which the
        interface is configured again in any case. Raises UserError and OSError.
        """
        wanted = {
            record.network: record for record in records if record.addresses and record.container.reference
        }
        connected = {
            network_key(endpoint.network): endpoint
            for endpoint in self.endpoints.of(container_id)
            if not endpoint.lacks_interface
        }
        has_unknown_network = any(endpoint.lacks_network for endpoint in self.endpoints.of(container_id))
        # Add what is missing.
        for key, record in wanted.items():
            endpoint, is_isolated = connected.get(key), key != ""
            if is_isolated and endpoint is None and has_unknown_network:
                continue  # the endpoint whose network is unknown may be on this network
            is_incomplete = endpoint is None or not set(record.addresses) <= set(endpoint.addresses)
            if is_incomplete or key == repaired:
                connected[key] = await self._connect(record, endpoint)
        await self._remove_unwanted(container_id, wanted)
        for key, record in wanted.items():  # last, because ports forward to the first remaining address
            if key in connected and (endpoint := self.endpoints.at(connected[key].veth)):
                await self.published.present(endpoint, record.published)  # forwards exactly these ports
        self.unreconciled.discard(container_id)

    async def _remove_unwanted(self, container_id: str, wanted: dict[str, Attachment]) -> None:
        """Remove the endpoints and addresses that these records, by network key, do not have."""
        for endpoint in self.endpoints.of(container_id):
            if endpoint.lacks_network:
                continue
            key = network_key(endpoint.network)
            kept = wanted[key].addresses if key in wanted else ()
            if not kept:
                await self.published.absent(endpoint.veth)  # stops forwarding its ports
            if endpoint.lacks_interface:  # it stays listed until a new veth replaces it, or none is wanted
                is_replaced = self.find(container_id, endpoint.network) is not None
                if is_replaced or not kept:
                    self.veths.forget(endpoint.veth)
            elif not kept:
                await self.veths.remove(endpoint)
            elif surplus := [address for address in endpoint.addresses if address not in kept]:
                await self.veths.remove_addresses(endpoint, surplus)

    async def _connect(self, record: Attachment, known: Endpoint | None) -> Endpoint:
        """Create the endpoint for a record, or configure the existing endpoint ``known`` again."""
        network = known.network if known is not None else self.networks.with_id(record.network)
        mac = record.mac or self.networks.mac(network, record.addresses[0].ip)
        wiring = record.wiring(network, mac)
        made = await self.veths.connect(record.container, record.addresses, wiring, known)
        self.attachments.put(structs.replace(record, container=made.container))
        await self._add_default_route(made)
        return made

    def find(self, container_id: str, network: Network = SHARED) -> Endpoint | None:
        """The endpoint of a container on a network; None if it has no interface there."""
        there = self.endpoints.of(container_id, network) if container_id else ()
        return next((endpoint for endpoint in there if not endpoint.lacks_interface), None)

    def name_holder(self, endpoint: Endpoint) -> str:
        """The ident under which the names of an endpoint are registered; "" if it can have none now."""
        has_veth, runs = bool(endpoint.index), bool(endpoint.container.reference)
        if not has_veth or not runs or endpoint.lacks_network:
            return ""
        # An endpoint of Docker's network driver has no container id, so the holder of its address is used.
        return endpoint.container.id or self.addresses.holder(endpoint.addresses[0].ip) or ""

    def full_name(self, name: str, endpoint: Endpoint) -> str:
        """The complete DNS name for a name on the network of an endpoint."""
        return f"{name}.{self.domain_of(endpoint.network)}"

    def domain_of(self, network: Network) -> str:
        """The domain of the names on a network, with its final dot; "" without DNS."""
        zone = self.networks.zone(network)  # a suffix that begins with a dot; "" for the shared network
        return f"{zone[1:]}." if zone else self.names.domain

    def register_names(
        self, record: Attachment, network: Network, hostname: str | None, addresses: Iterable[IPv4Interface]
    ) -> None:
        """Register a container's DNS names at these addresses. Raises UserError.

        With a ``hostname``, only that name is registered. Otherwise, the record's default names are
        registered at each address that has no name yet. An invalid default name does not raise an error
        (``add_derived``).
        """
        ident, zone = record.container.id, self.networks.zone(network)
        ips = [address.ip for address in addresses]
        if record.without_dns:
            return
        if hostname is not None:
            self.names.put(ident, hostname + zone, ips)
            return
        named = {address for _, address in self.names.records_of(ident)}
        if record.project and self.names.domain:  # first, so that no host sees a name without its project
            project = f"{record.project}.{self.domain_of(network)}".lower()
            self.names.put(ident, encode_name(project, Kind.PROJECT), ips)
        for name in record.names:
            self.names.add_derived(ident, name + zone, [ip for ip in ips if ip not in named])

    def register_aliases(self, record: Attachment) -> None:
        """Give a restarted container its previous DNS names, at the addresses that it still has."""
        for name, address in record.aliases:
            if address in (own.ip for own in record.addresses):
                self.names.add_derived(record.container.id, name, [address])

    @asynccontextmanager
    async def rollback_on_error(self, container_id: str) -> AsyncIterator[None]:
        """After an error, restore the container's previous records and reconcile it again.

        The ``with`` block must save a new address before it gives the address to the kernel: until then, the
        state file may list another holder for it.
        """
        records = self.attachments.of(container_id)
        held, names = self.addresses.held_by(container_id), self.names.records_of(container_id)

        async def restore() -> None:
            try:
                await self.reconcile(container_id, records)
            except (UserError, OSError) as error:
                log.warning("%s is not as before, and this is tried again: %s", container_id, error)
                self.unreconciled.add(container_id)
            self.attachments.restore(container_id, records)  # replaces all its records
            self.names.keep_only(container_id, names)
            if not records:
                self.files.remove(container_id)
            self.release_except(container_id, held)

        try:
            yield
        except BaseException:
            await uncancelled(restore())
            raise

    async def withdraw(self, container_id: str, network: Network, leaving: Collection[IPv4Interface]) -> None:
        """Take addresses away from a container, and release them once it does not have them any more."""
        records = self.attachments.of(container_id)
        for number, record in enumerate(records):
            if record.network == network_key(network):
                kept = tuple(address for address in record.addresses if address not in leaving)
                records[number] = structs.replace(record, addresses=kept)
        await self.reconcile(container_id, records)
        self.attachments.restore(container_id, records)  # stores them, and drops any without addresses
        if network.isolated and self.attachments.get(container_id, network) is None:
            # It has left the network. Also release the stand-ins: the addresses in the reserve that entitled
            # it to its addresses there.
            held = self.addresses.held_by(container_id)
            leaving = [*leaving, *self.networks.addresses.held_for(network, held)]
        self.release_addresses(container_id, leaving)
        if not self.attachments.of(container_id):
            self._forget(container_id)
        await self.attachments.saved()

    # -- containers that exit, and interfaces that others remove ---------------------------------------------

    def _endpoint_changed(self, change: Change) -> None:
        """If an interface has disappeared, its container has exited, or another process has removed it."""
        if change.after is not None and change.after.lacks_interface:
            self._exit_checks.spawn(self._check_exit(change.after.container.id))

    async def _check_exit(self, container_id: str) -> None:
        """Handle a container that has lost its interface: clean up if it has exited, or else repair it."""
        async with self.veths.locks.of(container_id):
            if not self.lacks_interface(container_id):
                return
            has_exited = await self.end_if_gone(container_id)
            if not has_exited:
                self.unreconciled.add(container_id)
            elif is_engine_id(container_id):
                for listener in self.exit_listeners:
                    listener(container_id)

    def lacks_interface(self, container_id: str) -> bool:
        """Whether a running container has a record without an interface.

        False while the network of one of its endpoints is unknown, because that may be the interface.
        """
        endpoints = self.endpoints.of(container_id)
        connected = {network_key(endpoint.network) for endpoint in endpoints if not endpoint.lacks_interface}
        wanted = {
            record.network for record in self.attachments.of(container_id) if record.container.reference
        }
        return bool(wanted - connected) and not any(endpoint.lacks_network for endpoint in endpoints)

    async def end_if_gone(self, container_id: str) -> bool:
        """Call ``end_or_pause`` if a container no longer runs. Returns whether it was gone."""
        if not await self.is_gone(container_id):
            return False
        await self.end_or_pause(container_id)
        return True

    async def is_gone(self, container_id: str) -> bool:
        """Whether the network namespace of a container's records no longer exists."""
        records = self.attachments.of(container_id)
        known = next((record.container for record in records if record.container.namespace), None)
        return known is None or not await netns_lookup.exists(known)

    async def end_or_pause(self, container_id: str) -> None:
        """Remove everything of an exited container, except what its engine needs to start it again."""
        if any(record.kind.keeps_addresses for record in self.attachments.of(container_id)):
            await self.pause(container_id)
        else:
            await self.end(container_id)

    async def end(self, container_id: str) -> None:
        """Remove everything of a container that has exited."""
        await self.reconcile(container_id, ())
        self.attachments.restore(container_id, ())  # deletes its records
        self.release_all(container_id)

    async def pause(self, container_id: str) -> None:
        """Disconnect an exited container. It keeps its addresses, and its DNS names as ``aliases``."""
        records, names = self.attachments.of(container_id), self.names.records_of(container_id)
        await self.reconcile(container_id, ())
        for record in records:
            non_default = tuple((name, address) for name, address in names if name not in record.names)
            # If it was paused before, it has no names left, and keeps the aliases from then.
            aliases = non_default if names else record.aliases
            exited = Container(AttachmentId(container_id), reference="", namespace="")
            self.attachments.put(structs.replace(record, container=exited, aliases=aliases))
        self._forget(container_id)

    async def differences(self, _complete: bool) -> list[Difference]:
        """See ``reconciler.Part``: running containers that lack an interface, or are not reconciled."""
        await self._exit_checks.finish(RUN_STATE_TIMEOUT)  # they add running containers to ``unreconciled``
        found = []
        for container_id in self.unreconciled:
            removed = [endpoint for endpoint in self.endpoints.of(container_id) if endpoint.lacks_interface]
            what = [
                f"the interface {endpoint.interface} of {endpoint.container.shown}" for endpoint in removed
            ]
            subject = " and ".join(what) if removed else container_id
            wrong = "was removed" if removed else "was not connected"
            if not self.veths.locks.taken(container_id):  # or else a request is changing it right now
                repair = partial(self._restore, container_id)
                found.append(Difference("link", subject, wrong, repair))
        return found

    async def _restore(self, container_id: str) -> None:
        """Reconcile a container again. Raises UserError and OSError."""
        async with self.veths.locks.of(container_id):
            records = self.attachments.of(container_id)
            had = {address for endpoint in self.endpoints.of(container_id) for address in endpoint.addresses}
            try:
                await self.reconcile(container_id, records)
            except UserError:
                has_exited = await self.end_if_gone(container_id)
                if not has_exited:
                    raise
            unwanted = had.difference(*(record.addresses for record in records))
            self.release_addresses(container_id, unwanted)

    # -- releasing addresses and names -----------------------------------------------------------------------

    def release_addresses(self, container_id: str, interfaces: Iterable[IPv4Interface]) -> None:
        """Release addresses, except those that could not be removed from the container."""
        # The interface ``index`` is 0 once the veth is gone.
        with_veth = (endpoint for endpoint in self.endpoints.of(container_id) if endpoint.index)
        in_use = {address for endpoint in with_veth for address in endpoint.addresses}
        for interface in interfaces:
            if interface not in in_use:
                self.names.address_gone(container_id, interface.ip)
                self.addresses.release(container_id, interface.ip)

    def release_except(self, container_id: str, held: Sequence[IPv4Interface]) -> None:
        """Release the addresses of a container that are not in ``held``."""
        self.release_addresses(
            container_id, [address for address in self.addresses.held_by(container_id) if address not in held]
        )

    def release_all(self, container_id: str) -> None:
        freed = self.addresses.release(container_id, None)
        log.info("%s exited; released: %s", container_id, ", ".join(map(str, freed)) or "nothing")
        self._forget(container_id)

    def _forget(self, container_id: str) -> None:
        """Remove the names and files of a container that is on no network."""
        self.names.container_gone(container_id)
        self.files.remove(container_id)
