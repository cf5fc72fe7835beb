"""Stores the networks that Docker created with the driver, in the state file.

Docker passes a network's settings only when it creates the network, so each record is on disk before it
applies in memory. This module also validates the options of new networks.
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from typing import Any, Protocol

import msgspec

from tulle.errors import StorageError, UserError
from tulle.events import Save
from tulle.host.firewall.default_gateway import Routed
from tulle.host.state.store import Change, Record
from tulle.networks import options as network_options
from tulle.networks.network import OWN_LABELS
from tulle.networks.options import CLOSED, IPV6
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import NetworkCreation
from tulle.runtimes.docker.plugin.protocol.pools import SPACE

KIND = "docker-network"
_REMOVED = "docker-network-removed"
"""The kind of records for networks that only other hosts use; see ``NetworkRecords.removed_here``."""

SWARM = "tulle.swarm"
"""An option that managers of a swarm add: the name of the network, which the swarm's nodes isolate."""

KEEP_ID = f"{OWN_LABELS}keep-id"
"""The option that says whether a network must keep its Docker ID (``id_keeping``)."""

_UNPUBLISHED, _UNKNOWN = "", "?"  # values of ``NetworkRecord.isolated``

_BRIDGE_OPTION = "com.docker.network.bridge."
_FIXED = {
    f"{_BRIDGE_OPTION}enable_icc": ("true", "use --opt tulle.closed=true, and the label tulle.allow"),
    f"{_BRIDGE_OPTION}enable_ip_masquerade": ("true", "outside, containers always have the host's address"),
    f"{_BRIDGE_OPTION}host_binding_ipv4": ("0.0.0.0", "publish ports with an address: -p 127.0.0.1:80:80"),
    f"{_BRIDGE_OPTION}gateway_mode_ipv4": ("nat", "outside, containers always have the host's address"),
    f"{_BRIDGE_OPTION}gateway_mode_ipv6": ("nat", "outside, containers always have the host's address"),
    f"{_BRIDGE_OPTION}inhibit_ipv4": ("false", "use --internal for a network without a gateway"),
    "com.docker.network.container_iface_prefix": ("", "use interface_name, or `tulle set --interface`"),
    "com.docker.network.enable_ipv4": ("true", "containers always have IPv4 addresses"),
}
"""Options of Docker's own networks that tulle accepts only with Docker's default value. Each has that value,
and the advice for a user who has given another."""

IGNORED = (f"{_BRIDGE_OPTION}name", f"{_BRIDGE_OPTION}default_bridge")
"""Options that only concern the host's bridge device, and mean nothing to containers."""


class Scope(Enum):
    """What a Docker network is in the cluster."""

    SHARED = auto()
    """A subnet of the shared network, which is not isolated from its other subnets."""
    UNPUBLISHED = auto()
    """An isolated network that was just created, and that other hosts do not have yet."""
    ISOLATED = auto()
    UNKNOWN = auto()
    """Its record was lost: see ``network_recovery``. This scope is never stored."""


class NetworkRecord(msgspec.Struct, frozen=True, dict=True):
    """What the driver remembers about one Docker network. ``ident`` is Docker's network ID."""

    ident: str
    subnet_text: str
    gateway: str | None = None
    """Only if a user has chosen one."""
    internal: bool = False
    multicast: bool = True
    mtu: int | None = None
    own_ipam: bool = msgspec.field(name="dealt_here", default=True)
    """tulle's IPAM driver allocates its addresses, not Docker's."""
    reserved: tuple[str, ...] = ()
    """Addresses that are not allocated automatically (``--aux-address``)."""
    isolated: str | None = None
    """The stored form of ``scope`` and ``network_id``, which are easier to read.

    It is None for SHARED, "" for UNPUBLISHED, "?" for UNKNOWN, and the cluster-wide ID for ISOLATED.
    """
    swarm: str = ""
    """Its name, if a swarm has created it to be isolated."""
    eth_names: bool = False
    """Its interfaces are named ``ethN``, as on a bridge. For the exceptions, see ``NetworkLinks``."""
    ipv6: bool = True
    """Whether its containers get IPv6 addresses. It applies only to a swarm's network and to SHARED."""

    @cached_property
    def scope(self) -> Scope:
        if self.isolated is None:
            return Scope.SHARED
        if self.isolated == _UNKNOWN:
            return Scope.UNKNOWN
        return Scope.ISOLATED if self.isolated else Scope.UNPUBLISHED

    @cached_property
    def network_id(self) -> str:
        """The cluster-wide ID; empty unless the scope is ISOLATED."""
        return self.isolated if self.isolated and self.scope is Scope.ISOLATED else ""

    def as_unknown(self) -> NetworkRecord:
        return msgspec.structs.replace(self, isolated=_UNKNOWN)

    @cached_property
    def subnet(self) -> IPv4Network:
        return IPv4Network(self.subnet_text)

    @property
    def routed(self) -> bool:
        """Whether the host is its default gateway."""
        return not self.internal and self.gateway is None


