"""The typed names under which other packages pass rtnetlink attributes to ``requests``.

A value of None is left out of the request. ``encoding`` has the number and the format of each attribute.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import TypedDict

from tulle.host.netlink.encoding import Attributes


class LinkKeywords(TypedDict, total=False):
    """The settings of a link."""

    name: str | None
    mac: str | None
    mtu: int | None
    master: int | None  # the index of its bridge
    alias: str | None
    group: int | None
    gso_max_size: int | None
    namespace_fd: int | None  # an open network namespace, to which the link moves


class RouteKeywords(TypedDict, total=False):
    """The attributes of a route."""

    destination: str | None
    link: int | None
    gateway: str | None
    source: str | None  # the preferred source address
    metric: int | None
    table: int | None
    mtu: int | None


class RuleKeywords(TypedDict, total=False):
    """The attributes of an ``ip rule``."""

    priority: int | None
    origin: int | None  # what has added it (RTPROT_*)
    # Which packets it selects
    source: str | None
    destination: str | None
    incoming: str | None
    outgoing: str | None
    mark: int | None
    mask: int | None
    l3mdev: int | None
    ip_protocol: int | None
    source_ports: str | None  # "first:last"
    destination_ports: str | None
    # What happens to them
    table: int | None
    goto: int | None
    suppress_group: int | None
    suppress_prefix: int | None


class BridgeOption(StrEnum):
    """An option of a bridge. Times are in hundredths of a second."""

    STP_STATE = "IFLA_BR_STP_STATE"
    FORWARD_DELAY = "IFLA_BR_FORWARD_DELAY"
    VLAN_FILTERING = "IFLA_BR_VLAN_FILTERING"
    SNOOPING = "IFLA_BR_MCAST_SNOOPING"
    QUERIER = "IFLA_BR_MCAST_QUERIER"
    QUERIER_INTERVAL = "IFLA_BR_MCAST_QUERIER_INTVL"
    QUERY_INTERVAL = "IFLA_BR_MCAST_QUERY_INTVL"
    QUERY_RESPONSE_INTERVAL = "IFLA_BR_MCAST_QUERY_RESPONSE_INTVL"
    STARTUP_QUERY_INTERVAL = "IFLA_BR_MCAST_STARTUP_QUERY_INTVL"
    MEMBERSHIP_INTERVAL = "IFLA_BR_MCAST_MEMBERSHIP_INTVL"


class PortOption(StrEnum):
    """An option of a link as a port of its bridge."""

    STATE = "IFLA_BRPORT_STATE"
    LEARNING = "IFLA_BRPORT_LEARNING"
    UNICAST_FLOOD = "IFLA_BRPORT_UNICAST_FLOOD"
    MCAST_FLOOD = "IFLA_BRPORT_MCAST_FLOOD"
    BCAST_FLOOD = "IFLA_BRPORT_BCAST_FLOOD"
    GUARD = "IFLA_BRPORT_GUARD"
    PROXYARP = "IFLA_BRPORT_PROXYARP"
    PROXYARP_WIFI = "IFLA_BRPORT_PROXYARP_WIFI"
    NEIGH_SUPPRESS = "IFLA_BRPORT_NEIGH_SUPPRESS"
    LOCKED = "IFLA_BRPORT_LOCKED"
    ISOLATED = "IFLA_BRPORT_ISOLATED"
    MULTICAST_ROUTER = "IFLA_BRPORT_MULTICAST_ROUTER"


class VxlanOption(StrEnum):
    """An option of a VXLAN device."""

    COLLECT_METADATA = "IFLA_VXLAN_COLLECT_METADATA"
    LEARNING = "IFLA_VXLAN_LEARNING"
    PORT = "IFLA_VXLAN_PORT"
    PORT_RANGE = "IFLA_VXLAN_PORT_RANGE"  # the source ports, as a mapping with "low" and "high"


_LINK_ATTRIBUTES = {
    "name": "IFLA_IFNAME",
    "mac": "IFLA_ADDRESS",
    "mtu": "IFLA_MTU",
    "master": "IFLA_MASTER",
    "alias": "IFLA_IFALIAS",
    "group": "IFLA_GROUP",
    "gso_max_size": "IFLA_GSO_MAX_SIZE",
    "namespace_fd": "IFLA_NET_NS_FD",
}
_ROUTE_ATTRIBUTES = {
    "destination": "RTA_DST",
    "link": "RTA_OIF",
    "gateway": "RTA_GATEWAY",
    "source": "RTA_PREFSRC",
    "metric": "RTA_PRIORITY",
    "table": "RTA_TABLE",
    "mtu": "RTA_METRICS",
}
RULE_ATTRIBUTES = {
    "priority": "FRA_PRIORITY",
    "origin": "FRA_PROTOCOL",
    "source": "FRA_SRC",
    "destination": "FRA_DST",
    "incoming": "FRA_IIFNAME",
    "outgoing": "FRA_OIFNAME",
    "mark": "FRA_FWMARK",
    "mask": "FRA_FWMASK",
    "l3mdev": "FRA_L3MDEV",
    "ip_protocol": "FRA_IP_PROTO",
    "source_ports": "FRA_SPORT_RANGE",
    "destination_ports": "FRA_DPORT_RANGE",
    "table": "FRA_TABLE",
    "goto": "FRA_GOTO",
    "suppress_group": "FRA_SUPPRESS_IFGROUP",
    "suppress_prefix": "FRA_SUPPRESS_PREFIXLEN",
}


def link_attributes(keywords: LinkKeywords) -> Attributes:
    return _translate(_LINK_ATTRIBUTES, keywords)


def route_attributes(keywords: RouteKeywords) -> Attributes:
    mtu = keywords.get("mtu")
    metrics = None if mtu is None else {"attrs": [("RTAX_MTU", mtu)]}
    return _translate(_ROUTE_ATTRIBUTES, {**keywords, "mtu": metrics})


def rule_attributes(keywords: RuleKeywords) -> Attributes:
    return _translate(RULE_ATTRIBUTES, keywords)


def _translate(names: Mapping[str, str], keywords: Mapping[str, object]) -> Attributes:
    return [(names[key], value) for key, value in keywords.items() if value is not None]
