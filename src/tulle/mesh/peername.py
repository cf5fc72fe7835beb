"""Peer IDs (``PeerName``): 48 bits, written like a MAC address."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NewType

PeerName = NewType("PeerName", int)

UNKNOWN_PEER = PeerName(0)
_FINGERPRINT = re.compile(r"[a-z2-7]{4}(-[a-z2-7]{4}){7}")
_GROUP = re.compile(r"[0-9A-Fa-f]{2}\Z")
_SHORT_GROUP = re.compile(r"[0-9A-Fa-f]{1,2}\Z")


def format_name(name: PeerName) -> str:
    """Lower-case colon form: ``02:00:00:00:00:01``."""
    return name.to_bytes(6, "big").hex(":")


def label(name: PeerName, nickname: str) -> str:
    """A peer for display: its peer ID, and its host name if known."""
    return f"{format_name(name)}({nickname})" if nickname else format_name(name)


def bridge_mac(name: PeerName) -> str:
    """The MAC address of a host's bridge: its peer ID without the multicast bit."""
    return format_name(PeerName(name & ~(1 << 40)))


def parse_name(text: str) -> PeerName:
    """Parse a peer ID written as six hex pairs, or shortened with one ``::`` as in ``::1`` and ``1::2``.

    Raises ValueError for anything else, and for the all-zero ID, which means "unknown".
    """
    head, gap, tail = text.partition("::")
    left = head.split(":") if head else []
    right = tail.split(":") if tail else []
    pattern = _SHORT_GROUP if gap else _GROUP
    missing = 6 - len(left) - len(right)
    well_formed = all(pattern.match(group) for group in (*left, *right))
    has_right_length = missing >= 1 if gap else missing == 0  # ``::`` stands for at least one group
    if not well_formed or not has_right_length:
        raise ValueError(f"{text!r} is not a peer name; write it as 02:00:00:00:00:01 or ::1")
    groups = [*left, *["00"] * missing, *right]
    name = PeerName(int("".join(group.zfill(2) for group in groups), 16))
    if name == UNKNOWN_PEER:
        raise ValueError(f"{text!r} is the unknown peer; a name must not be all zero")
    return name


def called[Host](text: str, hosts: Mapping[Host, Sequence[str]]) -> list[Host]:
    """The keys of the hosts that a user means by ``text``, which is a host name, a peer ID or a fingerprint.

    Each value of ``hosts`` is (host name, peer ID, fingerprint of the host key). A compromised host can
    choose any host name, even another host's ID. So a matching peer ID takes precedence over host names, and
    a text in the form of a fingerprint never matches a host name. Case matters only if several hosts match.
    """
    with suppress(ValueError):  # a peer ID may be shortened
        text = format_name(parse_name(text))
    folded = text.casefold()
    matches = [host for host, names in hosts.items() if folded and folded in map(str.casefold, names)]
    identified = [host for host in matches if folded in hosts[host][1:]]  # by peer ID or fingerprint
    if identified or _FINGERPRINT.fullmatch(folded):
        return identified
    with_same_case = [host for host in matches if text in hosts[host]]
    return with_same_case or matches


def name_bytes(name: PeerName) -> bytes:
    """The six bytes used on the wire."""
    return name.to_bytes(6, "big")
