"""Encrypts frames end to end when they travel through a relay, so that the relay cannot read them.

A frame from this host that reaches its destination over a relay is encrypted into datagrams, like on any path
(``sending``). But the socket does not send these datagrams. They are packed into another frame
(``relayed_datagrams``), which takes the route of the original frame, and looks to relays like any frame
between the two hosts. The destination unpacks and decrypts the datagrams (``receiving``).

A *session* covers frames from one sender to one receiver. The sender chooses a random number for it. Each
datagram has this number in the header field that otherwise identifies the path. The session's secret is
derived from this number and the secret that both ends share, so no message is needed before the first frame.

The sender ends its session for good when a key changes, or when it loses the peer or the path to the relay.
This protects a VM that is reset to a snapshot: it would repeat nonces if it continued the session, but the
reset also makes it lose its paths.

The receiver remembers ended sessions, to reject replays. It is *crowded* when one peer has used so many
sessions with our current key pair that this list could fill up. A new key pair lets it forget them.

Because of the additional headers, a packet of the containers' full MTU needs two datagrams, and so is lost
twice as often. For TCP, MSS clamping avoids that. But a connection keeps its lower MSS for good, so it is
clamped only if no direct path to the peer is expected.
"""

import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

import msgspec

from tulle.datapath.sleeve.commands import Keys, NativePath, PathId, UdpAddress, UsePath
from tulle.datapath.sleeve.key_derivation import session_secret
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd, Pairing
from tulle.datapath.tables import ShortId
from tulle.host.sleeve.batch import NO_INDEX, Batch, Run
from tulle.host.sleeve.buffers import SealBuffers
from tulle.host.sleeve.datagram_format import HEADER
from tulle.host.sleeve.decryption_failures import REPAIR_AFTER, REPORT_AFTER, DecryptionFailures
from tulle.host.sleeve.inbound_sessions import InboundSessions
from tulle.host.sleeve.mss_clamping import clamp_mss
from tulle.host.sleeve.relayed_datagrams import HEADERS, MAX_FRAME, RelayedDatagrams, unpack
from tulle.host.sleeve.sending import PathSender
from tulle.host.sleeve.vnet_header import ETHERNET, HOPS, PREFIX, ROUTE
from tulle.mesh.peername import PeerName

GROUP = 8
"""Limit for the datagrams that are encrypted together. Other paths adapt it to their packet loss, but the
loss on a whole relayed route is not measured.
"""

_UNUSED_ADDRESS = UdpAddress("0.0.0.0", 0)
_DST, _SRC = 1, 2  # positions in ``ROUTE``, the header before each frame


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
    """Our session with one peer."""

    pairing: Pairing  # the keys of both ends
    relay: int  # the short id of the first hop
    packets: RelayedDatagrams  # packs the datagrams into frames for the relay
    outward: PathSender  # encrypts frames into datagrams


