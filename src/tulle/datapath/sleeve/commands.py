"""The commands that the sleeve's control logic sends to ``host.sleeve``, and the reports that come back.

``host.sleeve`` has the sockets, and moves the frames. The control logic opens a path (``OpenPath``), probes
it with *messages* (``SendMessage``, ``ReceivedMessage``), and lets frames use it once it works (``UsePath``).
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
    """A path to a peer that runs tulle. ``keys`` is None if the path is not encrypted.

    Each direction has a 64-bit *index*, with which every datagram begins. The receiver identifies the path by
    it, whatever the source address. Only the two ends know the indexes, so an attacker cannot forge datagrams
    of an unencrypted path without seeing its traffic.

    ``peer`` is the other end. The kernel needs its short id with each received frame, to know from which
    neighbour the frame came. ``UsePath`` has a short id only while we send frames on the path, so the short
    id of ``peer`` is looked up in ``SetPeerNames``.
    """

    peer: PeerName
    send_index: int = field(repr=False)
    receive_index: int = field(repr=False)
    keys: Keys | None


@dataclass(frozen=True, slots=True)
class WeavePath:
    """A path in Weave Net's packet format. ``dialler``: we opened the TCP connection, which determines our
    nonces."""

    me: PeerName
    peer: PeerName
    session_key: bytes | None = field(repr=False)
    dialler: bool


# Commands


class OpenPath(msgspec.Struct, frozen=True):
    """Accept datagrams of this path from now on. It is sent as soon as the link is up, so no datagram is
    lost."""

    path: PathId
    format: NativePath | WeavePath


class ClosePath(msgspec.Struct, frozen=True):
    """Remove the path with its keys and counters."""

    path: PathId


class UsePath(msgspec.Struct, frozen=True):
    """Send the frames for the neighbour ``short_id`` over this path. If ``short_id`` is None, stop
    sending."""

    path: PathId
    short_id: ShortId | None
    endpoint: UdpAddress
    size: int
    """The largest UDP payload that passes."""
    group: int
    """How many datagrams may be encrypted together; 0 means no limit. If one of them is lost, all are
    lost."""
    fragments: bool = False
    """Whether datagrams above ``size`` pass in IP fragments. Only for Weave Net's format."""
    tentative: bool = False
    """Whether the search for the MTU still runs, and may raise ``size``. Only for Weave Net's format."""
    local: str = ""
    """The source address; "" lets the routing table choose."""


class SendMessage(msgspec.Struct, frozen=True):
    """Send a message of the control logic, such as a probe, in one datagram.

    - ``size``: pad the UDP payload to this many bytes; 0 means no padding.
    - ``df``: set the IP flag "don't fragment" (DF).
    - ``local``: the source address; "" lets the routing table choose.
    """

    path: PathId
    endpoint: UdpAddress
    message: bytes
    size: int = 0
    df: bool = True
    local: str = ""


class SetPeerNames(msgspec.Struct, frozen=True):
    """Set the peer ID of each short id. The kernel uses short ids, but Weave Net's format has peer IDs."""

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
    """The datagrams of one path since it was opened.

    - ``sent``: by this end. ``small`` counts those of them that are small enough for any MTU.
    - ``expected``: the number that the other end has sent. So ``expected - received`` were lost.
    - ``dropped``: arrived forged, repeated, damaged or too late.
    """

    sent: int
    received: int
    expected: int
    dropped: int
    small: int = 0
