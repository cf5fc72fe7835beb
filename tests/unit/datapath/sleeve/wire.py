"""Two ends of paths on a virtual network that loses, delays, shortens and rewrites, and a virtual clock."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from tulle.datapath.sleeve.commands import (
    ClosePath,
    NativePath,
    OpenPath,
    PathCounters,
    PathId,
    ReceivedMessage,
    SendMessage,
    UdpAddress,
    UsePath,
)
from tulle.datapath.sleeve.transport import SleeveTransport
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import Neighbour, Silent, TransportEvent
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName

LINK = LinkId(1)
PORT = 6783


@dataclass
class End:
    """One host: its transport, its address, and what the sockets' side would know."""

    transport: SleeveTransport
    at: UdpAddress
    open: dict[PathId, NativePath] = field(default_factory=dict)
    target: UsePath | None = None
    news: list[TransportEvent] = field(default_factory=list)
    overdue_replies: int = 0
    sent: Counter[PathId] = field(default_factory=Counter)
    received: Counter[PathId] = field(default_factory=Counter)

    def path_with(self, index: int) -> PathId | None:
        found = (path for path, native in self.open.items() if native.receive_index == index)
        return next(found, None)


@dataclass
class Datagram:
    arrives: float
    sender: End
    source: UdpAddress
    target: UdpAddress
    index: int
    message: bytes
    size: int


class Wire:
    """The network between two ends. ``mtu`` is per direction, in bytes of UDP payload.

    ``rewrite`` is what a NAT does to the source of what the first end sends; answers to a mapping that is
    gone are lost.
    """

    def __init__(self, seed: int = 1, now: float = 1000.0) -> None:
        self.now = Instant(now, now)
        self.rng = Random(seed)
        self.loss = 0.0
        self.delay = 0.01
        self.jitter = 0.0
        self.most = {0: 1472, 1: 1472}
        self.blocked: set[int] = set()
        self.frames_are_small, self.small = False, [0, 0]
        self.mapping: UdpAddress | None = None
        self.ends = [
            End(SleeveTransport(PeerName(name), 1376, PORT), UdpAddress(f"10.0.0.{name}", PORT))
            for name in (1, 2)
        ]
        self.datagrams = 0
        self._flight: list[Datagram] = []
        self._beat = now
        self.tap: Callable[[Datagram], None] = lambda _: None

    def link(self, key: bytes | None = None, secret: bool = True) -> None:
        """The two have a link; the first dialled."""
        for side, end in enumerate(self.ends):
            far = self.ends[1 - side]
            near = Neighbour(
                link=LINK,
                peer=PeerName(2 - side),
                short_id=ShortId(12 - side),
                remote_ip=far.at.ip,
                local_ip=end.at.ip,
                conn_uid=77,
                native=True,
                secret=key is not None and secret,
                session_key=key,
                outbound=side == 0,
                remote_port=PORT,
            )
            end.transport.link_up(near, self.now)
        self.settle()

    def run(self, seconds: float, flow: int = 0) -> None:
        """Let time pass; ``flow`` datagrams of frames go each way every 100 ms."""
        until = self.now.mono + seconds
        while True:
            due = min([end.transport.next_deadline() for end in self.ends])
            flight = min((datagram.arrives for datagram in self._flight), default=until)
            step = min(max(due, self.now.mono + 0.0005), flight, self._beat, until)
            self._pass_to(step)
            if step >= self._beat:
                self._beat += 0.1
                self._flow(flow)
            self._deliver()
            for end in self.ends:
                end.transport.tick(self.now)
            self.settle()
            if step >= until:
                return

    def settle(self) -> None:
        for side, end in enumerate(self.ends):
            for event in end.transport.collect():
                self._do(side, end, event)

    def _pass_to(self, mono: float) -> None:
        self.now = self.now.later(max(0.0, mono - self.now.mono))

    def _do(self, side: int, end: End, event: TransportEvent) -> None:
        match event:
            case OpenPath(path, NativePath() as native):
                end.open[path] = native
            case ClosePath(path):
                del end.open[path]
            case UsePath():
                end.target = event
            case SendMessage(path, endpoint, message, size):
                self.datagrams += 1
                end.sent[path] += 1
                self._send(side, end, path, endpoint, message, max(size, len(message) + 16))
            case Silent():
                end.overdue_replies += 1
            case _:
                end.news.append(event)

    def _send(
        self, side: int, end: End, path: PathId, endpoint: UdpAddress, message: bytes, size: int
    ) -> None:
        source = self.mapping if side == 0 and self.mapping else end.at
        delay = self.delay + self.rng.random() * self.jitter
        datagram = Datagram(
            self.now.mono + delay, end, source, endpoint, end.open[path].send_index, message, size
        )
        self.tap(datagram)
        if side not in self.blocked and size <= self.most[side] and self.rng.random() >= self.loss:
            self._flight.append(datagram)

    def _deliver(self) -> None:
        ready = [datagram for datagram in self._flight if datagram.arrives <= self.now.mono]
        self._flight = [datagram for datagram in self._flight if datagram.arrives > self.now.mono]
        for datagram in ready:
            self.arrive(datagram)

    def arrive(self, datagram: Datagram) -> None:
        """What the sockets' side does with a datagram."""
        far = self.ends[1 - self.ends.index(datagram.sender)]
        where = self.mapping if far is self.ends[0] and self.mapping else far.at
        path = far.path_with(datagram.index)
        if datagram.target == where and path is not None:
            far.received[path] += 1
            message = datagram.message.ljust(datagram.size - 16, b"\0")
            far.transport.arrived(ReceivedMessage(path, message, datagram.source, datagram.size), self.now)

    def _flow(self, datagrams: int) -> None:
        """PathCounters frames as the sockets' side would; those larger than passes are lost."""
        if not datagrams:
            return
        for side, end in enumerate(self.ends):
            far = self.ends[1 - side]
            if end.target is not None and end.target.short_id is not None and far.open:
                (theirs,) = far.open
                passes = side not in self.blocked and end.target.size <= self.most[side]
                kept = sum(self.rng.random() >= self.loss for _ in range(datagrams))
                end.sent[end.target.path] += datagrams
                self.small[side] += datagrams * self.frames_are_small
                far.received[theirs] += kept if passes else 0
        for side, end in enumerate(self.ends):
            far = self.ends[1 - side]
            counts = {
                path: PathCounters(end.sent[path], end.received[path], far.sent[theirs], 0, self.small[side])
                for path, theirs in zip(end.open, far.open, strict=True)
            }
            end.transport.counted(counts, self.now)
