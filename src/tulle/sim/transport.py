"""A simulated transport that asks the simulated underlay instead of sending frames.

The real transport probes each path with two echoes per second. With 300 hosts, that would take nearly all the
time of a simulation. This transport reports what the echoes would find, with the same delay.
"""

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass

from tulle.datapath.due_times import DueTimes
from tulle.datapath.tables import ShortId, TransportKind
from tulle.datapath.transport import (
    Activity,
    Established,
    Lost,
    Neighbour,
    TransportEvent,
    TransportState,
    TransportStatus,
)
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mtu import DEFAULT_MTU

FOUND_AFTER = 0.05
"""Seconds until echoes have shown that a path works."""
LOST_AFTER = 1.6
"""Seconds until missing echo replies have shown that a path is broken."""


@dataclass(slots=True)
class _Path:
    neighbour: Neighbour
    works: bool = False


class SimulatedTransport:
    """A ``datapath.transport.Transport`` that sends no probes: it calls ``reaches``, which returns whether
    frames pass in both directions between two IP addresses now.
    """

    name = "fastdp"
    kind = TransportKind.VXLAN

    def __init__(self, reaches: Callable[[str, str], bool]) -> None:
        self._reaches = reaches
        self._paths: dict[LinkId, _Path] = {}
        self._checks = DueTimes[LinkId]()
        self._events: list[TransportEvent] = []

    def paths_changed(self, now: Instant) -> None:
        """The underlay has changed: schedule a check of each affected path, when echoes would notice."""
        for link, path in self._paths.items():
            works = self._reaches(path.neighbour.local_ip, path.neighbour.remote_ip)
            if works != path.works and link not in self._checks:
                self._checks.plan(link, now.mono + (FOUND_AFTER if works else LOST_AFTER))

    def link_up(self, neighbour: Neighbour, now: Instant) -> None:
        self._paths[neighbour.link] = _Path(neighbour)
        self._checks.plan(neighbour.link, now.mono + FOUND_AFTER)

    def link_down(self, link: LinkId, now: Instant) -> None:
        self._paths.pop(link, None)
        self._checks.drop(link)

    def short_id_changed(self, link: LinkId, short_id: ShortId | None, now: Instant) -> None:
        """Ignored: this transport uses no short ids."""

    def own_short_id(self, short_id: ShortId, now: Instant) -> None:
        """Ignored: this transport uses no short ids."""

    def watch(
        self, targets: Mapping[ShortId, bool], now: Instant, suspects: Set[ShortId], has_routes: bool
    ) -> None:
        """Ignored: vanished peers never reply here, and are forgotten in time."""

    def set_activity(self, activity: Activity, now: Instant) -> None:
        """Ignored: there are no probes."""

    def used(self, next_hops: Set[str], now: Instant) -> None:
        """Ignored: there are no probes."""

    def check_now(self, link: LinkId, now: Instant) -> None:
        """Ignored: ``paths_changed`` reports every change."""

    def control(self, link: LinkId, tag: int, payload: bytes, now: Instant) -> None:
        """Ignored: the other end sends nothing."""

    def frame(self, data: bytes, now: Instant) -> None:
        """Ignored: there are no frames."""

    def tick(self, now: Instant) -> None:
        """Check the paths that are due."""
        for link in self._checks.take(now.mono):
            path = self._paths[link]
            works = self._reaches(path.neighbour.local_ip, path.neighbour.remote_ip)
            if works != path.works:
                path.works = works
                self._events.append(Established(link, DEFAULT_MTU) if works else Lost(link, "no frames pass"))

    def next_deadline(self) -> float:
        return self._checks.first()

    def status(self, link: LinkId) -> TransportStatus:
        if self._paths[link].works:
            return _status(TransportState.ESTABLISHED, mtu=DEFAULT_MTU)
        if self._paths[link].neighbour.translated:
            return _status(TransportState.UNUSABLE, reason="a router translates addresses")
        return _status(TransportState.TRYING, reason="no frames pass")

    def needed_path_mtu(self, link: LinkId) -> int | None:
        """None: all paths have the same MTU."""
        return None

    def collect(self) -> list[TransportEvent]:
        events, self._events = self._events, []
        return events


def _status(state: TransportState, mtu: int | None = None, reason: str = "") -> TransportStatus:
    return TransportStatus(state, mtu, rtt=None, encrypted=False, reason=reason)
