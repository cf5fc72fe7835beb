"""The wire protocols of connections (dialects), and the messages that they have in common.

A dialect has its own handshake, and converts messages to bytes and back. The rest of the code uses only the
messages here, and does not depend on the dialect of a connection.
"""

from collections.abc import Mapping
from typing import Protocol

import msgspec

from tulle.mesh.peername import PeerName


class Heartbeat(msgspec.Struct, frozen=True):
    """Shows that the sender is alive."""


class Control(msgspec.Struct, frozen=True):
    """A message between the transports of both ends. ``transport`` is an index into the list of transports
    that both ends have offered in the handshake. That transport defines ``tag`` and ``payload``."""

    transport: int
    tag: int
    payload: bytes


class GossipMessage(msgspec.Struct, frozen=True):
    """State of the neighbour ``src``. It is merged, and the new part is forwarded."""

    channel: str
    src: PeerName
    payload: bytes


class BroadcastMessage(msgspec.Struct, frozen=True):
    """State of ``src``, forwarded along its broadcast tree."""

    channel: str
    src: PeerName
    payload: bytes


class UnicastMessage(msgspec.Struct, frozen=True):
    """A message from ``src`` to ``dst``, which others forward unread."""

    channel: str
    src: PeerName
    dst: PeerName
    payload: bytes


class HeartbeatRequest(msgspec.Struct, frozen=True):
    """Requests a heartbeat. Only tulle peers reply."""


class CloseReason(msgspec.Struct, frozen=True):
    """The reason why the sender closes this connection, as text for users."""

    reason: str


class KeyExchange(msgspec.Struct, frozen=True):
    """A message of ``links.key_renewal``."""

    payload: bytes


Message = (
    Heartbeat
    | Control
    | GossipMessage
    | BroadcastMessage
    | UnicastMessage
    | HeartbeatRequest
    | CloseReason
    | KeyExchange
)


class Features(msgspec.Struct, frozen=True):
    """The properties that the other end sent in the handshake."""

    values: Mapping[str, str]


class RenewableKeys(Protocol):
    """The keys of both directions of a connection or path. Secrets have 32 bytes."""

    def accept_secret(self, secret: bytes) -> None:
        """Also decrypt with this secret. It replaces the current secret when the other end uses it."""

    def send_with_secret(self, secret: bytes) -> None:
        """Encrypt with this secret from now on."""


class Session(Protocol):
    """The protocol of one connection, without I/O: converts bytes to messages and back."""

    dialect: str
    """The name of the encoding of channels' payloads. It is "weave" for tulle's own protocol too."""

    @property
    def session_key(self) -> bytes | None:
        """The secret from which transports derive theirs, after the handshake; None without a password."""

    def forget_session_key(self) -> None:
        """The transports have derived their secrets: keep only what this connection needs.

        ``session_key`` is b"" then, except in Weave Net's protocol, where datagrams have the same key.
        """

    @property
    def peer_key(self) -> bytes | None:
        """The authenticated host key of the other end; None if it only proved the password."""

    @property
    def renewable_keys(self) -> RenewableKeys | None:
        """None before the handshake is over, and in Weave Net's protocol."""

    def start(self) -> bytes:
        """The first bytes to send, without waiting for the other end."""

    def receive(self, data: bytes) -> list[Features | Message]:
        """Process received bytes, in parts of any size. The first item of a connection is ``Features``.
        Raises BadMessage."""

    def data_to_send(self) -> bytes:
        """Bytes of the handshake to send after each ``receive``; b"" if there are none."""

    def likely_reason(self) -> str:
        """The probable reason if the other end closes the connection now; "" if unknown."""

    def encode(self, message: Message) -> bytes:
        """Encode a message. Features must have been received before."""
