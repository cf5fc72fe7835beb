"""Deletes entries of the kernel's connection tracking (conntrack), so that flows do not keep following a NAT
rule or a container that is gone.

Each function dumps the entries of the calling thread's network namespace, selects some, and deletes these one
by one (``_forget``). An entry has two *tuples* of addresses and ports: of the original packets, and of the
replies. Only the reply tuple shows the addresses after NAT.
"""

import errno
import re
import socket
import struct
from collections.abc import Callable, Collection
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import product
from typing import NamedTuple

from tulle.host.netlink import sysctl
from tulle.host.netlink.netlink_socket import ACK, DUMP, NESTED, NetlinkSocket, attribute
from tulle.host.netlink.notifications import NETFILTER, attributes

_GET, _DELETE = (1 << 8) | 1, (1 << 8) | 2  # message types: the subsystem conntrack, and the operation
_HEADER = struct.Struct("!BBH")  # ``struct nfgenmsg``: family, version, resource ID
# The attributes of an entry (``CTA_*`` in linux/netfilter/nfnetlink_conntrack.h).
_ORIGINAL, _REPLY, _MARK, _ID, _ZONE, _MASK, _FILTER = 1, 2, 8, 12, 18, 21, 25
_STATUS, _STATUS_MASK = 3, 26
_SEEN_REPLY = 1 << 1  # a bit of ``_STATUS``
# The two parts of a tuple, and the attributes inside them.
_ADDRESSES, _PORTS = 1, 2
_PROTOCOL, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
_SOURCE, _DESTINATION = (1, 3), (2, 4)
"""The attributes with a tuple's source and destination address, each as a pair for IPv4 and IPv6."""
_FILTER_SOURCE, _FILTER_PROTOCOL = struct.pack("=I", 1), struct.pack("=I", 1 << 3)
"""The fields of a tuple that a dump can compare. The request has a partial tuple with the wanted value, and
a ``_FILTER`` attribute with one of these flags under the same number, ``_ORIGINAL`` or ``_REPLY``.
"""
_ONLY_UDP = attribute(
    _ORIGINAL | NESTED, attribute(_PORTS | NESTED, attribute(_PROTOCOL, bytes([socket.IPPROTO_UDP])))
) + attribute(_FILTER | NESTED, attribute(_ORIGINAL, _FILTER_PROTOCOL))
"""A dump filter for UDP entries."""
_ONLY_UNANSWERED = attribute(_STATUS, bytes(4)) + attribute(_STATUS_MASK, struct.pack("!I", _SEEN_REPLY))
"""A dump filter for entries without ``_SEEN_REPLY``. Linux before 5.15 ignores it (``CTA_STATUS_MASK`` in
net/netfilter/nf_conntrack_netlink.c).
"""
_MAX_FILTERED = 4
"""Filtered dumps are used for up to this many addresses. Each such dump finds only one address in one
direction, so for more addresses, a single unfiltered dump is quicker.
"""


class Place(NamedTuple):
    """One end of a connection."""

    address: IPv4Address | IPv6Address
    port: int


class ConntrackEntry(NamedTuple):
    """A tracked connection, with both of its ends before and after NAT."""

    original: Place  # the destination before DNAT
    translated: Place  # the destination after DNAT
    mark: int
    source: Place  # the sender before SNAT
    seen_as: Place  # the sender after SNAT
    is_answered: bool  # whether a reply was seen


def forget_connections(to: Collection[IPv4Address | IPv6Address], mark: int, mask: int) -> None:
    """Delete the entries of connections to the addresses ``to`` (after DNAT) whose mark is ``mark`` in the
    bits of ``mask``.

    The next packet of such a connection's client can then go to another container. Blocking. Raises OSError.
    """
    marked = attribute(_MARK, struct.pack("!I", mark)) + attribute(_MASK, struct.pack("!I", mask))
    _forget(kernel_filter=marked, is_wrong=lambda connection: connection.translated.address in to)


def forget_udp(is_wrong: Callable[[ConntrackEntry], bool]) -> None:
    """Delete the UDP entries for which ``is_wrong`` returns True. Blocking. Raises OSError."""
    _forget(_ONLY_UDP, is_wrong)


def forget_udp_to(destination: IPv4Address, unless_translated_to: IPv4Address) -> None:
    """Delete the UDP flows to ``destination``, except those that DNAT sends to ``unless_translated_to``.

    Blocking. Raises OSError.
    """

    def is_wrong(flow: ConntrackEntry) -> bool:
        return flow.original.address == destination and flow.translated.address != unless_translated_to

    _forget_udp_in_container(is_wrong)


def forget_udp_to_closed_ports(address: IPv4Address, open_ports: Collection[int]) -> None:
    """Delete the UDP flows that reach ``address``, after DNAT, at a port that is not in ``open_ports``.

    Blocking. Raises OSError.
    """
    _forget_udp_in_container(
        lambda flow: flow.translated.address == address and flow.translated.port not in open_ports
    )


