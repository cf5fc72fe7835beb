"""The stored records of connected containers: what each should have on each of its networks.

``reconcile`` makes the kernel, the allocator and the DNS names follow these records. It does that in the same
way after a request and after a restart of the daemon.

A record belongs to ``container.id``: Docker's id, or else a reference to the container's network namespace.
The inventory knows a Podman container by Podman's id instead, which is the record's ``runtime_id``.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from ipaddress import IPv4Address, IPv4Interface

import msgspec

from tulle.core.containers.inventory import runtime_id
from tulle.core.requests import AttachRequest, Published
from tulle.events import Save
from tulle.host.containers.veth import Wiring
from tulle.host.state.store import Record
from tulle.networks.address_arguments import ManualAddress
from tulle.networks.endpoints import ENGINES, NAMESPACE, Container, Endpoint, Engine
from tulle.networks.network import Network

_KIND = "attachment"


class Attachment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The desired state of a container on one network.

    - ``container`` has no ``reference`` while it does not run.
    - ``network``: the id of an isolated network; empty for the shared network.
    - ``chosen``: the ``addresses`` that a user chose; the others can be replaced.
    - ``interface``, ``mac``: as a user or an engine chose them.
    - ``engine``: the name of an ``Engine``, which ``kind`` returns.
    - ``plugin_attachment``: the container's id in CNI or Podman (see ``Endpoint``).
    - ``hostname``: the DNS name that a user chose. Without it, the container gets the default ``names``.
    - ``aliases``: all DNS names that it had when it exited, with their addresses.
    - ``allow``: the allow rules of a request, until the request has succeeded and the policy has stored them.

    For the other fields, see ``AttachRequest``.
    """

    container: Container
    network: str = ""
    addresses: tuple[IPv4Interface, ...] = ()
    chosen: tuple[IPv4Interface, ...] = ()
    interface: str | None = None
    mac: str = ""
    engine: str = NAMESPACE.name
    plugin_attachment: str = msgspec.field(default="", name="engine_network")
    hostname: str | None = None
    names: tuple[str, ...] = ()
    aliases: tuple[tuple[str, IPv4Address], ...] = ()
    without_dns: bool = False
    multicast_route: bool = True
    has_egress: bool = msgspec.field(default=False, name="leads_out")
    published: tuple[Published, ...] = ()
    rewrite_hosts: bool = False
    extra_hosts: tuple[tuple[str, IPv4Address], ...] = ()
    allow: str | None = None
    project: str = ""

    @classmethod
    def of(cls, endpoint: Endpoint) -> Attachment:
        """Rebuild the record of a connected container from its endpoint, after the stored record was lost."""
        is_connected_by_plugin = endpoint.engine.routed
        return cls(
            container=endpoint.container,
            network=network_key(endpoint.network),
            addresses=endpoint.addresses,
            interface=endpoint.interface if is_connected_by_plugin else None,
            engine=endpoint.engine.name,
            plugin_attachment=endpoint.plugin_attachment,
        )

    @classmethod
    def requested(
        cls,
        request: AttachRequest,
        container: Container,
        network: Network,
        addresses: Iterable[IPv4Interface],
        before: Attachment | None,
    ) -> Attachment:
        """The record ``before`` (None: there was none), changed by a request that has got these addresses.

        The caller applies the request's ``mac`` and ``allow``.
        """
        known = before or cls(container=container)
        # The container's own name is its default DNS name, unless the request has ``names``.
        own_name = (request.container.hostname,) if request.container.hostname is not None else ()
        manual = {address.interface for address in request.addresses if isinstance(address, ManualAddress)}
        combined = tuple(dict.fromkeys([*known.addresses, *addresses]))
        chosen = tuple(address for address in combined if address in manual or address in known.chosen)
        hostname = request.hostname or known.hostname
        is_connected_by_plugin = known.kind.routed
        if is_connected_by_plugin:  # a user can add addresses and a name, but the plugin's settings stay
            return msgspec.structs.replace(known, addresses=combined, chosen=chosen, hostname=hostname)
        return cls(
            container=container,
            network=network_key(network),
            addresses=combined,
            chosen=chosen,
            interface=request.interface or known.interface,
            mac=known.mac,
            engine=request.engine.name,
            plugin_attachment=request.attachment,
            hostname=hostname,
            names=own_name if request.names is None else request.names,
            aliases=known.aliases,
            without_dns=request.without_dns,
            multicast_route=not request.no_multicast_route,
            has_egress=request.has_egress,
            published=request.published,
            rewrite_hosts=request.rewrite_hosts,
            extra_hosts=request.extra_hosts or known.extra_hosts,
            project=request.project,
        )

    @property
    def kind(self) -> Engine:
        """The ``Engine`` that ``engine`` names. ``kind.routed`` is true only for CNI and Podman."""
        return ENGINES.get(self.engine, NAMESPACE)

    @property
    def runtime_id(self) -> str:
        """The id of the container in the inventory."""
        return runtime_id(self.container.id, self.plugin_attachment)

    @property
    def key(self) -> str:
        return _key(self.container.id, self.network)

    def as_save(self) -> Save:
        return Save(_KIND, self.key, msgspec.json.encode(self, enc_hook=str))

    def wiring(self, network: Network, mac: str) -> Wiring:
        return Wiring(
            network=network,
            interface=self.interface,
            mac=mac,
            multicast_route=self.multicast_route,
            redirect_dns=not self.without_dns,
            has_egress=self.has_egress,
            engine=self.kind,
            engine_key=self.plugin_attachment,
        )


