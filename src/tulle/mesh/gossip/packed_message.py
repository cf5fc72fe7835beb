"""Encodes messages of gossip channels: a byte for the format, then MessagePack."""

from typing import Any

import msgspec

from tulle.errors import BadMessage


def pack(number: int, content: object) -> bytes:
    """Encode ``content``. ``number`` identifies the format of the message."""
    return bytes([number]) + msgspec.msgpack.encode(content)


def unpack(payload: bytes, number: int, kind: Any, about: str) -> Any:
    """Decode a message in the format ``number`` as a value of the type ``kind``.

    Returns None if the message has another format, which a later version may send. Raises BadMessage;
    ``about`` is the message's topic, for the text of that error.
    """
    if not payload:
        raise BadMessage(f"an empty message about {about}")
    if payload[0] != number:
        return None
    try:
        return msgspec.msgpack.decode(memoryview(payload)[1:], type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadMessage(f"a message about {about} cannot be read: {error}") from None