def _forget_udp_in_container(is_wrong: Callable[[ConntrackEntry], bool]) -> None:
    """``forget_udp`` for IPv4. It skips the dump if this namespace has no entries, because a dump walks the
    hash table of all namespaces.
    """
    if sysctl.read("netfilter/nf_conntrack_count") != "0":
        _forget(_ONLY_UDP, is_wrong, [socket.AF_INET])


def forget_udp_from(source: IPv4Address) -> None:
    """Delete the UDP flows that this address has begun. Blocking. Raises OSError."""
    content = re.compile(re.escape(source.packed))
    _forget(_ONLY_UDP, lambda flow: flow.source.address == source, [socket.AF_INET], content)


def forget_unanswered(is_wrong: Callable[[ConntrackEntry], bool]) -> None:
    """Delete the entries without a reply for which ``is_wrong`` returns True. Blocking. Raises OSError."""
    _forget(_ONLY_UNANSWERED, lambda connection: not connection.is_answered and is_wrong(connection))


def forget_addresses(addresses: Collection[IPv4Address | IPv6Address]) -> None:
    """Delete the entries from and to these addresses. Blocking. Raises OSError."""
    wanted = set(addresses)

    def involves(entry: ConntrackEntry) -> bool:  # these are the sources of the original and the reply tuple
        return entry.source.address in wanted or entry.translated.address in wanted

    for version, family in ((4, socket.AF_INET), (6, socket.AF_INET6)):
        packed = [address.packed for address in wanted if address.version == version]
        # Filtered dumps are only for IPv4: many kernels invert the result of a filter for IPv6 addresses.
        if version == 4 and len(packed) <= _MAX_FILTERED:
            for address, direction in product(packed, (_ORIGINAL, _REPLY)):
                _forget(_only_from(address, direction), involves, [family])
        elif packed:
            any_address = re.compile(b"|".join(map(re.escape, packed)))
            _forget(kernel_filter=b"", is_wrong=involves, families=[family], content=any_address)


def _only_from(ipv4: bytes, direction: int) -> bytes:
    """The dump filter for entries whose tuple in this ``direction`` has this source address."""
    source = attribute(direction | NESTED, attribute(_ADDRESSES | NESTED, attribute(_SOURCE[0], ipv4)))
    return source + attribute(_FILTER | NESTED, attribute(direction, _FILTER_SOURCE))


def _forget(
    kernel_filter: bytes,
    is_wrong: Callable[[ConntrackEntry], bool],
    families: Collection[int] = (socket.AF_INET, socket.AF_INET6),
    content: re.Pattern[bytes] | None = None,
) -> None:
    """Delete the entries that pass three filters, in this order:

    - ``kernel_filter``: attributes of the dump request, which the kernel applies.
    - ``content``: a pattern that must occur in the raw entry. It saves the slow parsing of most entries.
    - ``is_wrong``: the exact test of the parsed entry.
    """
    with NetlinkSocket(NETFILTER) as kernel:
        for family in families:
            header = _HEADER.pack(family, 0, 0)
            for _, body in kernel.request(_GET, DUMP, header + kernel_filter):
                if content is not None and not content.search(body):
                    continue
                found = dict(attributes(body[_HEADER.size :]))
                if is_wrong(_parse_entry(found)):
                    _delete_entry(kernel, header, found)


def _parse_entry(found: dict[int, bytes]) -> ConntrackEntry:
    original = _place(found[_ORIGINAL], _DESTINATION, _DESTINATION_PORT)
    translated = _place(found[_REPLY], _SOURCE, _SOURCE_PORT)
    source = _place(found[_ORIGINAL], _SOURCE, _SOURCE_PORT)
    seen_as = _place(found[_REPLY], _DESTINATION, _DESTINATION_PORT)
    mark = int.from_bytes(found.get(_MARK, b""))
    is_answered = bool(int.from_bytes(found[_STATUS]) & _SEEN_REPLY)
    return ConntrackEntry(original, translated, mark, source, seen_as, is_answered)


def _delete_entry(kernel: NetlinkSocket, header: bytes, found: dict[int, bytes]) -> None:
    """Delete a dumped entry. Its original tuple, its ID and its zone identify it."""
    identity = b"".join(
        attribute(kind | (NESTED if kind == _ORIGINAL else 0), found[kind])
        for kind in (_ORIGINAL, _ID, _ZONE)
        if kind in found
    )
    try:
        kernel.request(_DELETE, ACK, header + identity)
    except OSError as error:
        if error.errno != errno.ENOENT:  # ENOENT: the entry has gone since the dump
            raise


def _place(encoded_tuple: bytes, address: tuple[int, int], port: int) -> Place:
    """One end of an encoded tuple. ``address`` and ``port`` are the attribute numbers of that end."""
    parts = dict(attributes(encoded_tuple))
    addresses, ports = dict(attributes(parts[_ADDRESSES])), dict(attributes(parts[_PORTS]))
    ipv4_attribute, ipv6_attribute = address
    packed = addresses.get(ipv4_attribute) or addresses[ipv6_attribute]
    return Place(ip_address(packed), int.from_bytes(ports.get(port, b"")))
