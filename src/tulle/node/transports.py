"""Runs the transports of this host, and tracks which of them carries frames to each neighbour.

The transports are kernel VXLAN, VXLAN inside WireGuard, and the sleeve, in order of preference. On each link,
every transport probes its own path, and reports ``Established``, ``Silent`` (a reply is overdue) or ``Lost``.

The link's ``TransportChoice`` then decides which working transport is used, and ``collect`` returns each
change with its reason. A link is established while any transport is chosen. A transport that has failed is on
*trial* when it recovers: it must work for some time before it is preferred again.
"""

import math
from collections.abc import Mapping, Sequence, Set
from dataclasses import replace

import msgspec

from tulle.datapath.due_times import DueTimes
from tulle.datapath.sleeve.commands import SleeveCommand
from tulle.datapath.tables import Hop, ShortId, TransportKind
from tulle.datapath.transport import (
    Activity,
    AddressConfirmed,
    Answered,
    DirectPathDown,
    DirectPathUp,
    Established,
    Lost,
    Neighbour,
    Remapped,
    SendControl,
    SendFrame,
    Silent,
    Transport,
    TransportState,
    TransportStatus,
    Unanswered,
)
from tulle.datapath.wireguard import WireguardTransport
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkDown, LinkId, LinkUp
from tulle.mesh.peername import PeerName
from tulle.node.transport_choice import TransportChoice
from tulle.node.wireguard_direct_paths import is_direct_path


class TransportChanged(msgspec.Struct, frozen=True):
    """The frames of this link now use another ``transport``; None: no transport works.

    ``before``: the last transport that carried the frames, even if none worked in between; None on a new
    link.
    """

    link: LinkId
    peer: PeerName
    before: str | None
    transport: str | None
    reason: str


class PathMtuIncreased(msgspec.Struct, frozen=True):
    """The path MTU of this link has increased, but the kernel still remembers the old value."""

    link: LinkId


class NoTransportYet(msgspec.Struct, frozen=True):
    """This link is new, and no transport works yet: the peer may have gone."""

    link: LinkId


class RelayPathChanged(msgspec.Struct, frozen=True):
    """The sleeve has failed or recovered on a link that uses WireGuard. Relayed frames need the sleeve."""

    link: LinkId
    works: bool


MTU_CHECK_INTERVAL = 5.0
"""Seconds between checks for increased path MTUs."""

TransportsEvent = (
    TransportChanged
    | NoTransportYet
    | RelayPathChanged
    | PathMtuIncreased
    | Established
    | Lost
    | Silent
    | Remapped
    | AddressConfirmed
    | SendFrame
    | Answered
    | Unanswered
    | SendControl
    | SleeveCommand
    | DirectPathUp
    | DirectPathDown
)


