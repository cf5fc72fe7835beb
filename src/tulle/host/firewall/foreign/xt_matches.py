"""Decodes the binary iptables matches (``-m tcp``, ``-m mark``, ...) that iptables-nft stores inside nftables
rules, so that tulle can evaluate other firewalls. The layouts are from linux/netfilter/xt_*.h.
"""

import struct
from collections.abc import Iterator

from tulle.host.firewall.foreign.foreign_rules import (
    RATE_LIMIT,
    UNKNOWN,
    Condition,
    Field,
    Mark,
    reverse_path,
)

SYN = 0x02
_ALL_PORTS = 0, 0xFFFF
_TCP, _UDP = struct.Struct("=4H4B"), struct.Struct("=4HB")
"""Both begin with the first and last source port, and the first and last destination port."""
_INVERTS_PORT, _INVERTS_FLAGS = 2, 4  # bits in their last byte
_MARK = struct.Struct("=IIB")
_MULTIPORT = struct.Struct("=BB15H15sB")
_SOURCE_PORTS = 0
"""The direction of `-m multiport --sports`. `--ports` is read as `--dports`: source ports are random."""
_CONNTRACK = struct.Struct("=146x3H")  # which fields are compared, which are inverted, and the state bits
_ONLY_STATE = 1  # among the compared fields, the bit for the connection's state
_STATE_ALIAS = 1 << 13  # a flag in the same word, which only says that the match was written as `-m state`
_STATES = {1: "invalid", 2: "established", 4: "related", 8: "new", 256: "untracked"}
_NAT_STATES = 64 | 128  # SNAT and DNAT, which tulle cannot evaluate
RATE_MATCHES = "limit", "hashlimit", "connlimit"
_RECENT = struct.Struct("=IIBB")  # seconds, hit count, action, whether it is negated
_RECENT_SET = 2  # the action `--set`
_IPSET_FLAGS, _IPSET_INVERT = 3, 1  # the offset of the flags in ``xt_set_info``, and one of them
_IPRANGE_FLAGS, _IPRANGE_SOURCE, _IPRANGE_INVERT = 64, 1, 0x10  # likewise in ``xt_iprange_mtinfo``
_RPFILTER_LOOSE, _RPFILTER_MARK, _RPFILTER_INVERT = 1, 2, 8  # flags in the first byte


def conditions(name: str, revision: int, info: bytes) -> Iterator[Condition]:
    """The conditions of the match with this name and data; ``UNKNOWN`` for what is not understood."""
    if name == "tcp":
        *ports, option, mask, flags, inverted = _TCP.unpack_from(info)
        yield from _ports(ports, inverted)
        if mask:
            yield tcp_flags(matches_syn=(SYN & mask) == flags, negated=bool(inverted & _INVERTS_FLAGS))
        if option:  # `--tcp-option`
            yield UNKNOWN
    elif name == "udp":
        *ports, inverted = _UDP.unpack_from(info)
        yield from _ports(ports, inverted)
    elif (name, revision) == ("mark", 1):
        value, mask, inverted = _MARK.unpack_from(info)
        yield Condition(Field.MARK, (Mark(value, mask),), bool(inverted))
    elif (name, revision) == ("multiport", 1):
        yield _multiport(info)
    elif (name, revision) == ("conntrack", 3):
        compared, inverted, bits = _CONNTRACK.unpack_from(info)
        states = tuple(state for bit, state in _STATES.items() if bit & bits)
        compares_only_state = (compared & ~_STATE_ALIAS) == _ONLY_STATE
        is_known = compares_only_state and not (bits & _NAT_STATES)
        yield Condition(Field.STATE, states, bool(inverted)) if is_known else UNKNOWN
    elif name == "rpfilter" and not info[0] & _RPFILTER_LOOSE:
        yield reverse_path(is_valid=not info[0] & _RPFILTER_INVERT, uses_mark=bool(info[0] & _RPFILTER_MARK))
    elif name in RATE_MATCHES:
        yield RATE_LIMIT
    elif name == "recent":
        yield _recent(info)
    elif name == "set" and revision > 0:  # revision 0 has another layout
        yield Condition(Field.CLIENT_LIST, negated=bool(info[_IPSET_FLAGS] & _IPSET_INVERT))
    elif (name, revision) == ("iprange", 1) and info[_IPRANGE_FLAGS] & ~_IPRANGE_INVERT == _IPRANGE_SOURCE:
        yield Condition(Field.CLIENT_LIST, negated=bool(info[_IPRANGE_FLAGS] & _IPRANGE_INVERT))
    else:
        yield UNKNOWN


def _recent(info: bytes) -> Condition:
    """``-m recent`` is part of a rate limit, or it looks clients up, as for a ban or for port knocking."""
    _, hit_count, action, inverted = _RECENT.unpack_from(info)
    is_limit = hit_count or action & _RECENT_SET
    return RATE_LIMIT if is_limit else Condition(Field.CLIENT_LIST, negated=bool(inverted))


def tcp_flags(matches_syn: bool, negated: bool) -> Condition:
    """The condition for a test of TCP flags. Only a connection's first packet, the SYN, is ever evaluated.

    So the test is reduced to whether it matches a SYN. ``matches_syn``: it does so before ``negated`` is
    applied. The result is "is a SYN" if the whole test matches a SYN, and "is not a SYN" otherwise.
    """
    whole_test_matches_syn = matches_syn != negated
    return Condition(Field.TCP_FLAGS, ("syn",), negated=not whole_test_matches_syn)


def _ports(bounds: list[int], inverted: int) -> Iterator[Condition]:
    """The conditions for the ports of `-m tcp` or `-m udp`. A test of the source port is not understood."""
    source, (first, last) = tuple(bounds[:2]), bounds[2:]  # the ranges of source and destination ports
    if source != _ALL_PORTS:
        yield UNKNOWN
    if (first, last) != _ALL_PORTS:
        yield Condition(Field.PORT, (range(first, last + 1),), bool(inverted & _INVERTS_PORT))


def _multiport(info: bytes) -> Condition:
    direction, count, *ports, begins_range, inverted = _MULTIPORT.unpack_from(info)
    # ``begins_range[i]`` is 1 if ports i and i + 1 are the ends of a range, and 0 for a single port.
    spans = tuple(range(ports[index], ports[index + begins_range[index]] + 1) for index in range(count))
    return Condition(Field.PORT, spans, bool(inverted)) if direction != _SOURCE_PORTS else UNKNOWN
