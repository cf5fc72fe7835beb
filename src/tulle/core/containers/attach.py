"""Handles the requests that connect and disconnect containers.

Each request changes the container's stored *records*, one ``Attachment`` for each of its networks. It then
calls ``reconcile``, which applies the records to the kernel. After an error, the container has what it had
before.

The engine of a request says who manages the container; ``NAMESPACE`` is a bare network namespace that a user
attaches.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Interface

from msgspec import structs

from tulle.core.containers.attachments import Attachment, network_key
from tulle.core.containers.reconcile import AttachmentReconciler
from tulle.core.containers.subnet_overlap import refuse_overlap
from tulle.core.ipam.addresses import while_alive
from tulle.core.requests import AttachRequest, DetachRequest
from tulle.errors import Kind, UserError
from tulle.host.concurrency.tasks import uncancelled
from tulle.host.containers import netns_lookup
from tulle.host.containers.veth import Wiring
from tulle.networks.address_arguments import AddressSpec, AutoAddress, ManualAddress
from tulle.networks.chosen_addresses import chosen_addresses, chosen_mac
from tulle.networks.container_reference import is_engine_id
from tulle.networks.endpoints import ENGINES, NAMESPACE, Container, Endpoint
from tulle.networks.mac_address import SHARED_PREFIX, mac_bytes
from tulle.networks.network import SHARED, Network


class Containers(AttachmentReconciler):
    """Adds the requests to the base class, which applies the records and handles exiting containers.

    The requests use these parts of the base class:

    - ``attachments`` has the records, and ``endpoints`` what is connected in the kernel.
    - ``rollback_on_error`` restores a container's records, addresses and names if its block fails.
    - ``withdraw`` removes some addresses from a container, and then releases them.
    - ``end`` removes everything of a container, as after its exit.
    """

    async def attach(self, request: AttachRequest) -> list[IPv4Interface]:
        """Connect a container to a network, or give it more addresses there. Returns the requested ones.

        All is on disk when this returns. After an error, the container has what it had before. Raises
        RequestCancelled if it exits while it waits for an address.
        """
        ENGINES.setdefault(request.engine.name, request.engine)  # a record stores only the engine's name
        ref, network = request.container, self.network(request.network)
        container = netns_lookup.expect_container(ref.reference, ref.id)
        subnet = network.range if network.isolated else self.addresses.default_subnet
        specs = chosen_addresses(request.addresses, subnet) or [AutoAddress()]
        async with self.veths.locks.of(ref.id):
            await self._end_predecessor(container)
            request = self._with_engine_identity(request)
            name = next(iter(request.names or ()), "")
            container = replace(container, name=name, namespace=request.namespace)
            with self._around_attach(request):  # the features' hooks
                return await self._attach(request, container, network, specs)

    async def _attach(
        self, request: AttachRequest, container: Container, network: Network, specs: Iterable[AddressSpec]
    ) -> list[IPv4Interface]:
        ref = request.container
        async with self.rollback_on_error(ref.id):
            before = self.attachments.get(ref.id, network)
            connects_only_once = request.engine.routed  # Podman and CNI; a user may repeat a request
            if before is not None and connects_only_once:
                shown = request.network or "tulle"
                raise UserError(f"the container is on the network {shown} already", 409)
            if before is None and network.isolated:
                others = (each.network for each in self.endpoints.of(ref.id) if each.network.isolated)
                connected = {other.range: other for other in others if other.name != network.name}
                refuse_overlap(network.range, network, connected)
            recording = self._record_request(request, container, network, specs, before)
            addresses = await while_alive(ref.reference, recording)
            await self.attachments.saved()
            # ``repaired``: configure the interface on this network again, even if it has its addresses.
            await self.reconcile(ref.id, self.attachments.of(ref.id), repaired=network_key(network))
            if request.engine == NAMESPACE:  # runtimes write the files of their own containers
                self.files.write(request, addresses)
        return addresses

    def _with_engine_identity(self, request: AttachRequest) -> AttachRequest:
        """If a user attaches a Podman or CNI container, keep its id in that engine: allow rules use it."""
        if request.engine != NAMESPACE:
            return request
        for record in self.attachments.of(request.container.id):
            if record.plugin_attachment:
                return replace(request, attachment=record.plugin_attachment, names=record.names or None)
        return request

    async def _end_predecessor(self, container: Container) -> None:
        """Remove the records of an earlier network namespace that had the same id, such as ``netns:web``.

        Its exit may not have been noticed, because a process can keep a deleted namespace alive.
        """
        records = self.attachments.of(container.id)
        # An engine that ``keeps_addresses`` restarts the same container in a new namespace.
        if records and not records[0].kind.keeps_addresses:
            current = await netns_lookup.find_container(container.reference, container.id)
            if any(record.container.namespace != current.namespace for record in records):
                await uncancelled(self.end(container.id))

    async def _record_request(
        self,
        request: AttachRequest,
        container: Container,
        network: Network,
        specs: Iterable[AddressSpec],
        before: Attachment | None,
    ) -> list[IPv4Interface]:
        """Record what a container should have after a request, and return the requested addresses.

        Addresses, record and names must share one disk write. Registering a name starts that write, so names
        come last.
        """
        held = self.addresses.held_by(container.id)  # before this request
        try:
            addresses = await self._obtain(container.id, network, specs, before)
        except BaseException:
            self.release_except(container.id, held)
            raise
        wanted = Attachment.requested(request, container, network, addresses, before)
        if before is None:
            default_mac = self.networks.mac(network, addresses[0].ip)
            # A tool that recreates a container requests the old container's MAC address. That is not a user's
            # choice, so ``chosen_mac`` returns None for addresses that tulle has generated.
            others = self.endpoints if request.mac else ()
            generated = [other.mac for other in others if mac_bytes(other.mac).startswith(SHARED_PREFIX)]
            mac = chosen_mac(request.mac, network, [default_mac, *generated])
            wanted = structs.replace(wanted, mac=mac or "")
        self.attachments.put(structs.replace(wanted, allow=request.allow))
        if not request.without_dns:
            self.register_names(wanted, network, request.hostname, addresses)
        return addresses

    async def _obtain(
        self, container_id: str, network: Network, specs: Iterable[AddressSpec], before: Attachment | None
    ) -> list[IPv4Interface]:
        """The requested addresses for a container. Waits without a timeout."""
        found = []
        for spec in specs:
            if not network.isolated:
                found.append(await self.addresses.obtain(container_id, spec))
            elif isinstance(spec, ManualAddress):
                found.append(await self.networks.addresses.claim(network, container_id, spec.interface.ip))
            elif before is not None:  # it is on this network already, and keeps its address
                found.append(before.addresses[0])
            else:
                found.append(await self.networks.addresses.allocate(network, container_id))
        return found

    async def replace_address(
        self, container_id: str, network: Network, former: IPv4Interface, free: IPv4Interface
    ) -> IPv4Interface:
        """Give a running container the address ``free`` in place of ``former``, and move its DNS names.

        Raises UserError.
        """
        async with self.veths.locks.of(container_id), self.rollback_on_error(container_id):
            record = self.attachments.get(container_id, network)
            if record is None or former not in record.addresses:
                raise UserError(f"{container_id} does not have {former} any more", 404, Kind.GONE)
            (new,) = await self._obtain(container_id, network, [ManualAddress(free)], record)
            for name, address in self.names.records_of(container_id):
                if address == former.ip:
                    self.names.put(container_id, name, [new.ip])
            addresses = tuple(new if address == former else address for address in record.addresses)
            chosen = tuple(address for address in record.chosen if address != former)  # those a user chose
            self.attachments.put(structs.replace(record, addresses=addresses, chosen=chosen))
            await self.attachments.saved()
            await self.reconcile(container_id, self.attachments.of(container_id))
        self.release_addresses(container_id, [former])
        return new

    async def rename(self, container_id: str, former: str, name: str) -> None:
        """Change the default DNS name of a container that its engine has renamed.

        Raises UserError and OSError.
        """
        async with self.veths.locks.of(container_id):
            for record in self.attachments.of(container_id):
                # The DNS suffix on an isolated network is ".NETWORK.DOMAIN"; on the shared network it is "".
                zone = self.networks.zone(self.networks.with_id(record.network))
                names = tuple(name if stored_name == former else stored_name for stored_name in record.names)
                suffix = f"{zone}." if zone else f".{self.names.domain}"
                # A stopped container keeps its complete DNS names as ``aliases``, each with its address.
                old_alias, new_alias = (former + suffix).lower(), name + suffix
                aliases = tuple(
                    (new_alias if alias.lower() == old_alias else alias, address)
                    for alias, address in record.aliases
                )
                container = replace(record.container, name=name)
                self.attachments.put(
                    structs.replace(record, names=names, aliases=aliases, container=container)
                )
                self.names.rename(container_id, former + zone, name + zone)
            for endpoint in self.endpoints.of(container_id):
                await self.veths.describe(replace(endpoint, container=replace(endpoint.container, name=name)))

    async def detach(self, request: DetachRequest) -> list[IPv4Interface]:
        """Remove addresses from a container, and return them. ``DetachRequest`` says which.

        With its last address, the container loses its interface and its names.
        """
        async with self.veths.locks.of(request.container.id):
            return await uncancelled(self._detach(request))

    async def _detach(self, request: DetachRequest) -> list[IPv4Interface]:
        container_id, network = request.container.id, self.network(request.network)
        record = self.attachments.get(container_id, network)
        current: Sequence[IPv4Interface] = record.addresses if record is not None else ()
        if record is None:  # it may still hold addresses that were allocated with `POST /ip`
            held = self.networks.addresses.by_network(self.addresses.held_by(container_id))
            current = next((addresses for held_network, addresses in held if held_network == network), ())
            if not current and not is_engine_id(container_id) and not network.isolated:
                await _check_exists(container_id)
        takes_all = network.isolated and not request.addresses
        leaving = [
            address for address in current if takes_all or self.addresses.matches(address, request.addresses)
        ]
        if leaving:
            await self.withdraw(container_id, network, leaving)
        else:
            await self.attachments.saved()  # this may repeat a request that failed on a disk error
        return leaving

    async def connect(
        self, container: Container, addresses: Sequence[IPv4Interface], wiring: Wiring
    ) -> Endpoint:
        """Create an interface that an engine will move into its container. No record is stored for it."""
        async with self.veths.locks.of(wiring.veth):
            default_mac = self.networks.mac(wiring.network, addresses[0].ip)
            mac = chosen_mac(wiring.mac or "", wiring.network, [default_mac]) or default_mac
            return await self.veths.connect(container, addresses, replace(wiring, mac=mac))

    async def disconnect(self, endpoint: Endpoint) -> None:
        """Disconnect a container from a network, and release its addresses unless Docker's driver does."""
        async with self.veths.locked(endpoint.veth) as current:
            if current is not None and current.engine.moves_interface:  # an endpoint of the Docker driver
                await uncancelled(self.veths.remove(current))
            elif current is not None:
                record = self.attachments.get(current.container.id, current.network)
                leaving = {*current.addresses, *(record.addresses if record is not None else ())}
                await uncancelled(self.withdraw(current.container.id, current.network, leaving))

    async def detach_all(self) -> None:
        """Disconnect all containers that Docker's network driver has not connected.

        Stopped containers lose their records too, so they are not connected at their next start.
        """
        for endpoint in self.endpoints:
            if not endpoint.engine.moves_interface:
                await self.disconnect(endpoint)
        for record in self.attachments:
            async with self.veths.locks.of(record.container.id):
                await self.end(record.container.id)

    def remove_files(self) -> None:
        """Remove the files that were written for connected containers."""
        for endpoint in self.endpoints:
            self.files.remove(endpoint.container.id)

    def network(self, name: str | None) -> Network:
        """The isolated network of this name, or the shared one. Raises UserError."""
        return SHARED if name is None else self.networks.get(name)


async def _check_exists(container_id: str) -> None:
    """Raise UserError if an unconnected container does not exist; its name may be mistyped."""
    try:
        await netns_lookup.find_container(container_id, container_id)
    except UserError as error:
        if not netns_lookup.means_gone(error):
            raise
        raise UserError(
            f"{container_id} is not attached and does not exist; `tulle ps` lists attached containers", 404
        ) from None
