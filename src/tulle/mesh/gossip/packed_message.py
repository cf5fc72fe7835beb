"""Encodes messages of gossip channels: a byte for the format, then MessagePack."""

from typing import Any

import msgspec

from tulle.errors import BadMessage


def pack(number: int, content: object) -> bytes:
    return bytes([number]) + msgspec.msgpack.encode(content)


def unpack(payload: bytes, number: int, kind: Any, about: str) -> Any:
    """The content, of type ``kind``; None if a later version sent another format. Raises BadMessage."""
    if not payload:
        raise BadMessage(f"an empty message about {about}")
    if payload[0] != number:
        return None
    try:
        return msgspec.msgpack.decode(memoryview(payload)[1:], type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadMessage(f"a message about {about} cannot be read: {error}") from None
