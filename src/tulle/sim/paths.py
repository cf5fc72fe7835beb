"""Delay, loss and reachability between simulated hosts."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random


@dataclass(frozen=True, slots=True)
class Quality:
    """One direction of a path. Times are in seconds, probabilities from 0 to 1.

    ``loss`` drops frames, and delays streams by a retransmission. ``duplicate`` doubles frames. ``reorder``
    delays single frames by up to ten latencies; streams always keep their order.
    """

    latency: float = 0.001
    spread: float = 0.0
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0


RETRANSMISSION = 0.2
"""Seconds until lost data of a stream is sent again for the first time."""


class Paths:
    """All paths of the underlay. Hosts are identified by their IP addresses.

    A packet passes if both hosts are in the same group, and this direction is not blocked.
    """

    def __init__(self, quality: Quality, rng: Random) -> None:
        self._quality = quality
        self._rng = rng
        self.datagrams = 0
        """How many frames and datagrams were sent."""
        self._blocked: set[tuple[str, str]] = set()
        self._groups: dict[str, int] = {}
        self._no_tunnels: set[frozenset[str]] = set()
        self._no_datagrams: set[frozenset[str]] = set()

    # -- what is wrong with them

    def set_quality(self, quality: Quality) -> None:
        self._quality = quality

    def block(self, source: str, target: str) -> None:
        """Block one direction."""
        self._blocked.add((source, target))

    def unblock(self, source: str, target: str) -> None:
        """End ``block``."""
        self._blocked.discard((source, target))

    def partition(self, groups: Sequence[Iterable[str]]) -> None:
        """Packets pass only within a group. Hosts in no group form one more group."""
        self._groups = {ip: number for number, group in enumerate(groups, 1) for ip in group}

    def filter(self, first: str, other: str, datagrams: bool) -> None:
        """Block the kernel's tunnels between two hosts, and with ``datagrams`` all UDP; streams pass."""
        self._no_tunnels.add(frozenset((first, other)))
        if datagrams:
            self._no_datagrams.add(frozenset((first, other)))

    def heal(self) -> None:
        """Remove all interruptions."""
        self._groups = {}
        for broken in (self._blocked, self._no_tunnels, self._no_datagrams):
            broken.clear()

    @property
    def are_intact(self) -> bool:
        return not (self._groups or self._blocked or self._no_tunnels)

    # -- what becomes of a packet

    def passes(self, source: str, target: str) -> bool:
        """Whether packets pass in this direction now."""
        groups = self._groups
        if groups and groups.get(source, 0) != groups.get(target, 0):
            return False
        return (source, target) not in self._blocked

    def both_ways(self, first: str, other: str) -> bool:
        """Whether packets pass in both directions."""
        return self.passes(first, other) and self.passes(other, first)

    def tunnels_pass(self, source: str, target: str) -> bool:
        """Whether frames of the kernel's tunnels pass in this direction now."""
        return frozenset((source, target)) not in self._no_tunnels and self.passes(source, target)

    def datagrams_pass(self, source: str, target: str) -> bool:
        """Whether the sleeve's datagrams pass in this direction now."""
        return frozenset((source, target)) not in self._no_datagrams and self.passes(source, target)

    def delay(self, source: str, target: str) -> float:
        """The delay of the next data of a stream, in seconds."""
        quality = self._quality
        delay = quality.latency
        if quality.spread:
            delay += quality.spread * self._rng.random()
        pause = RETRANSMISSION
        while quality.loss and self._rng.random() < quality.loss and pause < 5.0:
            delay += pause
            pause *= 2
        return delay

    def frame_delays(self, source: str, target: str) -> tuple[float, ...]:
        """The delay of each copy of a frame, in seconds; none if it is lost."""
        self.datagrams += 1
        quality = self._quality
        if not (quality.spread or quality.loss or quality.duplicate or quality.reorder):
            return (quality.latency,)
        rng = self._rng
        if rng.random() < quality.loss:
            return ()
        copies = 2 if rng.random() < quality.duplicate else 1
        return tuple(self._frame_delay(quality) for _ in range(copies))

    def _frame_delay(self, quality: Quality) -> float:
        delay = quality.latency + quality.spread * self._rng.random()
        if self._rng.random() < quality.reorder:
            delay += 10 * quality.latency * self._rng.random()
        return delay
