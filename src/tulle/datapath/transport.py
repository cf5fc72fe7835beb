"""The interface of transports, which carry frames between two hosts.

For each link, a transport tests continuously whether it can reach the other end. It does no I/O: ``collect``
returns the events. ``node.transports`` chooses which transport is used.
"""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

import msgspec

from tulle.datapath.sleeve.commands import PathId, SleeveCommand, UdpAddress
from tulle.datapath.tables import ShortId, TransportKind
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName

TIMER_SLACK = 0.025
"""Seconds. Whatever is due within this time is done now, so that many paths need few timers."""


@dataclass(frozen=True, slots=True)
class Neighbour:
    """A link and the peer at its other end."""

    link: LinkId
    peer: PeerName
    short_id: ShortId | None
    remote_ip: str
    local_ip: str
    conn_uid: int  # the number that both ends have for this link
    native: bool  # the peer runs tulle, so its kernel answers echoes
    secret: bool  # frames between the two hosts must be encrypted
    session_key: bytes | None = field(default=None, repr=False)  # the link's key; None without a password
    outbound: bool = False  # this end opened the connection
    remote_port: int = 0  # of the connection; it is the peer's mesh port only if ``outbound``
    translated: bool = False  # NAT between the hosts changes addresses
    mesh_port: int | None = None  # the port on which the peer listens; None if it does not say


class TransportState(StrEnum):
    """The state of a transport for one link."""

    TRYING = "trying"
    ESTABLISHED = "established"
    LOST = "lost"
    UNUSABLE = "unusable"


@dataclass(frozen=True, slots=True)
class TransportStatus:
    """The status of one transport's path for a link. ``mtu`` is the largest packet that passes, ``rtt`` in
    seconds; None if unknown.

    ``reason`` says why the state is not "established"; empty if it is. ``path_mtu`` is the MTU of the
    underlay, if the transport measures it, and ``loss`` the share of datagrams that are lost there.
    """

    state: TransportState
    mtu: int | None
    rtt: float | None
    encrypted: bool
    reason: str
    path_mtu: int | None = None
    loss: float | None = None


class Activity(msgspec.Struct, frozen=True):
    """The peers whose paths are probed every second (``node.monitoring``). All other paths are *idle*."""

    in_use: frozenset[PeerName] = frozenset()
    monitored: frozenset[PeerName] | None = None  # whose failure this host must detect; None: all

    def is_idle(self, peer: PeerName) -> bool:
        return not (self.monitored is None or peer in self.monitored or peer in self.in_use)


class Established(msgspec.Struct, frozen=True):
    """The transport reaches the peer of this link, with packets of up to ``mtu`` bytes."""

    link: LinkId
    mtu: int


class Lost(msgspec.Struct, frozen=True):
    """The transport does not reach the peer any more. It continues to try."""

    link: LinkId
    reason: str


class Silent(msgspec.Struct, frozen=True):
    """A reply from this link's peer is overdue. A single probe may be lost, or all paths may have failed."""

    link: LinkId


class Remapped(msgspec.Struct, frozen=True):
    """A peer sees this host at another address or port than before."""


class AddressConfirmed(msgspec.Struct, frozen=True):
    """A peer has just replied at the endpoint that the sleeve uses. ``local_ip`` is our source address for
    it, or "" if the routing table chooses that."""

    endpoint: UdpAddress
    local_ip: str


class SendControl(msgspec.Struct, frozen=True):
    """Send a message to the transport at the other end of the link, over TCP."""

    link: LinkId
    tag: int
    payload: bytes


class SendFrame(msgspec.Struct, frozen=True):
    """Write these bytes to the TAP device."""

    data: bytes


class Answered(msgspec.Struct, frozen=True):
    """The kernel of a watched peer answers echoes, still or again."""

    short_id: ShortId


class Unanswered(msgspec.Struct, frozen=True):
    """The kernel of a watched peer has stopped replying: the host has failed."""

    short_id: ShortId


class DirectPathUp(msgspec.Struct, frozen=True):
    """A path to a peer without a link works (see ``SleeveTransport.open_direct``)."""

    path: PathId
    peer: PeerName


class DirectPathDown(msgspec.Struct, frozen=True):
    """A path to a peer without a link has failed. The transport continues to try until it is closed."""

    path: PathId
    peer: PeerName
    reason: str


TransportEvent = (
    Established
    | Lost
    | Silent
    | Remapped
    | AddressConfirmed
    | SendControl
    | SendFrame
    | Answered
    | Unanswered
    | SleeveCommand
    | DirectPathUp
    | DirectPathDown
)


class Transport(Protocol):
    """What the node needs from each kind of tunnel (VXLAN, WireGuard, sleeve): it probes the path to every
    neighbour, and reports which paths work.

    The kernel sends probes to the addresses in its forwarding table ``Tables.direct``, so a neighbour must be
    in that table as soon as ``link_up`` was called for it.
    """

    name: str
    kind: TransportKind

    def link_up(self, neighbour: Neighbour, now: Instant) -> None:
        """A link is up: start testing whether its peer can be reached."""

    def link_down(self, link: LinkId, now: Instant) -> None:
        """A link is closed."""

    def short_id_changed(self, link: LinkId, short_id: ShortId | None, now: Instant) -> None:
        """The peer of this link has another short id, or none any more."""

    def control(self, link: LinkId, tag: int, payload: bytes, now: Instant) -> None:
        """Handle a message from the transport at the other end. Unknown messages are ignored."""

    def needed_path_mtu(self, link: LinkId) -> int | None:
        """If only the underlay's MTU keeps this transport from working, the MTU that it needs; otherwise
        None."""

    def set_activity(self, activity: Activity, now: Instant) -> None:
        """Set which paths are idle."""

    def check_now(self, link: LinkId, now: Instant) -> None:
        """Something indicates that the state of this link's path has changed: test it immediately."""

    def frame(self, data: bytes, now: Instant) -> None:
        """Handle a frame from the TAP device. Frames for other transports are ignored."""

    def tick(self, now: Instant) -> None:
        """Do what is due. First pass all frames that wait in the TAP device to ``frame``."""

    def next_deadline(self) -> float:
        """When ``tick`` has something to do (monotonic)."""

    def status(self, link: LinkId) -> TransportStatus:
        """The status of a link that is up."""

    def collect(self) -> list[TransportEvent]:
        """Events and commands since the last call, in order."""