class RecordStore(Protocol):
    def save_soon(self, changes: Iterable[Change]) -> None:
        """Queue all changes, or none and raise StorageError."""

    async def saved(self) -> None:
        """Wait until the queued changes are on disk. Raises StorageError."""


class NetworkRecords:
    """The records of the engine's tulle networks, by Docker ID."""

    def __init__(self, store: RecordStore, records: Iterable[Record], default: IPv4Network | None) -> None:
        """``default``: the default subnet of the shared network. ``records``: all stored records."""
        self._store = store
        self._default = default
        records = list(records)
        self._known = {
            key: msgspec.json.decode(value, type=NetworkRecord)
            for kind, key, value in records
            if kind == KIND
        }
        self.removed_here = {record.key for record in records if record.kind == _REMOVED}
        """The cluster-wide IDs of networks that a user removed here while other hosts used them."""
        self.joined: set[str] = set()
        """The Docker IDs of the networks that have had an endpoint since the daemon started."""
        self.just_removed: set[str] = set()
        """The Docker IDs removed since the engine was asked for its list, which may still have them."""

    def get(self, ident: str) -> NetworkRecord:
        """The network with this id. Raises UserError."""
        network = self._known.get(ident)
        if network is None:
            raise unknown_network(ident)
        return network

    def find(self, ident: str) -> NetworkRecord | None:
        return self._known.get(ident)

    def all(self) -> list[NetworkRecord]:
        """All networks, oldest first."""
        return list(self._known.values())

    def idents(self) -> set[str]:
        return set(self._known)

    def unknown(self) -> set[str]:
        return {ident for ident, network in self._known.items() if network.scope is Scope.UNKNOWN}

    def reserved(self) -> set[IPv4Address]:
        """Addresses that are not allocated automatically."""
        return {
            IPv4Address(text)
            for network in self._known.values()
            for text in (*network.reserved, network.gateway)
            if text is not None
        }

    def routed(self, in_use: Collection[str]) -> Routed:
        """The subnets with and without the host as their default gateway.

        Isolated networks may overlap others, and a subnet that is listed as unrouted also cuts off a routed
        network where they overlap. So an unrouted isolated network with such an overlap is listed only while
        it has containers here. ``RoutedNetworks`` then narrows its subnet to those containers' addresses.

        ``in_use``: the Docker IDs of the networks with containers here.
        """
        routed = [network.subnet for network in self._known.values() if network.routed]

        def is_left_out(network: NetworkRecord) -> bool:
            is_unused = network.scope is Scope.ISOLATED and network.ident not in in_use
            return is_unused and self.overlaps_routed(network)

        unrouted = (network for network in self._known.values() if not network.routed)
        return Routed.of(routed, [network.subnet for network in unrouted if not is_left_out(network)])

    def overlaps_routed(self, network: NetworkRecord) -> bool:
        """Whether the host is the default gateway for a part of this network's subnet."""
        return any(other.routed and other.subnet.overlaps(network.subnet) for other in self._known.values())

    def add(self, network: NetworkRecord) -> None:
        """Store a network soon. Raises UserError if it overlaps another one, StorageError."""
        for other in self._known.values():
            if other.ident != network.ident:
                self._check_apart(network, other)
        if network.scope is not Scope.UNKNOWN:
            self._store.save_soon([Save(KIND, network.ident, msgspec.json.encode(network))])
        self._known[network.ident] = network

    async def add_durably(self, network: NetworkRecord) -> None:
        """``add`` a new network, and wait for the disk. If that fails, its record is removed again."""
        self.add(network)
        try:
            await self.saved()
        except StorageError:
            self.remove(network.ident)
            raise

    async def saved(self) -> None:
        """Wait until all changes are on disk. Raises StorageError."""
        await self._store.saved()

    def remove(self, ident: str) -> None:
        """Delete a network's record, if it has one."""
        if ident in self._known:
            # Docker has removed it in any case. The next daemon drops a record that the engine does not list.
            with suppress(StorageError):
                self._store.save_soon([Save(KIND, ident, None)])
            del self._known[ident]
            self.joined.discard(ident)
            self.just_removed.add(ident)

    def set_removed_here(self, isolated: str, removed: bool = True) -> None:
        """Add the cluster-wide ID ``isolated`` to ``removed_here``, or take it out. Raises StorageError."""
        if (isolated in self.removed_here) != removed:
            self._store.save_soon([Save(_REMOVED, isolated, b"" if removed else None)])
            if removed:
                self.removed_here.add(isolated)
            else:
                self.removed_here.remove(isolated)

    def _check_apart(self, network: NetworkRecord, other: NetworkRecord) -> None:
        """Refuse overlapping subnets, except for the default subnet and for isolated networks."""
        if network.scope is not Scope.SHARED or other.scope is not Scope.SHARED:
            return
        if not network.subnet.overlaps(other.subnet) or self._default in (network.subnet, other.subnet):
            return
        raise UserError(
            f"{network.subnet} overlaps {other.subnet}, which network {other.ident[:12]} has on this host;"
            " choose another --subnet",
            409,
        )


