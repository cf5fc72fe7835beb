"""The control side of the sleeve: keeps one path for each link, and the direct paths to peers without a link.

Each path has a monitor that probes it. This module only opens and closes the paths, and passes events on. A
path carries frames once its peer has a short id.
"""

from collections.abc import Iterable, Mapping, Sequence, Set

import msgspec

from tulle.datapath.due_times import DueTimes
from tulle.datapath.probe_schedule import ProbeSchedule
from tulle.datapath.sleeve.commands import (
    ClosePath,
    NativePath,
    OpenPath,
    PathCounters,
    PathId,
    ReceivedMessage,
    SendRefused,
    UdpAddress,
    WeavePath,
)
from tulle.datapath.sleeve.key_derivation import link_path
from tulle.datapath.sleeve.native import NativePathMonitor
from tulle.datapath.sleeve.path_monitor import (
    PathDown,
    PathEvent,
    PathMonitor,
    PathSilent,
    PathUp,
    SendControlMessage,
    Setup,
)
from tulle.datapath.sleeve.weave import WeavePathMonitor
from tulle.datapath.tables import ShortId, TransportKind
from tulle.datapath.transport import (
    TIMER_SLACK,
    Activity,
    DirectPathDown,
    DirectPathUp,
    Established,
    Lost,
    Neighbour,
    SendControl,
    Silent,
    TransportEvent,
    TransportStatus,
)
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName


class _Path(msgspec.Struct):
    id: PathId
    peer: PeerName
    link: LinkId | None  # None: a direct path
    monitor: PathMonitor


