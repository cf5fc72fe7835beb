"""The eBPF maps that choose the host through which containers reach an external address or a VPN client
(``bpf/gateway.h``).

- ``gateways``: the chosen egress gateway for each external prefix.
- ``standby``: all working gateways of each prefix.
- ``clients``: the host to which each VPN client is connected.
- ``served``: the isolated networks for which this host is a gateway.

Hosts appear as short ids, and networks as their numbers. The maps are needed because a packet's MAC address
does not tell the host: on each network, the IP stacks of all other hosts share one MAC address, which is
``GATEWAY_MAC`` with the network's number.
"""

from collections.abc import Callable, Container, Mapping
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from typing import Any, ClassVar, NamedTuple

import msgspec

from tulle.datapath.tables import SHORT_IDS, ShortId
from tulle.host.bpf.map import Codec, Layout, Map, number
from tulle.host.netlink import interfaces
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import NUD_NOARP

GATEWAY_MAC = "76:6e:00:00:00:00"
"""Packets for the gateway have this MAC address on the bridge."""
NOBODY = ShortId(SHORT_IDS)
"""A short id that no host has. The kernel drops the packets of an entry with this value."""
_MAPPED = bytes(10) + b"\xff\xff"  # the prefix of IPv4 addresses that are mapped to IPv6
_MAPPED_BITS = 8 * len(_MAPPED)
_NETWORK_BITS = 32  # of the network's number and its padding, which a key's prefix length includes


def is_gateway(mac: bytes) -> bool:
    """Whether this is ``GATEWAY_MAC`` with any network's number, which stands for another host's IP stack."""
    return mac[:2] == b"\x76\x6e" and not any(mac[4:])  # bytes 2 and 3 are the network's number


class Destination(NamedTuple):
    """An external prefix, as seen by the containers of one network."""

    network: int  # its number; 0 is the shared network
    prefix: IPv4Network | IPv6Network


def _pack(to: Destination) -> bytes:
    """A key of a longest-prefix (LPM) trie. Its bytes are:

    0-3 prefix length, 4-5 network number, 6-7 padding, 8-23 address as IPv6
    """
    length, address = to.prefix.prefixlen, to.prefix.network_address.packed
    if to.prefix.version == 4:
        length, address = length + _MAPPED_BITS, _MAPPED + address
    return (_NETWORK_BITS + length).to_bytes(4, "little") + to.network.to_bytes(2, "big") + bytes(2) + address


def _unpack(raw: bytes) -> Destination:
    length, network = int.from_bytes(raw[:4], "little") - _NETWORK_BITS, int.from_bytes(raw[4:6], "big")
    address = raw[8:]
    if address.startswith(_MAPPED):
        return Destination(network, IPv4Network((address[len(_MAPPED) :], length - _MAPPED_BITS)))
    return Destination(network, IPv6Network((address, length)))


class Standby(NamedTuple):
    """A working gateway for a destination. TCP connections through it stay there if another is chosen."""

    to: Destination
    host: ShortId


def _pack_standby(standby: Standby) -> bytes:
    raw = _pack(standby.to)  # the host replaces the padding after the network's number
    return raw[:6] + standby.host.to_bytes(2, "little") + raw[8:]


def _unpack_standby(raw: bytes) -> Standby:
    return Standby(_unpack(raw), ShortId(int.from_bytes(raw[6:8], "little")))


class ClientAddress(NamedTuple):
    """The address of a VPN client on the network with this number."""

    network: int
    address: IPv4Address


_DESTINATION = Codec(24, _pack, _unpack)
_CLIENT = Codec(
    8,
    lambda client_address: (
        client_address.network.to_bytes(2, "big") + bytes(2) + client_address.address.packed
    ),
    lambda raw: ClientAddress(int.from_bytes(raw[:2], "big"), IPv4Address(raw[4:])),
)
_NETWORK = Codec(
    4, lambda number: number.to_bytes(2, "big") + bytes(2), lambda raw: int.from_bytes(raw[:2], "big")
)
# Each map's name, key and value. ``number("I", T)`` is a 32-bit number that is read as a ``T``.
GATEWAYS = Layout("gateways", _DESTINATION, number("I", ShortId))
STANDBY = Layout("standby", Codec(24, _pack_standby, _unpack_standby), number("I", bool))
CLIENTS = Layout("clients", _CLIENT, number("I", ShortId))
SERVED = Layout("served", _DESTINATION, _NETWORK)
"""The subnets of the isolated networks whose gateway this host is. When this host's IP stack sends an ARP
request for a container there, eBPF replies on the container's behalf. The network's number is the value, and
the keys have 0 in its place.
"""


class Entries[K, V]:
    """One of these maps, with a copy of its entries in ``written``.

    At first, ``written`` has the entries that a previous daemon left.
    """

    def __init__(self, in_kernel: Map[K, V]) -> None:
        self._map = in_kernel
        found = {key: in_kernel.get(key) for key in in_kernel.keys()}  # noqa: SIM118
        self.written = {key: value for key, value in found.items() if value is not None}

    def look_up(self, key: K) -> V | None:
        """Look a key up as the eBPF programs do: in a map of prefixes, the longest matching prefix wins."""
        return self._map.get(key)

    def apply(self, wanted: Mapping[K, V], again: Container[K] = ()) -> None:
        """Make the map equal to ``wanted``, by writing only the changes. Raises OSError.

        The keys in ``again`` are written even if they are unchanged in ``written``, because the eBPF programs
        may have changed their values.
        """
        for key, value in wanted.items():
            if self.written.get(key) != value or key in again:
                self._map.set(key, value)
                self.written[key] = value
        for key in self.written.keys() - wanted.keys():
            self._map.delete(key)
            del self.written[key]


class EgressMaps:
    """All four maps. The object that provides ``open_map`` also closes them."""

    def __init__(self, open_map: Callable[[Layout[Any, Any]], Map[Any, Any]]) -> None:
        self.gateways: Entries[Destination, ShortId] = Entries(open_map(GATEWAYS))
        self.standby: Entries[Standby, bool] = Entries(open_map(STANDBY))
        self.clients: Entries[ClientAddress, ShortId] = Entries(open_map(CLIENTS))
        self.served: Entries[Destination, int] = Entries(open_map(SERVED))


class GatewayEntry(msgspec.Struct, frozen=True):
    """The bridge's static forwarding entry that sends frames for ``GATEWAY_MAC`` only to the VXLAN device.

    Without the entry, the bridge floods these frames, and every host-side veth has to drop its copy. The
    reconciler (``host/reconcile``) restores the entry with the methods of this class.
    """

    vxlan: str  # the name of the VXLAN device
    kind: ClassVar[str] = "route"  # its label in the metric for repairs

    def __str__(self) -> str:
        return "the entry for the gateway in the forwarding table of the bridge"

    def difference(self, rtnl: Rtnl) -> str:
        """What is wrong with the entry; "" if nothing is, or if the device is missing or on no bridge."""
        link = rtnl.get(netlink.get_link(self.vxlan)) if interfaces.index_of(self.vxlan) else None
        bridge = link.master if link is not None else None
        if not bridge:
            return ""
        found = rtnl.get(netlink.find_bridge_entry(bridge, GATEWAY_MAC))
        is_static = found is not None and found.state & NUD_NOARP  # not just learned from a frame
        return "" if is_static else "was removed"

    def restore(self, rtnl: Rtnl) -> None:
        rtnl.send([netlink.static_bridge_entry(interfaces.index_of(self.vxlan) or 0, GATEWAY_MAC)])