class Transports:
    """Passes link events to all transports, and keeps a ``TransportChoice`` for each link in ``choices``.

    ``transports``: the best first. ``turned_off``: for each transport that this host does not offer, the
    reason as text. ``choice.offered`` has the names of the transports that both ends of a link offer.
    """

    def __init__(self, transports: Sequence[Transport], turned_off: Mapping[str, str] | None = None) -> None:
        self._transports = {transport.name: transport for transport in transports}
        self._turned_off = turned_off or {}
        self.choices: dict[LinkId, TransportChoice] = {}
        self._reviews = DueTimes[LinkId]()  # when to reconsider the choice of each link
        # The events that wait for ``collect``, each with the name of its transport; "" if it concerns none.
        self._choice_events: list[tuple[str, TransportChanged | NoTransportYet | RelayPathChanged]] = []
        self._next_mtu_check = 0.0
        self._activity = Activity()

    def link_up(
        self, event: LinkUp, short_id: ShortId | None, now: Instant, extra_timeout: float = 0.0
    ) -> None:
        """A link is up: every transport that both ends offer starts probing its path.

        ``extra_timeout``: how many seconds longer an overloaded host waits for the first probe results.
        """
        # Hosts that trust each other's subnet send cleartext frames, even if their link has a key.
        must_encrypt = event.session_key is not None and not event.both_trusted
        neighbour = Neighbour(
            link=event.link,
            peer=event.peer,
            short_id=short_id,
            remote_ip=event.remote_ip,
            local_ip=event.local_ip,
            conn_uid=event.conn_uid,
            native=event.native,
            translated=event.translated,
            secret=must_encrypt,
            session_key=event.session_key,
            outbound=event.outbound,
            remote_port=event.remote_port,
            mesh_port=event.mesh_port,
        )
        keyless = replace(neighbour, session_key=None)  # only the sleeve needs the key, and does not keep it
        transports = self._transports_named(event.transports)
        for transport in transports:
            transport.link_up(neighbour if transport.kind is TransportKind.SLEEVE else keyless, now)
        states = {transport.name: transport.status(event.link).state for transport in transports}
        usable = [name for name, state in states.items() if state is not TransportState.UNUSABLE]
        choice = TransportChoice(keyless, event.transports, usable, now.mono, extra_timeout)
        self.choices[event.link] = choice
        self._reviews.plan(event.link, choice.next_review())

    def link_down(self, event: LinkDown, now: Instant) -> None:
        choice = self.choices.pop(event.link, None)
        if choice is not None:
            self._reviews.drop(event.link)
            for transport in self._transports_named(choice.offered):
                transport.link_down(event.link, now)

    def short_id_changed(self, link: LinkId, short_id: ShortId | None, now: Instant) -> bool:
        """Set the short id of a link's peer. Returns whether it has changed."""
        choice = self.choices[link]
        if choice.neighbour.short_id == short_id:
            return False
        choice.neighbour = replace(choice.neighbour, short_id=short_id)
        for transport in self._transports_named(choice.offered):
            transport.short_id_changed(link, short_id, now)
        return True

    def control(self, link: LinkId, index: int, tag: int, payload: bytes, now: Instant) -> None:
        """Pass a control message from the other end to the transport at ``index`` in ``choice.offered``.

        Only that transport interprets ``tag`` and ``payload``.
        """
        choice = self.choices.get(link)
        if choice is not None and index < len(choice.offered) and choice.offered[index] in self._transports:
            self._transports[choice.offered[index]].control(link, tag, payload, now)

    def set_activity(self, in_use: frozenset[PeerName], monitored: frozenset[PeerName], now: Instant) -> None:
        """Set the peers whose paths are probed every second: those whose paths are ``in_use``, and the
        ``monitored`` peers, whose failure this host must detect.
        """
        if (activity := Activity(in_use, monitored)) != self._activity:
            self._activity = activity
            for transport in self._transports.values():
                transport.set_activity(activity, now)

    def check_now(self, peers: Set[PeerName], now: Instant) -> None:
        """Probe the working links to these peers immediately."""
        for link, choice in self.choices.items():
            if choice.neighbour.peer in peers and choice.chosen is not None:
                for transport in self._transports_named(choice.offered):
                    transport.check_now(link, now)

    def index(self, link: LinkId, transport: str) -> int:
        """The index of a transport on this link, which is the same at both ends."""
        return self.choices[link].offered.index(transport)

    def frame(self, data: bytes, now: Instant) -> None:
        """Pass a frame from the TAP device to all transports. Each ignores the frames of other transports."""
        for transport in self._transports.values():
            transport.frame(data, now)

    def tick(self, now: Instant) -> None:
        """Do what is due, and return to better transports that have worked again for some time."""
        for transport in self._transports.values():
            transport.tick(now)
        for link in self._reviews.take(now.mono):
            if self.choices[link].take_doubt(now.mono):  # no transport has worked in the link's first seconds
                self._choice_events.append(("", NoTransportYet(link)))
            self._choose(link, "it has worked for a while", now)

    def next_deadline(self) -> float:
        deadlines = [transport.next_deadline() for transport in self._transports.values()]
        return min(self._reviews.first(), *deadlines)

    def kind(self, link: LinkId) -> TransportKind | None:
        choice = self.choices.get(link)
        return None if choice is None or choice.chosen is None else self._transports[choice.chosen].kind

    def chosen(self, link: LinkId) -> str | None:
        """The name of the transport in use for this link; None if there is none."""
        choice = self.choices.get(link)
        return None if choice is None else choice.chosen

    def encrypted_hop(self, link: LinkId) -> Hop | None:
        """The hop to a link's peer through the kernel's WireGuard; None if it cannot be used."""
        choice = self.choices[link]
        wireguard = self._transports.get(WireguardTransport.name)
        offered = WireguardTransport.name in choice.offered
        return wireguard.hop(link) if offered and isinstance(wireguard, WireguardTransport) else None

    def statuses(self, link: LinkId, now: float) -> list[tuple[str, TransportStatus]]:
        """The status of each transport for a link, best first. ``now`` is monotonic."""
        choice = self.choices.get(link)
        if choice is None:
            return []
        return [
            (name, _with_trial(choice, name, transport.status(link), now))
            if name in choice.offered
            else (name, self._status_if_not_offered(name))
            for name, transport in self._transports.items()
        ]

    def collect(self, now: Instant) -> list[tuple[str, TransportsEvent]]:
        """The events since the last call, each with the name of its transport.

        ``TransportChanged`` comes after the events that caused it. It replaces ``Established`` and ``Lost``,
        which are returned only for WireGuard's direct paths, as those have no ``TransportChoice``. Control
        messages for closed links are dropped.
        """
        events: list[tuple[str, TransportsEvent]] = []
        for name, transport in self._transports.items():
            for event in transport.collect():
                if isinstance(event, Established | Lost) and not is_direct_path(event.link):
                    self._update_choice(name, event, now)  # reported as ``TransportChanged``, if it matters
                elif isinstance(event, Silent):
                    self._probe_other_transports(name, event.link, now)
                    if self.chosen(event.link) == name:
                        events.append((name, event))
                elif isinstance(event, SendControl) and event.link not in self.choices:
                    pass  # its link has closed
                else:
                    events.append((name, event))
        choice_events, self._choice_events = self._choice_events, []
        return [*events, *choice_events, *self._increased_path_mtus(now.mono)]

    def _status_if_not_offered(self, name: str) -> TransportStatus:
        reason = self._turned_off.get(name, "the peer does not offer it")
        return TransportStatus(TransportState.UNUSABLE, None, None, False, reason)

    def _update_choice(self, name: str, event: Established | Lost, now: Instant) -> None:
        choice = self.choices.get(event.link)
        if choice is None:
            return
        if isinstance(event, Established):
            if choice.is_cut_off:  # no transport has worked until now
                self._probe_other_transports(name, event.link, now)
            choice.works(name, now.mono)
            self._choose(event.link, f"full-size frames pass (mtu {event.mtu})", now)
        else:
            choice.fails(name, now.mono)
            self._choose(event.link, event.reason, now)
        if choice.chosen == WireguardTransport.name and self._transports[name].kind is TransportKind.SLEEVE:
            self._choice_events.append((name, RelayPathChanged(event.link, isinstance(event, Established))))

    def _increased_path_mtus(self, now: float) -> list[tuple[str, PathMtuIncreased]]:
        """The links whose path MTU must have increased.

        On such a link, one transport fails only because its packets are too large, although another transport
        now measures an MTU that is sufficient.
        """
        if now < self._next_mtu_check:
            return []
        self._next_mtu_check = now + MTU_CHECK_INTERVAL
        increased = []
        for link, choice in self.choices.items():
            for transport in self._transports_named(choice.offered):
                needed = transport.needed_path_mtu(link)  # None unless only the MTU keeps it from working
                if needed is not None and self._path_mtu(link, choice) >= needed:
                    increased.append((transport.name, PathMtuIncreased(link)))
        return increased

    def _path_mtu(self, link: LinkId, choice: TransportChoice) -> int:
        """The path MTU measured by the transports of a link; 0 if none has."""
        statuses = (transport.status(link) for transport in self._transports_named(choice.offered))
        return max((status.path_mtu or 0 for status in statuses), default=0)

    def _probe_other_transports(self, name: str, link: LinkId, now: Instant) -> None:
        """Let all other transports probe the link now: they may have failed or recovered with ``name``."""
        choice = self.choices.get(link)
        for transport in self._transports_named(choice.offered) if choice is not None else ():
            if transport.name != name:
                transport.check_now(link, now)

    def _choose(self, link: LinkId, reason: str, now: Instant) -> None:
        """Switch a link to its best transport. ``reason`` is reported only if that is a change."""
        choice = self.choices[link]
        best, before = choice.best(now.mono), choice.chosen
        if best != before:
            choice.chosen = best
            change = TransportChanged(
                link, choice.neighbour.peer, before=choice.last, transport=best, reason=reason
            )
            choice.last = best or choice.last
            self._choice_events.append((best or before or "", change))
        self._reviews.plan(link, choice.next_review())

    def _transports_named(self, offered: Sequence[str]) -> list[Transport]:
        return [self._transports[name] for name in offered if name in self._transports]


def _with_trial(choice: TransportChoice, name: str, status: TransportStatus, now: float) -> TransportStatus:
    """Add the remaining trial time to the status of a transport that works again, but is not used yet."""
    remaining = choice.trial(name, now)
    if remaining is None:
        return status
    return replace(status, reason=f"works again; will be used if it works for {math.ceil(remaining)} s more")
