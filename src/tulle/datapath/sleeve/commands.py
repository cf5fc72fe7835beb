"""Commands from the pure part of the sleeve to ``host.sleeve``, and the reports in return.

A path has an index for each direction, by which the receiver of a datagram identifies it, whatever the source
address.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, NewType

import msgspec

from tulle.datapath.sleeve.key_ring import EncryptEndToEnd
from tulle.datapath.tables import ShortId
from tulle.mesh.peername import PeerName

PathId = NewType("PathId", int)
"""Identifies a path of this host; never reused while the daemon runs."""


class UdpAddress(NamedTuple):
    ip: str
    port: int


@dataclass(frozen=True, slots=True)
class Keys:
    """The secrets from which the keys of both directions are derived; 32 bytes each."""

    send: bytes = field(repr=False)
    receive: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class NativePath:
    """A path to a peer that runs tulle. ``keys`` None: not encrypted.

    Every datagram begins with ``send_index`` or ``receive_index`` (u64). Only the two ends know them, so an
    attacker cannot forge datagrams of an unencrypted path without seeing its traffic. ``peer``: the kernel
    must know from which neighbour a frame came, also on a path on which we send no frames. ``SetPeerNames``
    has its short id.
    """

    peer: PeerName
    send_index: int = field(repr=False)
    receive_index: int = field(repr=False)
    keys: Keys | None


@dataclass(frozen=True, slots=True)
class WeavePath:
    """A path in Weave Net's packet format. ``dialler``: we opened the TCP connection (for nonces)."""

    me: PeerName
    peer: PeerName
    session_key: bytes | None = field(repr=False)
    dialler: bool


# Commands


class OpenPath(msgspec.Struct, frozen=True):
    """Accept datagrams of this path from now on. It comes with the link's first event, so none is lost."""

    path: PathId
    format: NativePath | WeavePath


class ClosePath(msgspec.Struct, frozen=True):
    """Remove the path with its keys and counters."""

    path: PathId


class UsePath(msgspec.Struct, frozen=True):
    """Send frames for the neighbour with this short id by this path; without a short id, stop sending."""

    path: PathId
    short_id: ShortId | None
    endpoint: UdpAddress
    size: int
    """The largest UDP payload that passes."""
    group: int
    """How many datagrams may be encrypted together, and so depend on each other; 0 means no limit."""
    fragments: bool = False
    """Larger datagrams pass in IP fragments. Only with Weave Net's format, like ``tentative``."""
    tentative: bool = False
    """Larger datagrams may also pass whole, which is being tested."""
    local: str = ""
    """The source address; "" lets the routing table choose."""


class SendMessage(msgspec.Struct, frozen=True):
    """Send a message of the pure part in one datagram, padded to a UDP payload of ``size`` bytes (0: none).

    ``df``: the underlay must not fragment it. ``local``: the source address; "": the routing table chooses.
    """

    path: PathId
    endpoint: UdpAddress
    message: bytes
    size: int = 0
    df: bool = True
    local: str = ""


class SetPeerNames(msgspec.Struct, frozen=True):
    """Set the short ids of all peers. Frames in Weave Net's format contain peer IDs instead."""

    names: Mapping[ShortId, PeerName]


SleeveCommand = OpenPath | ClosePath | UsePath | SendMessage | SetPeerNames | EncryptEndToEnd


# Reports


class ReceivedMessage(NamedTuple):
    """A message from the other end of a path; authentic if the path has keys.

    ``size``: of its datagram. ``local``: the address of this host to which it was sent; "" if unknown.
    """

    path: PathId
    message: bytes
    source: UdpAddress
    size: int
    local: str = ""


class SendRefused(NamedTuple):
    """The kernel refused to send a message with DF: it knows a path MTU of ``mtu`` bytes.

    Only for paths of Weave Net's format, whose MTU search begins with this value.
    """

    path: PathId
    mtu: int


class PathCounters(NamedTuple):
    """The datagrams of one path since it was opened. ``expected`` is the number that the other end sent, so
    ``expected - received`` were lost. ``dropped`` were forged, repeated, damaged or too late. ``small``: the
    part of ``sent`` that is small enough for any MTU."""

    sent: int
    received: int
    expected: int
    dropped: int
    small: int = 0
