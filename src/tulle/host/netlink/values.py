"""The kernel's links, addresses, routes, neighbours and routing rules, as values decoded from rtnetlink.

Addresses are text, because most are only compared. An attribute that the kernel omits is "" or 0.
"""

import socket
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface, IPv6Network
from typing import Any, Self, cast

import msgspec

from tulle.host.netlink.encoding import Decoded, Response
from tulle.host.netlink.keywords import RULE_ATTRIBUTES, BridgeOption, PortOption, RuleKeywords, VxlanOption

IFF_UP, IFF_NOARP, _IFF_LOWER_UP = 0x1, 0x80, 0x10000
NUD_NOARP, NUD_PERMANENT = 0x40, 0x80
_NOTHING = Decoded(b"")


class Link(msgspec.Struct, frozen=True):
    """A network interface."""

    index: int
    name: str
    alias: str = ""
    master: int = 0  # the index of its bridge
    peer: int = 0  # the index of the other end of a veth pair, or of a VLAN's parent
    # The kernel's id of the namespace with ``peer``. None: this namespace. -1: it is being removed.
    peer_namespace: int | None = None
    kind: str = ""  # such as "veth"; "" for a network card
    flags: int = IFF_UP | _IFF_LOWER_UP
    mac: str = ""
    mtu: int = 0
    qdisc: str = ""
    group: int = 0
    altname: str = ""
    hardware_type: int = 0  # ARPHRD_*
    up_count: int = 0  # how often its carrier has come up
    encoded_options: bytes = b""  # the options of its ``kind``, which are only decoded on demand
    encoded_port_options: bytes = b""  # the same for its options as a bridge port

    @classmethod
    def decode(cls, found: Response) -> Self:
        value = found.get_attr
        info = value("IFLA_LINKINFO") or _NOTHING
        return cls(
            index=found["index"],
            name=value("IFLA_IFNAME") or "",
            alias=value("IFLA_IFALIAS") or "",
            master=value("IFLA_MASTER") or 0,
            peer=value("IFLA_LINK") or 0,
            peer_namespace=value("IFLA_LINK_NETNSID"),
            kind=info.get_attr("IFLA_INFO_KIND") or "",
            flags=found["flags"],
            mac=value("IFLA_ADDRESS") or "",
            mtu=value("IFLA_MTU") or 0,
            qdisc=value("IFLA_QDISC") or "",
            group=value("IFLA_GROUP") or 0,
            altname=(value("IFLA_PROP_LIST") or _NOTHING).get_attr("IFLA_ALT_IFNAME") or "",
            hardware_type=found["type"],
            up_count=value("IFLA_CARRIER_UP_COUNT") or 0,
            encoded_options=info.content("IFLA_INFO_DATA"),
            encoded_port_options=info.content("IFLA_INFO_SLAVE_DATA") or found.content("IFLA_PROTINFO"),
        )

    @property
    def is_up(self) -> bool:
        return bool(self.flags & IFF_UP)

    @property
    def has_carrier(self) -> bool:
        return bool(self.flags & _IFF_LOWER_UP)

    def option(self, name: BridgeOption | VxlanOption) -> Any:
        """An option of its ``kind``; None if this kernel lacks it."""
        return Decoded(self.encoded_options).get_attr(name)

    def other_options(self, wanted: Mapping[BridgeOption, int]) -> dict[BridgeOption, int]:
        """Of the ``wanted`` bridge options, those whose current value differs. Each has its wanted value."""
        return _different(wanted, self.encoded_options)

    def other_port_options(self, wanted: Mapping[PortOption, int]) -> dict[PortOption, int]:
        """Like ``other_options``, for this link's options as a port of its bridge."""
        other = _different(wanted, self.encoded_port_options)
        if not self.has_carrier:  # the bridge disables a port without a carrier until the carrier returns
            other.pop(PortOption.STATE, None)
        return other


def _different[Option: str](wanted: Mapping[Option, int], encoded: bytes) -> dict[Option, int]:
    """The ``wanted`` options that have another value in ``encoded``. Absent options are ignored."""
    found = Decoded(encoded) if wanted else _NOTHING
    return {name: value for name, value in wanted.items() if found.get_attr(name) not in (None, value)}