class EndToEndEncryption:
    """All sessions of this host. ``send`` encrypts outbound frames, and ``take`` decrypts inbound frames."""

    def __init__(self, outputs: EndToEndOutputs, clock: Callable[[], float] = time.monotonic) -> None:
        self.active = False  # whether the cluster is encrypted
        self.without_key = 0  # frames that were dropped because the key of their destination is unknown
        self.unknown_datagrams = 0  # datagrams that belong to no session
        self.dropped = 0  # datagrams that were forged, repeated, damaged or too late
        self._outputs = outputs
        self._clock = clock
        self._buffers = SealBuffers()
        self._settings: EncryptEndToEnd | None = None  # the keys; None in an unencrypted cluster
        self._senders: dict[PeerName, _Sender] = {}  # our session to each peer
        self._inbound: dict[PeerName, InboundSessions] = {}  # each peer's sessions to us
        self._failures = DecryptionFailures()  # since when each peer's datagrams do not decrypt
        self._is_crowded = False
        self._unflushed: set[PeerName] = set()  # the senders with buffered frames; flush before ending one

    def set_keys(self, settings: EncryptEndToEnd) -> None:
        """Set the keys of all peers. Sessions with other keys end."""
        if self._settings is None:  # only encrypted clusters need these buffers
            self._batch = Batch()
            self._frame_buffer = memoryview(bytearray(MAX_FRAME))
        self._settings, self.active = settings, True
        self.flush()
        self._senders = {  # keep the sessions that use our current key pair and the peer's current key
            peer: sender
            for peer, sender in self._senders.items()
            if sender.pairing.generation == settings.own[0].generation  # ``own`` has the current pair first
            and sender.pairing.peer_key == settings.keys.get(peer)
        }
        for sessions in self._inbound.values():
            sessions.set_keys(settings)
        self._inbound = {peer: sessions for peer, sessions in self._inbound.items() if not sessions.is_empty}
        self._is_crowded = any(sessions.is_crowded for sessions in self._inbound.values())

    def path_lost(self, neighbour: int) -> None:
        """End our sessions that this neighbour relays."""
        self.flush()
        self._senders = {peer: sender for peer, sender in self._senders.items() if sender.relay != neighbour}

    def needs_new_key(self) -> bool:
        """Whether our key pair should be renewed early: a peer's frames do not decrypt, or we are crowded.

        A new key makes peers of all versions begin new sessions, which repairs both.
        """
        return bool(self._failures.lasting(REPAIR_AFTER, self._clock())) or self._is_crowded

    def undecryptable_peers(self) -> list[PeerName]:
        """The peers whose frames still do not decrypt, although a new key has had time to repair that."""
        return self._failures.lasting(REPORT_AFTER, self._clock())

    # Out

    def send(self, frame: memoryview, alone: bool = False) -> bool:
        """Encrypt and send a frame that goes over a relay. Returns False if the caller must send it as it is.

        That applies to frames that this host only relays, to an unencrypted cluster, and to ``keyless``
        peers, which are not members and have never announced a key (Weave Net). A frame to any other peer
        whose key is missing is dropped, and counted in ``without_key``.

        ``alone``: the frame is small and no others wait, so it needs no ``flush``; see ``paths.Path.alone``.
        """
        hops_left, dst, src, relay = ROUTE.unpack_from(frame)  # the last three are short ids
        peer = self._outputs.names.get(dst)
        # Our own frames still have the full hop limit. Their source's short id would not identify them,
        # because another host may just have taken that id.
        is_in_transit = hops_left < HOPS
        if is_in_transit or self._settings is None or peer in self._settings.keyless:
            return False
        sender = None if peer is None else self._sender(peer, relay)
        if peer is None or sender is None:
            self.without_key += 1
            return True
        if peer in self._settings.relay_only:  # no direct path is expected, so the relay will stay
            clamp_mss(frame, sender.outward.max_frame)
        sender.packets.route = dst, src, relay
        if alone:
            sender.outward.alone(frame)
        else:
            sender.outward.frame(frame)
            self._unflushed.add(peer)
        return True

    def flush(self) -> None:
        for peer in self._unflushed:
            self._senders[peer].outward.flush()
        self._unflushed.clear()

    def _sender(self, peer: PeerName, relay: int) -> _Sender | None:
        """The session with a peer over this relay, which is begun if necessary; None without a valid key."""
        sender = self._senders.get(peer)
        if sender is not None and sender.relay == relay:
            return sender
        if self._settings is None or peer not in self._settings.keys:
            return None
        pairing = self._settings.pairings(peer)[0]  # the current keys of both ends
        shared_secret = self._settings.secret(peer, pairing)
        if shared_secret is None:
            return None
        self.flush()  # a session over another relay ends here, and must not lose its waiting frames
        session = secrets.randbits(64)
        send_secret = session_secret(shared_secret, self._settings.me, session)
        keys = Keys(send_secret, b"")  # a session only sends, so it needs no secret for receiving
        packets = RelayedDatagrams(self._frame_buffer, self._outputs.forward)
        path = NativePath(peer, send_index=session, receive_index=0, keys=keys)
        outward = PathSender(path, packets, self._buffers, self._clock)
        datagram_size = self._settings.mtu - HEADERS
        # ``packets`` stands in for the socket, so of the target only the size and the group matter.
        outward.set_target(
            UsePath(PathId(0), short_id=None, endpoint=_UNUSED_ADDRESS, size=datagram_size, group=GROUP)
        )
        made = self._senders[peer] = _Sender(pairing, relay, packets, outward)
        return made

    # In

    def release_buffers(self) -> None:
        """All decrypted frames were delivered."""
        self._buffers.opened.clear()

    def is_ours(self, frame: memoryview) -> bool:
        """Whether this host is the frame's destination."""
        settings = self._settings
        return settings is not None and self._outputs.names.get(ROUTE.unpack_from(frame)[_DST]) == settings.me

    def take(self, frame: memoryview) -> None:
        """Decrypt and deliver the datagrams that another host has packed into a frame for this host.

        The caller recognizes such a frame by a reserved destination MAC address (``relayed_datagrams.MAC``).
        Each datagram has ``stride`` bytes, but the last may be shorter. They are decrypted one ``Run`` at a
        time: consecutive datagrams that were encrypted together.
        """
        found = unpack(frame)
        peer = self._outputs.names.get(ROUTE.unpack_from(frame)[_SRC])
        if found is None or peer is None:
            self.unknown_datagrams += 1
            return
        datagrams, stride = found
        sessions = self._sessions_of(peer)
        if sessions is not None and HEADER.size < len(datagrams) <= stride:
            # A single datagram is a run by itself, so skip the work of splitting a batch.
            self._take_run(sessions, Run.alone(datagrams), peer)
            return
        batch, at = self._batch, 0
        batch.hold(datagrams, stride)
        while at < batch.count:
            if sessions is None or batch.index(at) == NO_INDEX:  # no key, or the datagram is too short
                self.unknown_datagrams += batch.count - at
                self._failures.failed(peer, self._clock())
                return
            run = batch.run(at)
            self._take_run(sessions, run, peer)
            at += run.number  # how many datagrams it has

    def _take_run(self, sessions: InboundSessions, run: Run, peer: PeerName) -> None:
        frames, dropped = sessions.take(run)
        if dropped:
            self.dropped += dropped
            self._failures.failed(peer, self._clock())
        elif frames:
            self._failures.succeeded(peer)
            self._is_crowded |= sessions.is_crowded
        for decrypted in frames:
            self._deliver(decrypted, peer)

    def _deliver(self, frame: memoryview, peer: PeerName) -> None:
        """Deliver a frame that a peer has encrypted for us; its source must be that peer."""
        is_valid = len(frame) >= PREFIX + ETHERNET and self.is_ours(frame)
        if is_valid and self._outputs.names.get(ROUTE.unpack_from(frame)[_SRC]) == peer:
            self._outputs.deliver_here((frame,), peer)
        else:
            self.dropped += 1

    def _sessions_of(self, peer: PeerName) -> InboundSessions | None:
        if self._settings is None or peer not in self._settings.keys:
            return None
        if peer not in self._inbound:
            self._inbound[peer] = InboundSessions(peer, self._settings, self._buffers.opened, self._clock)
        return self._inbound[peer]