class SleeveTransport:
    """The sleeve's ``transport.Transport``.

    ``mtu`` is the overlay's; ``port`` is our UDP port, for error messages.
    """

    name = "sleeve"
    kind = TransportKind.SLEEVE

    def __init__(self, me: PeerName, mtu: int, port: int) -> None:
        self._me = me
        self.schedule = ProbeSchedule(me)
        """Every host has a sleeve, so the other transports share its schedule."""
        self._activity = Activity()
        self._mtu = mtu
        self._port = port
        self._paths: dict[PathId, _Path] = {}
        self._by_link: dict[LinkId, _Path] = {}
        self._due_times = DueTimes[PathId]()
        self._opened = 0  # the last path id
        self._events: list[TransportEvent] = []

    # Links

    def link_up(self, neighbour: Neighbour, now: Instant) -> None:
        """Open a path to the peer of a new link, and start testing it."""
        # Only on an outbound link is ``remote_port`` the peer's mesh port. Without candidate addresses, the
        # path waits for the peer's first datagram.
        candidates = (UdpAddress(neighbour.remote_ip, neighbour.remote_port),) if neighbour.outbound else ()
        setup = Setup(
            path=self._next_id(),
            conn_uid=neighbour.conn_uid,
            is_initiator=neighbour.outbound,
            encrypted=neighbour.secret,
            candidates=candidates,
            short_id=neighbour.short_id,
            mtu=self._mtu,
            port=self._port,
            through_nat=neighbour.translated,
            preferred=candidates[0] if candidates else None,
        )
        # A tulle peer gets tulle's datagram format, with derived keys, and a Weave Net peer gets Weave Net's.
        weave_key = neighbour.session_key if neighbour.secret else None  # ``secret``: frames are encrypted
        weave = WeavePath(self._me, neighbour.peer, weave_key, neighbour.outbound)
        format = link_path(neighbour) if neighbour.native else weave
        self._by_link[neighbour.link] = self._open(setup, neighbour.peer, format, now, neighbour.link)

    def link_down(self, link: LinkId, now: Instant) -> None:
        path = self._by_link.pop(link, None)
        if path is not None:
            self._close(path)

    def short_id_changed(self, link: LinkId, short_id: ShortId | None, now: Instant) -> None:
        path = self._by_link.get(link)
        if path is not None:
            path.monitor.short_id_changed(short_id, now)
            self._update(path)

    def add_addresses(self, link: LinkId, endpoints: Iterable[UdpAddress], now: Instant) -> None:
        """The peer of this link has announced these addresses. Weave Net's peers announce none."""
        path = self._by_link.get(link)
        if path is not None and isinstance(path.monitor, NativePathMonitor):
            path.monitor.add_addresses(endpoints, now)
            self._update(path)

    def control(self, link: LinkId, tag: int, payload: bytes, now: Instant) -> None:
        path = self._by_link.get(link)
        if path is not None:
            path.monitor.control(tag, payload, now)
            self._update(path)

    def needed_path_mtu(self, link: LinkId) -> int | None:
        """None: this transport works with any MTU."""
        return None

    def set_activity(self, activity: Activity, now: Instant) -> None:
        """See ``Transport``. Weave Net's protocol has fixed intervals."""
        self._activity = activity
        for path in self._paths.values():
            if isinstance(path.monitor, NativePathMonitor):
                path.monitor.set_idle(activity.is_idle(path.peer), now)
                self._update(path)

    def check_now(self, link: LinkId, now: Instant) -> None:
        path = self._by_link.get(link)
        if path is not None:
            path.monitor.check_now(now)
            self._update(path)

    def confirm_addresses(self, peers: Set[PeerName], now: Instant) -> None:
        """Test whether these peers still reply at the addresses in use, with or without a link."""
        for path in self._paths.values():
            if path.peer in peers and isinstance(path.monitor, NativePathMonitor):
                path.monitor.confirm_address(now)
                self._update(path)

    def stand_by(self, link: LinkId, standing_by: bool, now: Instant) -> None:
        """Set whether another transport carries the frames of this link."""
        path = self._by_link.get(link)
        if path is not None:
            path.monitor.stand_by(standing_by, now)
            self._update(path)

    def frame(self, data: bytes, now: Instant) -> None:
        """Ignored: no control frame from the TAP device is for the sleeve."""

    def status(self, link: LinkId) -> TransportStatus:
        return self._by_link[link].monitor.status()

    # Direct paths: to peers without a link

    def open_direct(
        self,
        peer: PeerName,
        short_id: ShortId | None,
        format: NativePath,
        candidates: Sequence[UdpAddress],
        now: Instant,
    ) -> PathId:
        """Open a path to a peer without a link. The peer must open the path too. ``DirectPathUp`` reports
        success.

        ``format`` has the indexes and keys, which both ends have derived from one secret. ``candidates`` are
        the addresses at which the peer may be. The end with the lower peer ID is the initiator.
        """
        setup = Setup(
            path=self._next_id(),
            conn_uid=0,  # there is no link
            is_initiator=self._me < peer,
            encrypted=format.keys is not None,
            candidates=tuple(candidates),
            short_id=short_id,
            mtu=self._mtu,
            port=self._port,
            through_nat=True,
        )
        return self._open(setup, peer, format, now, link=None).id

    def set_direct_short_id(self, path: PathId, short_id: ShortId | None, now: Instant) -> None:
        """The peer of a path without a link has another short id, or none any more."""
        known = self._paths.get(path)
        if known is not None:
            known.monitor.short_id_changed(short_id, now)
            self._update(known)

    def check_path(self, path: PathId, now: Instant) -> None:
        """Like ``check_now``, for a path without a link."""
        known = self._paths.get(path)
        if known is not None:
            known.monitor.check_now(now)
            self._update(known)

    def close_direct(self, path: PathId) -> None:
        """Close a path without a link. No more events follow for it."""
        known = self._paths.get(path)
        if known is not None and known.link is None:
            self._close(known)

    def path_status(self, path: PathId) -> TransportStatus:
        return self._paths[path].monitor.status()

    def link_of(self, path: PathId) -> LinkId | None:
        known = self._paths.get(path)
        return None if known is None else known.link

    def busy_until(self, path: PathId) -> float:
        """Until when (monotonic) a direct path is busy, so that it is not closed as idle.

        That is when frames last passed on it, or a few seconds later.
        """
        return self._paths[path].monitor.busy_until()

    # What other ends see

    def observed(self, path: PathId) -> UdpAddress | None:
        """Our address as the other end of this path sees it."""
        known = self._paths.get(path)
        return None if known is None else known.monitor.observed()

    def sightings(self) -> Mapping[PeerName, UdpAddress]:
        """Our address as each neighbour with a link sees it."""
        seen = {path.peer: path.monitor.observed() for path in self._by_link.values()}
        return {peer: endpoint for peer, endpoint in seen.items() if endpoint is not None}

    # What comes from the sockets, and time

    def arrived(self, arrival: ReceivedMessage, now: Instant) -> None:
        path = self._paths.get(arrival.path)
        if path is not None:
            path.monitor.arrived(arrival, now)
            self._update(path)

    def counted(self, counts: Mapping[PathId, PathCounters], now: Instant) -> None:
        """Set new packet counters. A path that ``counts`` lacks has had no traffic since the last call."""
        for path_id, count in counts.items():
            path = self._paths.get(path_id)
            if path is not None:
                path.monitor.counted(count, now)
                self._update(path)

    def refused(self, refusal: SendRefused, now: Instant) -> None:
        """The kernel refused to send a message because of its size."""
        path = self._paths.get(refusal.path)
        if path is not None:
            path.monitor.refused(refusal.mtu, now)
            self._update(path)

    def tick(self, now: Instant) -> None:
        for path_id in self._due_times.take(now.mono + TIMER_SLACK):
            path = self._paths[path_id]
            path.monitor.tick(now)
            self._update(path)

    def next_deadline(self) -> float:
        return self._due_times.first()

    def collect(self) -> list[TransportEvent]:
        """See ``Transport.collect``; commands for the sockets are among the events."""
        events, self._events = self._events, []
        return events

    # Inside

    def _next_id(self) -> PathId:
        self._opened += 1
        return PathId(self._opened)

    def _open(
        self,
        setup: Setup,
        peer: PeerName,
        format: NativePath | WeavePath,
        now: Instant,
        link: LinkId | None,
    ) -> _Path:
        monitor: PathMonitor
        if isinstance(format, NativePath):
            monitor = NativePathMonitor(setup, now, self.schedule)
            monitor.set_idle(self._activity.is_idle(peer), now)
        else:
            monitor = WeavePathMonitor(setup)
        path = _Path(setup.path, peer, link, monitor)
        self._paths[path.id] = path
        self._events.append(OpenPath(path.id, format))
        monitor.start(now)
        self._update(path)
        return path

    def _close(self, path: _Path) -> None:
        del self._paths[path.id]
        self._due_times.drop(path.id)
        self._events.append(ClosePath(path.id))

    def _update(self, path: _Path) -> None:
        """Schedule the path's next deadline and pass on its events, after any call of its monitor."""
        self._due_times.plan(path.id, path.monitor.next_deadline())
        for event in path.monitor.collect():
            if (translated := self._translate(path, event)) is not None:
                self._events.append(translated)

    def _translate(self, path: _Path, event: PathEvent) -> TransportEvent | None:
        """Turn a monitor's event into an event about the link or the direct path; None if it has no such
        form."""
        match event:
            case PathSilent():
                return None if path.link is None else Silent(path.link)
            case PathUp(mtu):
                return DirectPathUp(path.id, path.peer) if path.link is None else Established(path.link, mtu)
            case PathDown(reason):
                if path.link is None:
                    return DirectPathDown(path.id, path.peer, reason)
                return Lost(path.link, reason)
            case SendControlMessage(tag, payload):
                assert path.link is not None, "only links have control messages"
                return SendControl(path.link, tag, payload)
            case _:
                return event