def unknown_network(ident: str) -> UserError:
    """The error for a network without a usable record. It is temporary, so containers with a restart policy
    are started later."""
    return UserError(
        f"tulle does not know the network {ident[:12]} yet, because its record was lost; try again in a"
        " minute, or remove the network and create it again",
        503,
    )


def make_network(
    request: NetworkCreation, largest_mtu: int, multicast: bool = True, ipv6: bool = True
) -> NetworkRecord:
    """The record for Docker's request to create a network. Raises UserError.

    ``multicast`` applies unless the request has that option. With ``ipv6`` the record always has IPv6, and
    without it only if the request has an IPv6 subnet or turns IPv6 on by an option.
    """
    if not request.ipv4:
        raise UserError("a tulle network needs an IPv4 subnet; leave out --ipv4=false (enable_ipv4: false)")
    if len(request.ipv4) > 1:
        raise UserError("a tulle network has one subnet; give one --subnet, or none for the default one")
    data = request.ipv4[0]
    options: Mapping[str, Any] = request.options or {}
    given = _driver_options(options.get(plugin_messages.GENERIC) or {})
    subnet = plugin_messages.subnet(data.pool or "")
    gateway = plugin_messages.interface(data.gateway).ip if data.gateway else None
    own_ipam = data.address_space == SPACE  # only the pools of tulle's IPAM driver are in that space
    means_no_gateway = gateway == subnet.network_address  # tulle's IPAM driver reports that for "none"
    is_dockers_default = not own_ipam and gateway == subnet.network_address + 1  # it stands for the host
    if means_no_gateway or is_dockers_default:
        gateway = None
    return NetworkRecord(
        request.network_id,
        str(subnet),
        gateway=str(gateway) if gateway else None,
        internal=options.get(plugin_messages.INTERNAL) is True,
        multicast=network_options.multicast(given, multicast),
        mtu=network_options.mtu(given, largest_mtu),
        own_ipam=own_ipam,
        reserved=tuple(
            str(plugin_messages.interface(str(aux_address)).ip)
            for aux_address in (data.aux_addresses or {}).values()
        ),
        isolated=None if own_ipam else _UNPUBLISHED,  # None: the scope is SHARED
        swarm=given.get(SWARM, ""),
        eth_names=True,
        ipv6=ipv6 or bool(request.ipv6) or network_options.ipv6(given, default=False),
    )


def check_options(request: NetworkCreation, network: NetworkRecord) -> None:
    """Raise UserError for an option that would have no effect on this network.

    Only for new networks of users: existing ones may have such options.
    """
    given = _driver_options((request.options or {}).get(plugin_messages.GENERIC) or {})
    ipv6_option = IPV6[0]  # tulle's own name for it
    restrictions = {CLOSED: network_options.closed(given), ipv6_option: not network_options.ipv6(given)}
    for name, restricts in restrictions.items():
        if name in given and restricts and (network.scope is Scope.SHARED or network.swarm):
            raise UserError(
                f"{name} is only for isolated networks outside of swarms; leave out --ipam-driver"
            )
    if request.ipv6 and not network_options.ipv6(given):
        raise UserError(f"--ipv6 (enable_ipv6: true) contradicts {ipv6_option}=false; leave one of them out")
    network_options.switch(given, (KEEP_ID,), default=False)  # only validates it
    for name, value in given.items():
        if name in (*network_options.ALL, *IGNORED, SWARM, KEEP_ID):
            continue
        default, advice = _FIXED.get(name, ("", "leave it out"))  # any other option must be empty
        is_default = value.lower() == default or (default, value) == ("true", "1")
        if not is_default:
            raise UserError(f"a tulle network cannot have the option {name[:80]}={value[:60]}: {advice}")


def _driver_options(generic: object) -> dict[str, str]:
    """The ``--opt`` values. Raises UserError for an unknown option."""
    given = generic if isinstance(generic, dict) else {}
    for name in given:
        if name not in (*network_options.ALL, SWARM) and not str(name).startswith("com.docker."):
            advice = network_options.suggestion(str(name))
            raise UserError(f"tulle has no network option {str(name)[:60]!r}; {advice}")
    return {str(name): str(value) for name, value in given.items()}
