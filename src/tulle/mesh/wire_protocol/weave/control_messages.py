"""Encodes and decodes the messages of Weave Net's protocol on the mesh's TCP connections.

Each message begins with a tag byte. In gossip, broadcasts and unicasts, a header and the payload follow as
values in gob, Go's serialization format.
"""

from functools import lru_cache
from typing import Any

from tulle.errors import BadMessage
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import (
    BroadcastMessage,
    CloseReason,
    Control,
    GossipMessage,
    Heartbeat,
    HeartbeatRequest,
    KeyExchange,
    Message,
    UnicastMessage,
)
from tulle.mesh.wire_protocol.weave import gob

HEARTBEAT, GOSSIP, UNICAST, BROADCAST, CONTROL = 0, 4, 5, 6, 7
BARE_CONTROL = (1, 2, 3)
"""Tags of control messages of old Weave Net peers, which have only one transport. Their messages lack the
``CONTROL`` tag and the transport's index."""

ENQUIRY, CLOSE_REASON, KEY_EXCHANGE = 0x65, 0x66, 0x67  # ENQUIRY is a ``HeartbeatRequest``
"""Tags that only tulle uses. Weave Net ignores unknown tags."""

MAX_CHANNEL_NAME = 128
MAX_REASON = 1024
"""Maximum bytes of the reason in a ``CloseReason``."""

_HEADER = (gob.STRING, gob.UINT, gob.UINT)
"""The values before a payload: channel, source and, in a unicast, destination."""
_MAX_HEADER = 1024
_CACHED_HEADERS = 2048
_FEATURES = gob.Map(gob.STRING, gob.STRING)


def encode_features(values: dict[str, str]) -> bytes:
    return gob.encode((_FEATURES, values))


def decode_features(body: bytes) -> dict[str, str]:
    """Decode the properties that the other end sends in the handshake's first frame. Raises BadMessage."""
    features: dict[str, str] = gob.decode(body, _FEATURES)[0]
    return features


@lru_cache(maxsize=8)
def encode_message(message: Message) -> bytes:
    """Encode the body of a message. Results are cached, because a message is often sent to many peers."""
    match message:
        case Heartbeat():
            return bytes((HEARTBEAT,))
        case HeartbeatRequest():
            return bytes((ENQUIRY,))
        case CloseReason(reason):
            return bytes((CLOSE_REASON,)) + reason.encode()[:MAX_REASON]
        case KeyExchange(payload):
            return bytes((KEY_EXCHANGE,)) + payload
        case Control(transport, tag, payload):
            return bytes((CONTROL, transport, tag)) + payload
        case GossipMessage(channel, src, payload):
            return bytes((GOSSIP,)) + _encode_header(channel, src) + gob.encode((gob.BYTES, payload))
        case BroadcastMessage(channel, src, payload):
            return bytes((BROADCAST,)) + _encode_header(channel, src) + gob.encode((gob.BYTES, payload))
        case UnicastMessage(channel, src, dst, payload):
            return bytes((UNICAST,)) + _encode_header(channel, src, dst) + gob.encode((gob.BYTES, payload))


def encode_bare_control(message: Control) -> bytes:
    """Encode a control message for old peers; see ``BARE_CONTROL``."""
    return bytes((message.tag,)) + message.payload


def decode_message(body: bytes) -> Message | None:
    """Decode a message; None if its tag is unknown. Raises BadMessage."""
    if not body:
        return None
    tag, rest = body[0], body[1:]
    if tag == HEARTBEAT:
        return Heartbeat()
    if tag == GOSSIP:
        return GossipMessage(*_decode(rest, fields=2))
    if tag == BROADCAST:
        return BroadcastMessage(*_decode(rest, fields=2))
    if tag == UNICAST:
        return UnicastMessage(*_decode(rest, fields=3))
    if tag == CONTROL:
        if len(rest) < 2:
            raise BadMessage("a control message is too short")
        return Control(transport=rest[0], tag=rest[1], payload=rest[2:])
    if tag in BARE_CONTROL:
        return Control(transport=0, tag=tag, payload=rest)
    if tag == ENQUIRY:
        return HeartbeatRequest()
    if tag == KEY_EXCHANGE:
        return KeyExchange(rest)
    if tag == CLOSE_REASON:
        return CloseReason(rest[:MAX_REASON].decode(errors="replace"))
    return None


@lru_cache(maxsize=_CACHED_HEADERS)
def _encode_header(*values: object) -> bytes:
    return gob.encode(*zip(_HEADER, values, strict=False))


def _decode(data: bytes, fields: int) -> tuple[Any, ...]:
    """Decode the first ``fields`` values of ``_HEADER`` and the payload, such as (channel, source, payload).

    Headers repeat, so they are cached.
    """
    header, payload = gob.split(data, fields)
    if len(header) > _MAX_HEADER:
        raise BadMessage("a gossip channel has an overlong name")
    return *_decode_header(header, fields), *gob.decode(payload, gob.BYTES)


@lru_cache(maxsize=_CACHED_HEADERS)
def _decode_header(header: bytes, fields: int) -> tuple[Any, ...]:
    channel, *peers = gob.decode(header, *_HEADER[:fields])
    return _channel(channel), *map(_peer, peers)


def _channel(name: str) -> str:
    if not 0 < len(name) <= MAX_CHANNEL_NAME:
        raise BadMessage("a gossip channel has an empty or overlong name")
    return name


def _peer(name: int) -> PeerName:
    if not 0 < name < 1 << 48:
        raise BadMessage(f"{name:#x} is not a peer name")
    return PeerName(name)
