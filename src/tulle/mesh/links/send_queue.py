"""The send queue of one connection.

Gossip and broadcasts are queued as the keys of the changed records, and encoded only when they are sent.
Unicasts and control messages cannot be merged; they are queued as they are, up to a limit.

Priority: handshake bytes, single messages, complete states, gossip, broadcasts.
"""

from collections import deque
from collections.abc import Hashable

import msgspec

from tulle.mesh.channel import Keys
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Control, Heartbeat, KeyExchange, Message, UnicastMessage

MAX_UNICAST_BYTES = 4 * 1024 * 1024
"""Further unicasts are dropped; their senders repeat them."""

MAX_CONTROLS = 1024
"""If more control messages are queued, the peer has stopped reading."""

_MESSAGE_OVERHEAD = 64  # bytes that each unicast counts besides its payload


class StatePart(msgspec.Struct, frozen=True):
    """State of ``channel`` that is encoded when it is sent: these keys, or everything if ``keys`` is None.

    With ``source`` it is part of that peer's broadcast, otherwise it is gossip.
    """

    channel: str
    keys: Keys | None
    source: PeerName | None = None


class SendQueue:
    """Holds what one connection has to send. ``Mesh.pull`` takes the items when the socket is writable."""

    def __init__(self) -> None:
        self._raw = bytearray()
        self._messages: deque[Message] = deque()
        self._unicast_bytes = 0
        self._controls = 0
        self._full: dict[str, None] = {}  # the channels whose complete state is queued
        self._gossip: dict[str, set[Hashable]] = {}  # the queued keys, by channel
        self._broadcasts: dict[tuple[str, PeerName], set[Hashable]] = {}  # by channel and source

    def __bool__(self) -> bool:
        return bool(self._raw or self._messages or self._full or self._gossip or self._broadcasts)

    def add_raw(self, data: bytes) -> None:
        """Queue handshake bytes, which are sent before everything else."""
        self._raw += data

    def add_message(self, message: Message) -> bool:
        """Queue a single message; False if the queue is full."""
        if isinstance(message, Heartbeat | KeyExchange) and message in self._messages:
            return True
        if isinstance(message, Control):
            if self._controls >= MAX_CONTROLS:
                return False
            self._controls += 1
        elif isinstance(message, UnicastMessage):
            size = len(message.payload) + _MESSAGE_OVERHEAD
            if self._unicast_bytes + size > MAX_UNICAST_BYTES:
                return False
            self._unicast_bytes += size
        self._messages.append(message)
        return True

    def add_full(self, channel: str) -> None:
        """Queue the complete state of a channel. It replaces gossip that is queued for this channel."""
        self._gossip.pop(channel, None)
        self._full[channel] = None

    def add_gossip(self, channel: str, keys: Keys) -> None:
        if channel not in self._full:
            self._gossip.setdefault(channel, set()).update(keys)

    def add_broadcast(self, channel: str, source: PeerName, keys: Keys) -> None:
        """Queue the state of these keys as part of a broadcast from ``source``."""
        self._broadcasts.setdefault((channel, source), set()).update(keys)

    def take_raw(self) -> bytes:
        """Remove and return the queued handshake bytes."""
        taken = bytes(self._raw)
        self._raw.clear()
        return taken

    def take(self) -> Message | StatePart | None:
        """Remove and return the next item to encode; None if the queue is empty."""
        if self._messages:
            return self._take_message()
        if self._full:
            channel = next(iter(self._full))
            del self._full[channel]
            return StatePart(channel, None)
        if self._gossip:
            channel = next(iter(self._gossip))
            return StatePart(channel, frozenset(self._gossip.pop(channel)))
        if self._broadcasts:
            channel, source = next(iter(self._broadcasts))
            return StatePart(channel, frozenset(self._broadcasts.pop((channel, source))), source)
        return None

    def _take_message(self) -> Message:
        message = self._messages.popleft()
        if isinstance(message, Control):
            self._controls -= 1
        elif isinstance(message, UnicastMessage):
            self._unicast_bytes -= len(message.payload) + _MESSAGE_OVERHEAD
        return message
