"""The eBPF maps that choose the host through which containers reach an external address or a VPN client
(``bpf/gateway.h``).

``gateways`` has the egress gateway for each external prefix, ``standby`` all its working gateways, and
``clients`` the host of each VPN client. Hosts appear as short ids, and networks as their numbers.

On each network, one MAC address stands for the IP layer of every other host: ``GATEWAY_MAC`` with the
network's number. So the eBPF programs choose the host by these maps, not by the MAC address.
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
"""No host has this id, so the kernel drops the packets."""
_MAPPED = bytes(10) + b"\xff\xff"  # the prefix of IPv4 addresses that are mapped to IPv6


def is_gateway(mac: bytes) -> bool:
    """Whether packets from or to the IP layer of another host have this MAC address, on any network."""
    return mac[:2] == b"\x76\x6e" and not any(mac[4:])


class Destination(NamedTuple):
    """External addresses, for the containers of the isolated network with this number; 0: the shared
    network.
    """

    network: int
    prefix: IPv4Network | IPv6Network


def _pack(to: Destination) -> bytes:
    """An LPM trie key: the prefix length, the network's number padded to 32 bits, and the address as IPv6."""
    length, address = to.prefix.prefixlen, to.prefix.network_address.packed
    if to.prefix.version == 4:
        length, address = length + 96, _MAPPED + address
    return (32 + length).to_bytes(4, "little") + to.network.to_bytes(2, "big") + bytes(2) + address


def _unpack(raw: bytes) -> Destination:
    length, network = int.from_bytes(raw[:4], "little") - 32, int.from_bytes(raw[4:6], "big")
    address = raw[8:]
    if address.startswith(_MAPPED):
        return Destination(network, IPv4Network((address[12:], length - 96)))
    return Destination(network, IPv6Network((address, length)))


class Standby(NamedTuple):
    """A gateway that works. It keeps its open TCP connections when another host becomes the first choice."""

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
GATEWAYS = Layout("gateways", _DESTINATION, number("I", ShortId))
STANDBY = Layout("standby", Codec(24, _pack_standby, _unpack_standby), number("I", bool))
CLIENTS = Layout("clients", _CLIENT, number("I", ShortId))
SERVED = Layout("served", _DESTINATION, _NETWORK)
"""The prefixes for which eBPF answers this gateway's ARP requests, each with its network's number."""


class Entries[K, V]:
    """One of these maps, open. ``written`` is at first the content that a previous daemon left."""

    def __init__(self, in_kernel: Map[K, V]) -> None:
        self._map = in_kernel
        found = {key: in_kernel.get(key) for key in in_kernel.keys()}  # noqa: SIM118
        self.written = {key: value for key, value in found.items() if value is not None}

    def look_up(self, key: K) -> V | None:
        """What the programs find: in a map of prefixes, the value of the longest one with this address."""
        return self._map.get(key)

    def apply(self, wanted: Mapping[K, V], again: Container[K] = ()) -> None:
        """Make the map equal to ``wanted``. Only changes are written, and the keys in ``again``, whose values
        the programs may have changed. Raises OSError."""
        for key, value in wanted.items():
            if self.written.get(key) != value or key in again:
                self._map.set(key, value)
                self.written[key] = value
        for key in self.written.keys() - wanted.keys():
            self._map.delete(key)
            del self.written[key]


class EgressMaps:
    """All of these maps. The owner of ``open_map`` closes them."""

    def __init__(self, open_map: Callable[[Layout[Any, Any]], Map[Any, Any]]) -> None:
        self.gateways: Entries[Destination, ShortId] = Entries(open_map(GATEWAYS))
        self.standby: Entries[Standby, bool] = Entries(open_map(STANDBY))
        self.clients: Entries[ClientAddress, ShortId] = Entries(open_map(CLIENTS))
        self.served: Entries[Destination, int] = Entries(open_map(SERVED))


class GatewayEntry(msgspec.Struct, frozen=True):
    """The entry with which a bridge passes packets for the gateway only to the programs of the VXLAN device.

    Without it, the bridge floods them, and every host-side veth has to drop its copy.
    """

    vxlan: str
    kind: ClassVar[str] = "route"

    def __str__(self) -> str:
        return "the entry for the gateway in the forwarding table of the bridge"

    def difference(self, rtnl: Rtnl) -> str:
        port = interfaces.index_of(self.vxlan)
        link = rtnl.get(netlink.get_link(self.vxlan)) if port else None
        bridge = link.master if link is not None else None
        if not bridge:
            return ""
        found = rtnl.get(netlink.find_bridge_entry(bridge, GATEWAY_MAC))
        return "was removed" if found is None or not found.state & NUD_NOARP else ""

    def restore(self, rtnl: Rtnl) -> None:
        rtnl.send([netlink.static_bridge_entry(interfaces.index_of(self.vxlan) or 0, GATEWAY_MAC)])
