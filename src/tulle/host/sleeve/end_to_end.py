"""Encrypts relayed frames end to end.

A frame from this host that reaches its destination over a relay is encrypted like on any path (``sending``).
But its datagrams are not sent by the socket. They are packed into another frame (``relayed_datagrams``),
which takes the route of the original one, and looks to relays like any frame between the two hosts. The
destination unpacks and decrypts the datagrams (``receiving``).

A *session* covers the frames from one sender to one receiver as long as their keys stay the same. The sender
chooses its random number, which takes the place of a path's index. The secret is derived from this number and
the secret that both ends share, so no message is needed before the first frame.

A session can return after it has ended, because its keys stay valid for as long as both daemons run. So the
receiver remembers the session's highest datagram number, and frames cannot be replayed. The sender continues
its session if a peer returns with the same key, so there are few to remember.
"""

import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol, TypeVar

import msgspec

from tulle.datapath.sleeve.commands import EncryptEndToEnd, Keys, NativePath, PathId, UdpAddress, UsePath
from tulle.datapath.sleeve.key_derivation import session_secret
from tulle.datapath.tables import ShortId
from tulle.host.sleeve import vnet_header
from tulle.host.sleeve.batch import Batch
from tulle.host.sleeve.buffers import SealBuffers
from tulle.host.sleeve.receiving import PathReceiver
from tulle.host.sleeve.relayed_datagrams import HEADERS, MAX_FRAME, RelayedDatagrams, unpack
from tulle.host.sleeve.sending import PathSender
from tulle.host.sleeve.vnet_header import ETHERNET, PREFIX
from tulle.mesh.peername import PeerName

GROUP = 8
"""Datagrams that are encrypted together; it is fixed, because the loss on the whole route is not measured."""

MAX_SESSIONS = 8
"""Limit for the open sessions of one peer. It starts a new one when keys change, and in older versions after
an absence."""

MAX_REMEMBERED = 1024
"""Limit for the ended sessions of one peer, and for our own ended sessions."""

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")

_NOWHERE = UdpAddress("0.0.0.0", 0)


