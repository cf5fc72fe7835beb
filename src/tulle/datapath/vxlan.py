"""The control side of the kernel VXLAN transport ("fastdp"): tests whether frames get through to each
neighbour.

The kernel carries the frames; this module only probes the tunnels:

- A path to a Weave Net peer is tested with Weave Net's heartbeats.
- A path to a tulle peer is tested with echoes, which the kernel at the other end answers. That detects a lost
  path within two seconds, and does not depend on the other daemon. While echoes get no reply, heartbeats are
  sent too, to show which direction fails.

Only an echo of full size shows that the path MTU is large enough. But traffic can cost money, so a working
path that carries no frames mostly gets small echoes.

This transport also sends the echoes of the failure detector (``watch``) to hosts to which the mesh has no
route. A reply shows that only their daemon is down.

Probes carry the link's ``conn_uid``, a number that both of its ends know. ``WireguardTransport`` inherits all
of this probing.
"""

import math
from collections.abc import Mapping, Set
from dataclasses import replace

import msgspec

from tulle.datapath import heartbeat
from tulle.datapath.due_times import DueTimes
from tulle.datapath.echo import OVERLOADED, SMALL, Echo, EchoMonitor, decode_reply
from tulle.datapath.heartbeat import Heartbeats
from tulle.datapath.probe_schedule import IDLE_INTERVAL, INTERVAL, LONG_FAILURE, ProbeSchedule
from tulle.datapath.tables import ShortId, TransportKind, stand_in
from tulle.datapath.tap_frame import (
    ECHO_ETHERTYPE,
    ETHERNET_HEADER,
    HEARTBEAT_ETHERTYPE,
    ControlFrame,
    Delivery,
    decode,
)
from tulle.datapath.transport import (
    TIMER_SLACK,
    Activity,
    Established,
    Lost,
    Neighbour,
    SendControl,
    SendFrame,
    Silent,
    TransportEvent,
    TransportState,
    TransportStatus,
)
from tulle.datapath.watch import FailureDetector
from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mtu import IPV6_OVERHEAD, VXLAN_OVERHEAD

ACKNOWLEDGE = 0
"""The tag of the control message "your heartbeats arrive"."""

IDLE_SIZE_CHECK = 600.0
"""Seconds between full-size echoes on a working path without traffic."""

IN_USE_FOR = 1.5 * INTERVAL
"""Seconds after a report of traffic (``used``) for which a path gets full-size echoes: long enough for its
next regular echo."""


class _Path(msgspec.Struct, eq=False):
    """The VXLAN tunnel to one neighbour: tested by echoes for a tulle peer, by heartbeats for Weave Net."""

    neighbour: Neighbour
    heartbeats: Heartbeats
    echoes: EchoMonitor
    changed_at: float
    """When the path was opened, established or lost."""
    established: bool = False  # what was last reported; ``_update_state`` makes it follow ``healthy``
    was_established: bool = False  # at any time
    silent: bool = False  # established, but the latest echoes are unanswered
    in_use_until: float = -math.inf  # see ``IN_USE_FOR``
    size_checked_at: float = -math.inf
    """When the last reply to a full-size echo arrived."""

    @property
    def link(self) -> LinkId:
        return self.neighbour.link

    def healthy(self, now: float) -> bool:
        return self.echoes.healthy if self.neighbour.native else self.heartbeats.healthy(now)

    def needs_size_check(self, now: float) -> bool:
        """Whether the next echo must have full size."""
        if not self.echoes.healthy or self.echoes.unanswered:
            return True
        return now < self.in_use_until or now >= self.size_checked_at + IDLE_SIZE_CHECK

    def due(self) -> float:
        """When to send or evaluate something."""
        if self.neighbour.native:
            return self.echoes.next_probe
        if self.established:
            return min(self.heartbeats.next_send, self.heartbeats.silent_at())
        return self.heartbeats.next_send


