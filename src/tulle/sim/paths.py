"""Delay, loss and reachability between simulated hosts."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from random import Random

from tulle.mesh.tcp_options import MSS


@dataclass(frozen=True, slots=True)
class Quality:
    """One direction of a path. Times are in seconds, probabilities from 0 to 1.

    ``loss`` drops frames, and delays streams by a retransmission. ``duplicate`` doubles frames. ``reorder``
    delays single frames by up to ten latencies; streams always keep their order. ``spread`` is the jitter.
    """

    latency: float = 0.001
    spread: float = 0.0
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0


RETRANSMISSION = 0.2
"""Seconds until lost data of a stream is sent again for the first time."""
ETHERNET_MTU = 1500
_MAX_SEGMENT = MSS + 60
"""Bytes of a stream's largest packet, with IPv6."""
MTU_EXPIRY = 600.0
"""Seconds for which a kernel remembers the MTU in an ICMP error, as Linux does."""


class Paths:
    """The faults of the underlay, and what they do to a packet. Hosts are identified by their IP addresses.

    A packet passes if both hosts are in the same group of a partition, and its direction is not blocked.
    Firewalls can also drop one kind of traffic: *streams* (TCP), *tunnels* (the kernel's plain VXLAN), or
    *datagrams* (other UDP).
    """

    def __init__(self, quality: Quality, rng: Random) -> None:
        self._quality = quality
        self._rng = rng
        self.datagrams = 0
        """How many frames and datagrams were sent."""
        self._blocked: set[tuple[str, str]] = set()
        self._groups: dict[str, int] = {}  # each host's side of the partition
        self._no_tunnels: set[frozenset[str]] = set()
        self._no_datagrams: set[frozenset[str]] = set()
        self._no_streams: set[frozenset[str]] = set()
        self._uplink_qualities: dict[str, Quality] = {}
        self._uplink_mtus: dict[str, int] = {}
        self._sends_icmp: set[str] = set()  # the hosts whose uplink reports packets that are too large
        self._learned_mtus: dict[tuple[str, str], tuple[int, float]] = {}
        """By source and target: the path MTU that the source's kernel has learned from ICMP, and when it
        expires. It outlasts ``heal``.
        """

    # -- faults

    def set_quality(self, quality: Quality) -> None:
        self._quality = quality

    def block(self, source: str, target: str) -> None:
        self._blocked.add((source, target))

    def unblock(self, source: str, target: str) -> None:
        self._blocked.discard((source, target))

    def partition(self, groups: Sequence[Iterable[str]]) -> None:
        """Packets pass only within a group. Hosts in no group form one more group."""
        self._groups = {ip: number for number, group in enumerate(groups, 1) for ip in group}

    def filter(self, first: str, other: str, datagrams: bool) -> None:
        """Block the kernel's tunnels between two hosts, and with ``datagrams`` all UDP; streams pass."""
        self._no_tunnels.add(frozenset((first, other)))
        if datagrams:
            self._no_datagrams.add(frozenset((first, other)))

    def filter_streams(self, first: str, other: str) -> None:
        """Block TCP between two hosts; UDP passes."""
        self._no_streams.add(frozenset((first, other)))

    def degrade(self, ip: str, quality: Quality) -> None:
        """All paths of this host have this quality."""
        self._uplink_qualities[ip] = quality

    def limit_mtu(self, ip: str, mtu: int, icmp: bool = False) -> None:
        """All paths of this host drop larger packets, with or without an ICMP error."""
        self._uplink_mtus[ip] = mtu
        self._sends_icmp = self._sends_icmp | {ip} if icmp else self._sends_icmp - {ip}

    def forget_mtus(self, sources: Collection[str]) -> None:
        """A kernel forgets what ICMP errors have told it."""
        self._learned_mtus = {path: mtu for path, mtu in self._learned_mtus.items() if path[0] not in sources}

    def readdress(self, old: str, new: str) -> None:
        """The faults of a host's old address also apply to its new address."""

        def renamed(ip: str) -> str:
            return new if ip == old else ip

        self._blocked |= {(renamed(source), renamed(target)) for source, target in self._blocked}
        for pairs in (self._no_tunnels, self._no_datagrams, self._no_streams):
            pairs.update([frozenset(map(renamed, pair)) for pair in pairs])
        self._groups |= {renamed(ip): group for ip, group in self._groups.items()}
        self._uplink_qualities |= {renamed(ip): quality for ip, quality in self._uplink_qualities.items()}
        self._uplink_mtus |= {renamed(ip): mtu for ip, mtu in self._uplink_mtus.items()}
        self._sends_icmp |= set(map(renamed, self._sends_icmp))

    def heal(self) -> None:
        self._groups, self._uplink_qualities, self._uplink_mtus, self._sends_icmp = {}, {}, {}, set()
        for broken in (self._blocked, self._no_tunnels, self._no_datagrams, self._no_streams):
            broken.clear()

    @property
    def are_intact(self) -> bool:
        # ``_no_datagrams`` is a subset of ``_no_tunnels``.
        is_blocked = self._groups or self._blocked or self._no_tunnels or self._no_streams
        return not (is_blocked or self._uplink_qualities or self._uplink_mtus)

    def is_degraded(self, ip: str) -> bool:
        return ip in self._uplink_qualities

    # -- what becomes of a packet

    def passes(self, source: str, target: str) -> bool:
        """Whether packets pass in this direction now."""
        groups = self._groups
        if groups and groups.get(source, 0) != groups.get(target, 0):
            return False
        return (source, target) not in self._blocked

    def both_ways(self, first: str, other: str) -> bool:
        return self.passes(first, other) and self.passes(other, first)

    def mtu(self, first: str, other: str) -> int:
        mtus = self._uplink_mtus
        return min(mtus.get(first, ETHERNET_MTU), mtus.get(other, ETHERNET_MTU)) if mtus else ETHERNET_MTU

    def fits_tunnel(self, source: str, target: str, size: int, now: float) -> bool:
        """Whether a VXLAN packet fits both the path's MTU and the MTU that its sender has learned.

        A packet that is too large may cause an ICMP error, from which the kernel learns. This applies only to
        VXLAN: the sleeve's probes ignore what the kernel has learned.
        """
        learned, until = self._learned_mtus.get((source, target), (ETHERNET_MTU, 0.0))
        if now < until and size > learned:
            return False
        mtu = self.mtu(source, target)
        if size > mtu and self.passes(source, target) and self._sends_icmp & {source, target}:
            self._learned_mtus[source, target] = mtu, now + MTU_EXPIRY
        return size <= mtu

    def allows_streams(self, first: str, other: str) -> bool:
        """Like ``streams_pass``, but ignores the MTU."""
        return self.both_ways(first, other) and frozenset((first, other)) not in self._no_streams

    def segments_pass(self, source: str, target: str) -> bool:
        """Whether the mesh's TCP segments pass in this direction now."""
        if self._no_streams and frozenset((source, target)) in self._no_streams:
            return False
        return self.passes(source, target) and self.mtu(source, target) >= _MAX_SEGMENT

    def streams_pass(self, first: str, other: str) -> bool:
        """Whether a TCP connection of the mesh works now: its segments pass in both directions."""
        return self.segments_pass(first, other) and self.segments_pass(other, first)

    def tunnels_pass(self, source: str, target: str) -> bool:
        """Whether frames of the kernel's tunnels pass in this direction now."""
        return frozenset((source, target)) not in self._no_tunnels and self.passes(source, target)

    def datagrams_pass(self, source: str, target: str) -> bool:
        """Whether the sleeve's datagrams pass in this direction now."""
        return frozenset((source, target)) not in self._no_datagrams and self.passes(source, target)

    def delay(self, source: str, target: str) -> float:
        """The delay of the next data of a stream, in seconds."""
        quality = self._quality_of(source, target)
        delay = quality.latency
        if quality.spread:
            delay += quality.spread * self._rng.random()
        pause = RETRANSMISSION  # each loss adds a pause, which doubles; after five the data always arrives
        while quality.loss and self._rng.random() < quality.loss and pause < 5.0:
            delay += pause
            pause *= 2
        return delay

    def frame_delays(self, source: str, target: str) -> tuple[float, ...]:
        """The delay of each copy of a frame, in seconds; none if it is lost."""
        self.datagrams += 1
        quality = self._quality_of(source, target)
        if not (quality.spread or quality.loss or quality.duplicate or quality.reorder):
            return (quality.latency,)
        rng = self._rng
        if rng.random() < quality.loss:
            return ()
        copies = 2 if rng.random() < quality.duplicate else 1
        return tuple(self._frame_delay(quality) for _ in range(copies))

    def _quality_of(self, source: str, target: str) -> Quality:
        uplinks = self._uplink_qualities
        return (uplinks.get(source) or uplinks.get(target, self._quality)) if uplinks else self._quality

    def _frame_delay(self, quality: Quality) -> float:
        delay = quality.latency + quality.spread * self._rng.random()
        if self._rng.random() < quality.reorder:
            delay += 10 * quality.latency * self._rng.random()
        return delay