class EndToEndOutputs(Protocol):
    """The functions of the sleeve that are used here."""

    @property
    def names(self) -> Mapping[ShortId, PeerName]:
        """The peers by short id."""

    def forward(self, frame: memoryview, neighbour: int) -> None:
        """Send a frame to a neighbour."""

    def deliver_here(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        """Pass frames for this host, sent by ``peer``, to the kernel."""


class _Sender(msgspec.Struct):
    """Our session with a peer. ``common``: the secret that both ends share."""

    common: bytes
    packets: RelayedDatagrams
    outward: PathSender


class _Receiver:
    """A session of a peer. ``proven``: a datagram was decrypted successfully."""

    def __init__(self, encryption: "EndToEndEncryption", peer: PeerName, inward: PathReceiver) -> None:
        self._encryption = encryption
        self.peer = peer
        self.inward = inward
        self.proven = False

    def frames_received(self, frames: list[memoryview]) -> None:
        self.proven = True
        for frame in frames:
            self._encryption.decrypted(frame, self.peer)

    def message_received(self, message: bytes) -> None:
        """Ignored: sessions have no messages."""


class EndToEndEncryption:
    """All sessions of this host, in both directions."""

    def __init__(self, outlets: EndToEndOutputs, clock: Callable[[], float] = time.monotonic) -> None:
        self.active = False
        """Whether the cluster is encrypted."""
        self.without_key = 0
        """Frames that were dropped because the key of their destination is unknown."""
        self.unknown_datagrams = 0
        """Datagrams that belong to no session."""
        self._dropped = 0
        self._outlets = outlets
        self._clock = clock
        self._buffers = SealBuffers()
        self._settings: EncryptEndToEnd | None = None
        self._common: dict[PeerName, bytes | None] = {}
        self._senders: dict[PeerName, _Sender] = {}
        self._receivers: dict[int, _Receiver] = {}
        self._ended_senders: dict[PeerName, _Sender] = {}
        self._ended_receivers: dict[PeerName, dict[int, int]] = {}
        """The next number of each session of a peer."""
        self._waiting: set[PeerName] = set()

    def set_keys(self, order: EncryptEndToEnd) -> None:
        """Set the keys of all peers. Sessions with other keys end."""
        before = self._settings.keys if self._settings is not None else {}
        if self._settings is None:
            self._batch = Batch()
            self._place = memoryview(bytearray(MAX_FRAME))
        self._settings, self.active = order, True
        for peer in [peer for peer in self._common if before.get(peer) != order.keys.get(peer)]:
            del self._common[peer]
            if peer in self._senders:
                _remember(self._ended_senders, peer, self._senders.pop(peer))
            self._waiting.discard(peer)
            for session in [number for number, receiver in self._receivers.items() if receiver.peer == peer]:
                self._end(session)

    @property
    def dropped(self) -> int:
        """Datagrams that were forged, repeated, damaged or too late."""
        return self._dropped + sum(receiver.inward.dropped for receiver in self._receivers.values())

    # Out

    def send(self, frame: memoryview) -> bool:
        """Encrypt or drop a frame that goes over a relay. False: the caller forwards it as it is."""
        header = vnet_header.read_tap_header(frame)
        peer = self._name(header.dst)
        # The source's short id cannot identify our frames: another host may just have taken it.
        is_in_transit = header.hops_left < vnet_header.HOPS
        if is_in_transit or self._settings is None or peer in self._settings.keyless:
            return False
        if peer is None or (sender := self._senders.get(peer) or self._begin(peer)) is None:
            self.without_key += 1
            return True
        sender.packets.set_target(header)
        sender.outward.frame(frame)
        self._waiting.add(peer)
        return True

    def flush(self) -> None:
        """Send frames that wait."""
        for peer in self._waiting:
            self._senders[peer].outward.flush()
        self._waiting.clear()

    def _begin(self, peer: PeerName) -> _Sender | None:
        common = self._shared_secret(peer)
        if common is None or self._settings is None:
            return None
        ended = self._ended_senders.pop(peer, None)
        if ended is not None and ended.common == common:
            self._senders[peer] = ended
            return ended
        session = secrets.randbits(64)
        keys = Keys(session_secret(common, self._settings.me, session), b"")
        packets = RelayedDatagrams(self._place, self._outlets.forward)
        outward = PathSender(NativePath(peer, session, 0, keys), packets, self._buffers, self._clock)
        outward.set_target(UsePath(PathId(0), None, _NOWHERE, self._settings.mtu - HEADERS, GROUP))
        made = self._senders[peer] = _Sender(common, packets, outward)
        return made

    # In

    def release_buffers(self) -> None:
        """All decrypted frames were delivered."""
        self._buffers.opened.clear()

    def is_ours(self, frame: memoryview) -> bool:
        """Whether this host is the destination of a frame."""
        return self._me is not None and self._name(vnet_header.read_tap_header(frame).dst) == self._me

    def take(self, frame: memoryview) -> None:
        """Decrypt the contents of a frame to ``MAC`` and this host."""
        found = unpack(frame)
        header = vnet_header.read_tap_header(frame)
        peer = self._name(header.src)
        if found is None or peer is None:
            self.unknown_datagrams += 1
            return
        datagrams, stride = found
        batch = self._batch
        batch.hold(datagrams, stride)
        at = 0
        while at < batch.count:
            receiver = self._receiver(batch.index(at), peer)
            if receiver is None:
                self.unknown_datagrams += 1
                at += 1
                continue
            run = batch.run(at)
            receiver.inward.take(run, receiver)
            at += run.number

    def decrypted(self, frame: memoryview, peer: PeerName) -> None:
        """Deliver a frame that a peer has encrypted for us; its source must be that peer."""
        if len(frame) >= PREFIX + ETHERNET:
            header = vnet_header.read_tap_header(frame)
            if self._name(header.src) == peer and self._name(header.dst) == self._me:
                self._outlets.deliver_here((frame,), peer)
                return
        self._dropped += 1

    def _receiver(self, session: int, peer: PeerName) -> _Receiver | None:
        found = self._receivers.get(session)
        if found is not None:
            return found if found.peer == peer else None
        common = self._shared_secret(peer)
        if common is None or session < 0:
            return None
        self._end_old_sessions(peer)
        path = NativePath(peer, 0, session, Keys(b"", session_secret(common, peer, session)))
        first = self._ended_receivers.get(peer, {}).get(session, 0)
        made = _Receiver(self, peer, PathReceiver(path, self._buffers.opened, self._clock, first))
        self._receivers[session] = made
        return made

    def _end_old_sessions(self, peer: PeerName) -> None:
        """End a peer's sessions in which nothing was decrypted, and the oldest ones if there are too many."""
        proven = []
        for session in [number for number, receiver in self._receivers.items() if receiver.peer == peer]:
            if self._receivers[session].proven:
                proven.append(session)
            else:
                self._end(session)
        for session in proven[: max(0, len(proven) - MAX_SESSIONS + 1)]:
            self._end(session)

    def _end(self, session: int) -> None:
        ended = self._receivers.pop(session)
        self._dropped += ended.inward.dropped
        if ended.proven:
            _remember(self._ended_receivers.setdefault(ended.peer, {}), session, ended.inward.next)

    # Peers

    @property
    def _me(self) -> PeerName | None:
        return self._settings.me if self._settings is not None else None

    def _name(self, short_id: int) -> PeerName | None:
        return self._outlets.names.get(ShortId(short_id))

    def _shared_secret(self, peer: PeerName) -> bytes | None:
        """The secret shared with a peer. It is computed when it is first needed, because it takes 0.1 ms."""
        key = self._settings.keys.get(peer) if self._settings is not None else None
        if key is None or self._settings is None:
            return None
        if peer not in self._common:
            self._common[peer] = self._settings.common(peer, key)
        return self._common[peer]


def _remember(ended: dict[_Key, _Value], key: _Key, value: _Value) -> None:
    """Add an entry, and drop the oldest one if there are too many."""
    ended.pop(key, None)
    ended[key] = value
    if len(ended) > MAX_REMEMBERED:
        del ended[next(iter(ended))]