class VxlanTransport:
    """Implements ``transport.Transport``. ``mtu`` is the overlay's, ``port`` the UDP port of the tunnels.

    That port is one above the mesh port. ``watch_uid`` marks the failure detector's echoes. It is random, so
    that replies to an earlier run's echoes are ignored.
    """

    name = "fastdp"
    kind = TransportKind.VXLAN

    def __init__(
        self,
        self_id: ShortId | None,
        mtu: int,
        port: int,
        watch_uid: int,
        schedule: ProbeSchedule | None = None,
    ) -> None:
        self._schedule = schedule or ProbeSchedule()
        self._activity = Activity()  # decides how often a path is probed; ``used`` decides the echoes' size
        self._self_id = self_id
        self._mtu = mtu
        self._port = port
        self._reported_port = port
        """The UDP port that error messages name, because firewalls must let it through. The WireGuard
        subclass changes it."""
        self._paths: dict[LinkId, _Path] = {}
        self._due_times = DueTimes[LinkId]()  # ``_Path.due`` of each path
        self._by_short_id: dict[ShortId, list[_Path]] = {}
        """A peer has two paths while a link replaces a direct path. ``conn_uid`` tells their frames apart."""
        self._watch = FailureDetector()
        self._watch_uid = watch_uid
        self._events: list[TransportEvent] = []

    # Called by the node

    def link_up(self, neighbour: Neighbour, now: Instant) -> None:
        path = _Path(neighbour, Heartbeats(now.mono), EchoMonitor(now.mono, self._schedule), now.mono)
        self._paths[neighbour.link] = path
        if neighbour.short_id is not None:
            self._by_short_id.setdefault(neighbour.short_id, []).append(path)
        self._probe(path, now.mono)

    def link_down(self, link: LinkId, now: Instant) -> None:
        path = self._paths.pop(link, None)
        if path is not None:
            self._due_times.drop(link)
            self._unindex(path)

    def short_id_changed(self, link: LinkId, short_id: ShortId | None, now: Instant) -> None:
        """See ``Transport``. The path is still the same, so its state is kept."""
        path = self._paths.get(link)
        if path is None or path.neighbour.short_id == short_id:
            return
        self._unindex(path)
        path.neighbour = replace(path.neighbour, short_id=short_id)
        if short_id is not None:
            self._by_short_id.setdefault(short_id, []).append(path)
        path.heartbeats.next_send = min(path.heartbeats.next_send, now.mono + heartbeat.FAST)
        path.echoes.next_probe = now.mono
        self._review(path, now.mono)

    def restart(self, link: LinkId, neighbour: Neighbour, reason: str, now: Instant) -> None:
        """The path of this link has changed for this reason: test it from the beginning."""
        path = self._paths[link]
        if path.established:
            path.established = False
            self._events.append(Lost(link, reason))
        path.neighbour = neighbour
        path.heartbeats, path.echoes = Heartbeats(now.mono), EchoMonitor(now.mono, self._schedule)
        path.changed_at = now.mono
        self._probe(path, now.mono)

    def own_short_id(self, short_id: ShortId, now: Instant) -> None:
        self._self_id = short_id

    def watch(
        self,
        targets: Mapping[ShortId, bool],
        now: Instant,
        suspects: Set[ShortId] = frozenset(),
        has_routes: bool = True,
    ) -> None:
        """Set the hosts that the failure detector watches with echoes.

        The value in ``targets`` is True if a host's echoes must go over relays. ``suspects`` have just missed
        other probes, so they fail after fewer echoes. ``has_routes``: the mesh has a route to at least one
        host.
        """
        self._watch.set_targets(targets, suspects, now.mono)
        self._watch.has_routes = has_routes

    def set_activity(self, activity: Activity, now: Instant) -> None:
        self._activity = activity
        for path in self._paths.values():
            if not self._unusable_reason(path.neighbour):
                self._set_intervals(path, now.mono)
                self._due_times.plan(path.link, path.due())

    def used(self, next_hops: Set[str], now: Instant) -> None:
        """The paths to these addresses carry enough traffic for the MTU to matter, so they get full-size
        echoes."""
        for path in self._paths.values():
            if path.neighbour.remote_ip in next_hops:
                path.in_use_until = now.mono + IN_USE_FOR

    def control(self, link: LinkId, tag: int, payload: bytes, now: Instant) -> None:
        """Handle the only control message, which says that the other end has received our heartbeats."""
        path = self._paths.get(link)
        if path is not None and tag == ACKNOWLEDGE:
            path.heartbeats.acknowledge(now.mono)
            self._review(path, now.mono)

    def needed_path_mtu(self, link: LinkId) -> int | None:
        """The underlay MTU that a path needs, if only small echoes pass; otherwise None."""
        path = self._paths.get(link)
        if path is None or path.established or not path.echoes.small_passes:
            return None
        is_ipv6 = ":" in path.neighbour.remote_ip
        return self._mtu + VXLAN_OVERHEAD + (IPV6_OVERHEAD if is_ipv6 else 0)

    def check_now(self, link: LinkId, now: Instant) -> None:
        path = self._paths.get(link)
        if path is not None and path.neighbour.native:
            path.echoes.check_now(now.mono)
            path.echoes.retry_now(now.mono)
            self._due_times.plan(link, path.due())

    def frame(self, data: bytes, now: Instant) -> None:
        """Handle a heartbeat, or a reply to an echo."""
        try:
            frame = decode(data)
        except BadMessage:
            return
        if frame.dst != self._self_id:
            return
        if frame.ethertype == HEARTBEAT_ETHERTYPE:
            self._heartbeat(frame, now.mono)
        elif frame.ethertype == ECHO_ETHERTYPE:
            self._echo_reply(frame, now.mono)

    def tick(self, now: Instant) -> None:
        """Send what is due, and evaluate missing replies."""
        for link in self._due_times.take(now.mono + TIMER_SLACK):
            self._probe(self._paths[link], now.mono)
        self._probe_watched(now.mono)

    def next_deadline(self) -> float:
        return min(self._watch.next_deadline(), self._due_times.first())

    def status(self, link: LinkId) -> TransportStatus:
        """The status of a link. Raises KeyError if it is closed."""
        path = self._paths[link]
        reason = self._unusable_reason(path.neighbour)
        if reason:
            is_permanent = self._permanent_reason(path.neighbour)
            state = TransportState.UNUSABLE if is_permanent else TransportState.TRYING
            return TransportStatus(state, mtu=None, rtt=None, encrypted=False, reason=reason)
        if path.established:
            state, rtt, loss = TransportState.ESTABLISHED, path.echoes.rtt, path.echoes.loss
            return TransportStatus(state, mtu=self._mtu, rtt=rtt, encrypted=False, reason="", loss=loss)
        state = TransportState.LOST if path.was_established else TransportState.TRYING
        if path.neighbour.translated and not path.was_established:  # there is NAT between the hosts
            state = TransportState.UNUSABLE
        return TransportStatus(
            state, mtu=None, rtt=path.echoes.rtt, encrypted=False, reason=self._failure_reason(path)
        )

    def collect(self) -> list[TransportEvent]:
        events, self._events = self._events, []
        return [*events, *self._watch.collect()]

    # Received frames

    def _heartbeat(self, frame: ControlFrame, now: float) -> None:
        paths = self._by_short_id.get(frame.src, ())
        matching = (path for path in paths if heartbeat.is_valid(frame.payload, path.neighbour.conn_uid))
        path = next(matching, None)
        if path is None or self._permanent_reason(path.neighbour):  # it belongs to another transport
            return
        should_acknowledge = path.heartbeats.hear(now)
        if should_acknowledge:
            self._events.append(SendControl(path.link, ACKNOWLEDGE, b""))
        self._review(path, now)

    def _echo_reply(self, frame: ControlFrame, now: float) -> None:
        try:
            echo = decode_reply(frame.payload)
        except BadMessage:
            return
        if echo.uid == self._watch_uid:
            self._watch.answered(frame.src, now)
            return
        paths = self._by_short_id.get(frame.src, ())
        path = next((path for path in paths if echo.uid == path.neighbour.conn_uid), None)
        if path is None or frame.remote_ip != _sender(path.neighbour):
            return  # the reply has come over a relay, or belongs to another transport
        if echo.size == self._full_size:
            path.size_checked_at = now
        path.echoes.answered(echo.sequence, now)
        self._review(path, now)

    # Sent frames

    def _probe(self, path: _Path, now: float) -> None:
        if not self._unusable_reason(path.neighbour):
            if self._wants_heartbeat(path) and path.heartbeats.send(now):
                size = self._full_size
                self._send(path, HEARTBEAT_ETHERTYPE, heartbeat.encode(path.neighbour.conn_uid, size))
            if path.neighbour.native:
                self._send_echoes(path, now)
        else:  # send nothing; look again later if the reason can go away
            again = math.inf if self._permanent_reason(path.neighbour) else now + heartbeat.SLOW
            path.heartbeats.next_send = path.echoes.next_probe = again
        self._review(path, now)

    def _wants_heartbeat(self, path: _Path) -> bool:
        """Whether to send heartbeats. If a native peer answers no echoes, they show which direction fails."""
        return not path.neighbour.native or path.echoes.unanswered

    def _set_intervals(self, path: _Path, now: float) -> None:
        """Set how often this path is probed.

        An idle peer is probed less often. A path that has been down for long is rarely retried unless its
        peer is in use: a firewall may block the path for ever, and the sleeve monitors that peer meanwhile.
        """
        peer, echoes = path.neighbour.peer, path.echoes
        echoes.set_interval(IDLE_INTERVAL if self._activity.is_idle(peer) else INTERVAL, now)
        is_long_unchanged = now > path.changed_at + LONG_FAILURE  # for long either working or down
        if is_long_unchanged and peer not in self._activity.in_use:
            echoes.min_retry = 0.0 if echoes.healthy else IDLE_INTERVAL  # seconds between retries
        elif echoes.min_retry:  # the retries were slowed down, and the reason for that is gone
            echoes.min_retry = 0.0
            echoes.retry_now(now)

    def _send_echoes(self, path: _Path, now: float) -> None:
        self._set_intervals(path, now)
        for sequence, full in path.echoes.due_probes(now):
            # Only ``full`` probes decide whether the path works. They are small if the MTU is known to fit.
            size = self._full_size if full and path.needs_size_check(now) else SMALL
            self._send(path, ECHO_ETHERTYPE, Echo(path.neighbour.conn_uid, sequence, size).encode())

    def _probe_watched(self, now: float) -> None:
        for short_id, over_relays in self._watch.due_echoes(now):
            if self._self_id is not None:
                payload = Echo(self._watch_uid, 0, SMALL).encode()
                delivery = Delivery.ROUTED if over_relays else Delivery.DIRECT
                frame = ControlFrame(short_id, self._self_id, ECHO_ETHERTYPE, payload, delivery=delivery)
                self._events.append(SendFrame(frame.encode()))

    def _send(self, path: _Path, ethertype: int, payload: bytes) -> None:
        short_id = path.neighbour.short_id
        if short_id is not None and self._self_id is not None:
            frame = ControlFrame(short_id, self._self_id, ethertype, payload)
            self._events.append(SendFrame(frame.encode()))

    @property
    def _full_size(self) -> int:
        return self._mtu + ETHERNET_HEADER

    # State

    def _review(self, path: _Path, now: float) -> None:
        """Update the state of a path, and schedule its next probe."""
        self._update_state(path, now)
        self._due_times.plan(path.link, path.due())

    def _update_state(self, path: _Path, now: float) -> None:
        """Report if a path works now, has failed, or does not reply at the moment."""
        silent = path.established and path.echoes.unanswered
        if silent and not path.silent:
            self._events.append(Silent(path.link))
        path.silent = silent
        healthy = path.healthy(now) and not self._unusable_reason(path.neighbour)
        if healthy == path.established:
            return
        path.established, path.changed_at = healthy, now
        if healthy:
            path.was_established = True
            self._events.append(Established(path.link, self._mtu))
        else:
            no_answer = f"packets of full size are no longer answered on UDP port {self._reported_port}"
            self._events.append(Lost(path.link, self._unusable_reason(path.neighbour) or no_answer))

    def _unusable_reason(self, neighbour: Neighbour) -> str:
        """Why this transport cannot be used with a neighbour now; "" if it can."""
        if reason := self._permanent_reason(neighbour):
            return reason
        if neighbour.short_id is None:
            return "the peer has no short id"
        return "" if self._self_id is not None else "we have no short id yet"

    def _permanent_reason(self, neighbour: Neighbour) -> str:
        """Why this transport can never be used with a neighbour; "" if it may be."""
        if neighbour.secret:  # a flag, not a key
            return "frames to this peer must be encrypted, and the kernel path cannot (see --trusted-subnets)"
        if "%" in neighbour.remote_ip:  # a link-local address, with its zone
            return "the peer's address exists on one interface only, which tunnels cannot use"
        return self._other_port(neighbour)

    def _other_port(self, neighbour: Neighbour) -> str:
        """The error text if the neighbour uses another mesh port than we do; otherwise ""."""
        theirs, ours = neighbour.mesh_port, self._port - 1
        if theirs not in (None, ours):  # None: the neighbour does not announce its port
            return f"the peer uses --port {theirs} and we {ours}: tunnels need the same port on all hosts"
        return ""

    def _failure_reason(self, path: _Path) -> str:
        """Why a usable path is not established: the most specific cause that the probes show."""
        port = self._reported_port
        if path.neighbour.translated and not path.was_established:
            return f"a router between translates addresses (NAT) and does not pass UDP port {port}"
        heard = path.heartbeats.heard is not None  # a heartbeat of the peer has arrived
        if path.neighbour.native and path.echoes.small_passes:
            return (
                f"packets of full size ({self._mtu} bytes) do not pass, small ones do: the MTU of the"
                " underlay is too small (see --mtu)"
            )
        if heard and not path.was_established:
            return f"frames from the peer arrive, ours do not: UDP port {port} is blocked on the path to it"
        if path.echoes.replies_late:
            return OVERLOADED
        if path.heartbeats.acknowledged and not path.neighbour.native:  # our heartbeats have arrived there
            return f"no heartbeat from the peer on UDP port {port}"
        return f"no answer from the peer on UDP port {port}; a firewall between may block it"

    def _unindex(self, path: _Path) -> None:
        short_id = path.neighbour.short_id
        if short_id is not None:
            self._by_short_id[short_id].remove(path)
            if not self._by_short_id[short_id]:
                del self._by_short_id[short_id]


def _sender(neighbour: Neighbour) -> str:
    """The sender address that this neighbour's frames have when the daemon reads them from the TAP device.
    For an IPv6 neighbour, it is an IPv4 placeholder that is made from the short id.
    """
    if ":" not in neighbour.remote_ip or neighbour.short_id is None:
        return neighbour.remote_ip
    return stand_in(neighbour.short_id)