async def _no_disk() -> None:
    """Without a disk, there is nothing to wait for."""


class Attachments:
    """The store of all ``Attachment`` records, by container and network.

    ``keep`` saves a record soon. ``saved`` waits until all are on disk, or raises StorageError.
    """

    def __init__(
        self,
        records: Iterable[Record] = (),
        keep: Callable[[Save], None] = lambda record: None,
        saved: Callable[[], Awaitable[None]] = _no_disk,
    ) -> None:
        self._keep = keep
        self.saved = saved
        self._known: dict[str, dict[str, Attachment]] = {}
        """By container ID, and then by ``network_key``."""
        for kind, key, value in records:
            if kind != _KIND:
                continue
            try:
                found = msgspec.json.decode(value, type=Attachment, dec_hook=lambda to, text: to(text))
                self._known.setdefault(found.container.id, {})[found.network] = found
            except msgspec.MsgspecError, ValueError:
                keep(Save(kind, key, None))  # drop it; ``takeover`` rebuilds it from the container's veth

    def __iter__(self) -> Iterator[Attachment]:
        return iter([record for records in self._known.values() for record in records.values()])

    def of(self, container_id: str) -> list[Attachment]:
        """The records of a container, oldest first."""
        return list(self._known.get(container_id, {}).values())

    def get(self, container_id: str, network: Network) -> Attachment | None:
        """What a container should have on a network; None: nothing."""
        return self._known.get(container_id, {}).get(network_key(network))

    def put(self, record: Attachment) -> None:
        """Add or replace a record; without addresses, it is removed."""
        if not record.addresses:
            self.drop(record.container.id, record.network)
            return
        by_network = self._known.setdefault(record.container.id, {})
        if by_network.get(record.network) != record:
            by_network[record.network] = record
            self._keep(record.as_save())

    def restore(self, container_id: str, records: Iterable[Attachment]) -> None:
        """Make these the only records of a container."""
        unwanted = {record.network for record in self.of(container_id)}
        for record in records:
            self.put(record)
            unwanted.discard(record.network)
        for network in unwanted:
            self.drop(container_id, network)

    def drop(self, container_id: str, network: str) -> None:
        """Remove a record: the container should have nothing there."""
        by_network = self._known.get(container_id, {})
        if by_network.pop(network, None) is not None:
            self._keep(Save(_KIND, _key(container_id, network), None))
        if not by_network:
            self._known.pop(container_id, None)


def network_key(network: Network) -> str:
    """The id of an isolated network; empty for the shared network."""
    return network.id if network.isolated else ""


def _key(container_id: str, network: str) -> str:
    return f"{network} {container_id}"