class Address(msgspec.Struct, frozen=True):
    """An IP address of a link."""

    link: int
    ip: str
    peer: str  # the other end of a point-to-point link; otherwise ``ip``
    prefix_length: int
    family: int
    scope: int
    flags: int
    label: str

    @classmethod
    def decode(cls, found: Response) -> Self:
        peer = found.get_attr("IFA_ADDRESS") or ""
        ip, label = found.get_attr("IFA_LOCAL") or peer, found.get_attr("IFA_LABEL") or ""
        return cls(
            found["index"],
            ip,
            peer,
            found["prefixlen"],
            found["family"],
            found["scope"],
            found["flags"],
            label,
        )

    @property
    def interface(self) -> IPv4Interface | IPv6Interface:
        return self.ipv4 if self.family == socket.AF_INET else IPv6Interface((self.ip, self.prefix_length))

    @property
    def ipv4(self) -> IPv4Interface:
        return IPv4Interface((self.ip, self.prefix_length))


class Route(msgspec.Struct, frozen=True):
    """An entry of a routing table. ``link`` is the index of its outgoing interface."""

    destination: str = ""
    prefix_length: int = 0
    link: int = 0
    gateway: str = ""
    source: str = ""  # the preferred source address
    metric: int = 0
    next_hops: tuple[int, ...] = ()  # the links of a multipath route, which has no ``link``
    table: int = 0
    family: int = socket.AF_INET
    protocol: int = 0
    scope: int = 0
    type: int = 0

    @classmethod
    def decode(cls, found: Response) -> Self:
        value = found.get_attr
        return cls(
            destination=value("RTA_DST") or "",
            prefix_length=found["dst_len"],
            link=value("RTA_OIF") or 0,
            gateway=value("RTA_GATEWAY") or "",
            source=value("RTA_PREFSRC") or "",
            metric=value("RTA_PRIORITY") or 0,
            next_hops=tuple(value("RTA_MULTIPATH") or ()),
            table=value("RTA_TABLE") or found["table"],
            family=found["family"],
            protocol=found["proto"],
            scope=found["scope"],
            type=found["type"],
        )

    @property
    def is_default(self) -> bool:
        return not self.prefix_length

    @property
    def network(self) -> IPv4Network | IPv6Network:
        if self.family == socket.AF_INET:
            return self.ipv4_network
        return IPv6Network((self.destination or 0, self.prefix_length))

    @property
    def ipv4_network(self) -> IPv4Network:
        return IPv4Network((self.destination or 0, self.prefix_length))

    def reaches(self, address: IPv4Address) -> bool:
        """Whether this is a route to ``address``, other than a default route."""
        return not self.is_default and address in self.network


class Neighbour(msgspec.Struct, frozen=True):
    """An entry of the ARP or IPv6 neighbour table, or of a bridge's forwarding table."""

    link: int
    ip: str
    mac: str
    state: int  # NUD_*

    @classmethod
    def decode(cls, found: Response) -> Self:
        value = found.get_attr
        return cls(found["ifindex"], value("NDA_DST") or "", value("NDA_LLADDR") or "", found["state"])

    @property
    def is_permanent(self) -> bool:
        return bool(self.state & NUD_PERMANENT)


class RoutingRule(msgspec.Struct, frozen=True):
    """An ``ip rule``. ``attributes`` has all keywords, with None for those that the kernel omits."""

    family: int
    source_length: int
    destination_length: int
    action: int
    flags: int
    priority: int
    table: int
    source: str
    incoming: str
    mark: int
    mask: int
    attributes: RuleKeywords

    @classmethod
    def decode(cls, found: Response) -> Self:
        listed = {keyword: found.get_attr(name) for keyword, name in RULE_ATTRIBUTES.items()}
        return cls(
            found["family"],
            found["src_len"],
            found["dst_len"],
            found["action"],
            found["flags"],
            listed["priority"] or 0,
            listed["table"] or 0,
            listed["source"] or "",
            listed["incoming"] or "",
            listed["mark"] or 0,
            listed["mask"] or 0,
            cast(RuleKeywords, listed),
        )
