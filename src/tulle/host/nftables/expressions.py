"""Builds the conditions and actions of nftables rules, as dicts in the format of `nft --json`.

A rule is a list of them: ``[match(field("tcp", "dport"), 80), ACCEPT]`` is ``tcp dport 80 accept``. The
manual page libnftables-json describes the format, and ``encoder`` translates it for the kernel.
"""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import Any

Expression = dict[str, Any]

DROP: Expression = {"drop": None}
ACCEPT: Expression = {"accept": None}
MASQUERADE: Expression = {"masquerade": None}
NOTRACK: Expression = {"notrack": None}
RETURN: Expression = {"return": None}
LOOPBACK = IPv4Network("127.0.0.0/8")


def match(left: Expression | str, right: object, operator: str = "==") -> Expression:
    return {"match": {"op": operator, "left": left, "right": right}}


def meta(key: str) -> Expression:
    """Metadata of a packet, for example its interfaces or its mark."""
    return {"meta": {"key": key}}


def field(protocol: str, name: str) -> Expression:
    return {"payload": {"protocol": protocol, "field": name}}


def transport(offset: int, length: int) -> Expression:
    """``length`` bits of a packet, at an ``offset`` in bits from the beginning of its TCP or UDP header."""
    return {"payload": {"base": "th", "offset": offset, "len": length}}


def network_header(offset: int, length: int) -> Expression:
    """Like ``transport``, counted from the beginning of the IPv4 or IPv6 header."""
    return {"payload": {"base": "nh", "offset": offset, "len": length}}


def connection(key: str) -> Expression:
    """Connection tracking data of the packet's connection."""
    return {"ct": {"key": key}}


def tracked_destination(protocol: str, direction: str) -> Expression:
    """The destination address of the "original" or "reply" packets of a connection, as they arrive."""
    return {"ct": {"key": f"{protocol} daddr", "dir": direction}}


def tracked_source(protocol: str, direction: str) -> Expression:
    """The source address of the "original" or "reply" packets of a connection, as they arrive."""
    return {"ct": {"key": f"{protocol} saddr", "dir": direction}}


def bits(where: Expression, mask: int) -> Expression:
    """The bits of a mark that are also in ``mask``."""
    return {"&": [where, mask]}


def put(where: Expression, value: object) -> Expression:
    """Set a mark or a header field."""
    return {"mangle": {"key": where, "value": value}}


def prefix(network: IPv4Network | IPv6Network) -> Expression:
    return {"prefix": {"addr": str(network.network_address), "len": network.prefixlen}}


def span(subnet: IPv4Network | IPv6Network) -> Expression:
    """The addresses of a subnet as a range.

    Use it instead of ``prefix`` for conntrack addresses, because the kernel cannot load only a part of these.
    """
    return {"range": [str(subnet[0]), str(subnet[-1])]}


def jump(chain: str) -> Expression:
    return {"jump": {"target": chain}}


def goto(chain: str) -> Expression:
    """Like ``jump``, but the rest of the calling chain is skipped."""
    return {"goto": {"target": chain}}


def any_of(values: Sequence[object]) -> Expression:
    return {"set": list(values)}


def route(result: str) -> Expression:
    """The "type" of a packet's destination, or the interface ("oif") of the route to it."""
    return {"fib": {"result": result, "flags": ["daddr"]}}


def hashed(fields: Sequence[Expression], below: int) -> Expression:
    """A hash of these header fields, from 0 to ``below`` - 1. All hosts compute the same hash."""
    return {"jhash": {"mod": below, "seed": 1, "expr": {"concat": list(fields)}}}


def mapped(key: Expression, values: Mapping[int, str] | Mapping[int, int]) -> Expression:
    """The value for a key. If there is none, the rule does not match."""
    return {"map": {"key": key, "data": any_of(list(values.items()))}}


IS_LOCAL = match(route("type"), "local")
"""Match packets to an address of this host."""

HAS_NO_REVERSE_PATH = match({"fib": {"result": "oif", "flags": ["saddr", "iif"]}}, 0)
"""Match packets whose source has no route through the interface on which they arrive."""

HAS_SOCKET = match({"socket": {"key": "transparent"}}, {"range": [0, 1]})
"""Match arriving packets for which there is a local socket. The range accepts any value of "transparent", so
only the socket's existence matters. Some kernels lack the module for this (``nft_socket``).
"""

TCP_UDP = match(meta("l4proto"), any_of(["tcp", "udp"]))
_SYN, _ACK = 0x02, 0x10
_HANDSHAKE_FLAGS = bits(field("tcp", "flags"), _SYN | _ACK)
HAS_SYN = match(bits(field("tcp", "flags"), _SYN), _SYN)
MSS: Expression = {"tcp option": {"name": "maxseg", "field": "size"}}
"""The maximum segment size in a SYN, for ``put``."""
IS_SYN, IS_SYN_ACK, IS_ACK = (match(_HANDSHAKE_FLAGS, flags) for flags in (_SYN, _SYN | _ACK, _ACK))

IS_REQUEST, IS_REPLY = (match(connection("direction"), direction) for direction in ("original", "reply"))
"""Match the packets from the side that opened a connection, and those from the other side."""
_UNTRACKED_STATE = 1 << 6
TRACKED = match(bits(connection("state"), _UNTRACKED_STATE), 0)
UNTRACKED = match(bits(connection("state"), _UNTRACKED_STATE), 0, "!=")
_ESTABLISHED_OR_RELATED = 1 << 1 | 1 << 2
NOT_ESTABLISHED = match(bits(connection("state"), _ESTABLISHED_OR_RELATED), 0)
"""Match new, invalid and untracked packets."""
IS_FIRST = match(bits(connection("status"), 1 << 3), 0)
"""Match the first packet of a connection: the kernel has not confirmed it yet."""
_SOURCE_REPLACED, _DESTINATION_REPLACED = 1 << 4, 1 << 5
HAS_SNAT = match(bits(connection("status"), _SOURCE_REPLACED), _SOURCE_REPLACED)
HAS_NAT = match(bits(connection("status"), _SOURCE_REPLACED | _DESTINATION_REPLACED), 0, "!=")
HAS_NO_SNAT = match(bits(connection("status"), _SOURCE_REPLACED), 0)
TRANSLATED = match(bits(connection("status"), _DESTINATION_REPLACED), _DESTINATION_REPLACED)
"""Match connections with DNAT."""
NOT_TRANSLATED = match(bits(connection("status"), _DESTINATION_REPLACED), 0)
