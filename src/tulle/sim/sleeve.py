"""Simulates the sockets of the sleeve (``host.sleeve``): sends datagrams on the paths that a node has opened.

Nothing is really encrypted: a relayed packet carries its end-to-end secret, and the destination compares it.

The node's commands identify a path by its ``PathId``. On the wire, each end has another number for it, the
*index*, and a datagram carries the receiver's index. An end-to-end secret comes from a ``Pairing``: one key
of each host. During a key renewal, several pairings are valid.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from tulle.datapath.sleeve.commands import (
    ClosePath,
    NativePath,
    OpenPath,
    PathCounters,
    PathId,
    ReceivedMessage,
    SendMessage,
    SetPeerNames,
    SleeveCommand,
    UdpAddress,
    UsePath,
)
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd, Pairing
from tulle.datapath.tables import ShortId
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.sim.internet import Datagram, Internet
from tulle.sim.packets import ETHERNET_HEADER, HOPS, SLEEVE_HEADERS, UDP_HEADERS, Packet
from tulle.sim.paths import ETHERNET_MTU

MIN_DATAGRAM_SIZE = 100  # bytes


@dataclass(slots=True)
class _Path:
    id: PathId
    format: NativePath  # the peer at the other end, and the indexes of both directions
    sent: int = 0  # also the sequence number of the last datagram
    small: int = 0  # the control frames among ``sent``
    received: int = 0
    expected: int = 0  # the highest sequence number that has arrived
    reported: tuple[int, int] = (0, 0)  # ``sent`` and ``received`` at the last ``counts``


class SimulatedSleeve:
    """Executes the node's sleeve commands. ``report`` is called with each message or frame that arrives."""

    def __init__(
        self,
        here: Sequence[UdpAddress],
        internet: Internet,
        report: Callable[[ReceivedMessage | Packet], None],
    ) -> None:
        self.here, self._internet, self._report = here, internet, report  # ``here``: our sockets
        self._paths: dict[PathId, _Path] = {}
        self._by_index: dict[int, _Path] = {}
        self._targets: dict[PathId, UsePath] = {}  # the paths that carry frames, the latest last
        self._names: Mapping[ShortId, PeerName] = {}
        self._end_to_end: EncryptEndToEnd | None = None
        self._secrets: dict[tuple[PeerName, Pairing], bytes | None] = {}  # a cache
        self._relayed: set[tuple[ShortId, ShortId]] = set()  # see ``relayed``
        self.generation = 0  # changes with the paths, names and keys
        for endpoint in here:
            internet.listen(endpoint.ip, self)

    @property
    def open_paths(self) -> int:
        return len(self._paths)

    def execute(self, command: SleeveCommand) -> None:
        if not isinstance(command, SendMessage):
            self.generation += 1
        match command:
            case OpenPath(path_id, NativePath() as format):
                self._paths[path_id] = self._by_index[format.receive_index] = _Path(path_id, format)
            case ClosePath(path_id):
                path = self._paths.pop(path_id)
                self._by_index.pop(path.format.receive_index, None)
                self._targets.pop(path_id, None)
            case UsePath(path_id, short_id):
                self._targets.pop(path_id, None)  # so that it becomes the last entry
                if short_id is not None:  # None: send no more frames on this path
                    self._targets[path_id] = command
            case SendMessage():
                self._send(command)
            case SetPeerNames(names):
                self._names = names
            case EncryptEndToEnd():
                self._end_to_end = command
                self._secrets = {  # keep only the secrets of keys that are still in use
                    (peer, pairing): secret
                    for (peer, pairing), secret in self._secrets.items()
                    if pairing.generation in command.generations
                }

    def take(self, datagram: Datagram, source: UdpAddress) -> None:
        """A datagram has arrived at one of our sockets."""
        path = self._by_index.get(datagram.index)
        if path is not None:
            path.received += 1
            path.expected = max(path.expected, datagram.number)
            self._report(datagram.packet or ReceivedMessage(path.id, datagram.message, source, datagram.size))

    def counts(self) -> dict[PathId, PathCounters]:
        """The counters of all paths that have changed since the last call."""
        counts = {}
        for path in self._paths.values():
            if path.reported != (path.sent, path.received):
                path.reported = (path.sent, path.received)
                counts[path.id] = PathCounters(
                    path.sent, path.received, path.expected, dropped=0, small=path.small
                )
        return counts

    # -- frames

    def send_packet(self, packet: Packet, neighbour: ShortId) -> None:
        """Send a frame to a neighbour. Imitates ``host.sleeve.sleeve.Sleeve._send_frames``.

        If the neighbour is only a relay, the host where the frame starts encrypts it end to end. If that host
        lacks the destination's key, it drops the frame.
        """
        frame = packet.frame
        if neighbour != frame.dst:
            self._relayed.add((frame.src, frame.dst))
            if packet.hops == HOPS and not self.relays_plaintext(frame.dst):  # the frame starts here
                packet = Packet(frame, packet.hops, self.secret_for(frame.dst))
                if packet.secret is None:
                    return
        target = self._target(neighbour)
        if target is not None and (source := self._source(target.endpoint)) is not None:
            path = self._paths[target.path]
            path.sent += 1
            if not packet.is_from_container:  # a ping stands for container traffic of any size
                path.small += 1
            self._internet.overhead.add_tunnelled(source.ip, packet, SLEEVE_HEADERS)
            datagram = Datagram(path.format.send_index, path.sent, b"", MIN_DATAGRAM_SIZE, packet)
            self._internet.send(source, target.endpoint, datagram)

    def relays_plaintext(self, host: ShortId) -> bool:
        """Whether our frames for ``host`` are passed to a relay without end-to-end encryption."""
        return self._end_to_end is None or self._names.get(host) in self._end_to_end.keyless

    def secret_for(self, host: ShortId) -> bytes | None:
        """The end-to-end secret shared with a host; None if its key is unknown."""
        return next(self.accepted_secrets(host), None)

    def accepted_secrets(self, host: ShortId) -> Iterator[bytes | None]:
        """The end-to-end secrets with which a host may send."""
        command, peer = self._end_to_end, self._names.get(host)
        if command is None or peer is None:
            return
        for pairing in command.pairings(peer):
            if (peer, pairing) not in self._secrets:
                self._secrets[peer, pairing] = command.secret(peer, pairing)
            yield self._secrets[peer, pairing]

    def relayed(self) -> set[tuple[ShortId, ShortId]]:
        """Pairs of hosts that exchanged frames over a relay since the last call."""
        relayed, self._relayed = self._relayed, set()
        return relayed

    def _target(self, neighbour: ShortId) -> UsePath | None:
        """The path and UDP address for frames to a neighbour. Of several, the last one set is used."""
        return next(
            (target for target in reversed(self._targets.values()) if target.short_id == neighbour), None
        )

    def destination_of(self, to: ShortId) -> tuple[str, int] | None:
        """The host that a frame for this neighbour reaches, and the index of its path there."""
        target = self._target(to)
        if target is None or (source := self._source(target.endpoint)) is None:
            return None
        arrival = self._internet.trace(source, target.endpoint)  # a dry run
        if arrival is None:
            return None
        receiver_ip, _seen_source = arrival
        return receiver_ip, self._paths[target.path].format.send_index

    def sender(self, index: int) -> ShortId | None:
        """The sender of a frame, by the index of its path."""
        path = self._by_index.get(index)
        if path is None:
            return None
        return next((short_id for short_id, name in self._names.items() if name == path.format.peer), None)

    def _send(self, command: SendMessage) -> None:
        path = self._paths[command.path]
        path.sent += 1
        datagram = Datagram(
            path.format.send_index, path.sent, command.message, max(MIN_DATAGRAM_SIZE, command.size)
        )
        source = self._source(command.endpoint)
        if source is not None:
            # ``overhead`` only counts the packets and bytes on the wire.
            size = max(SLEEVE_HEADERS + len(command.message), UDP_HEADERS + command.size)
            if size <= ETHERNET_HEADER + ETHERNET_MTU:  # the kernel refuses larger probes of the path MTU
                self._internet.overhead.add(source.ip, 1, size)
            self._internet.send(source, command.endpoint, datagram)

    def _source(self, target: UdpAddress) -> UdpAddress | None:
        """Our socket with the IP version of ``target``; None if there is none."""
        return next((own for own in self.here if is_ipv6(own.ip) == is_ipv6(target.ip)), None)
