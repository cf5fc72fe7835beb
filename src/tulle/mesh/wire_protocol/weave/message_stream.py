"""Frames and encrypts the messages of a TCP connection in Weave Net's protocol, after its key exchange.

Each frame has a length and a body, which is encrypted if there is a key. The first body of each end contains
its *features*, the key-value pairs with which a peer describes itself. All later bodies are messages.
"""

from collections.abc import Callable, Mapping

from tulle.errors import BadMessage
from tulle.mesh.wire_protocol import Control, Features, Message
from tulle.mesh.wire_protocol.weave.control_messages import (
    decode_features,
    decode_message,
    encode_bare_control,
    encode_features,
    encode_message,
)
from tulle.mesh.wire_protocol.weave.packing import FEATURE, Packer, Unpacker
from tulle.mesh.wire_protocol.weave.sealing import OVERHEAD, Opener, Sealer

MAX_FRAME = 10 * 1024 * 1024
"""Maximum bytes in an encrypted frame, as in Weave Net."""

MAX_FEATURES = 64 * 1024
"""Maximum bytes in the first frame, because the other end is not authenticated yet."""

MAX_BODY = MAX_FRAME - OVERHEAD
"""Maximum bytes in a body before encryption, including the first byte, which tells a message's kind."""

USE_ONE = "start the new host with the password of the other host, or as `tulle host invite` says there"
"""The remedy in error messages about different passwords."""
OTHER_PASSWORD = f"the peer uses another password: {USE_ONE}"

LENGTH_SIZE = 4

_UNREADABLE = bytes(OVERHEAD)
"""A body that cannot be decrypted, which an end that ``waits`` sends instead of its features. So the other
end notices that the passwords differ, but learns nothing else."""

_Step = Callable[[], "Features | Message | None"]
"""Returns None after reading a length, an empty body or a message of an unknown kind."""


class MessageStream:
    """Converts between messages and the bytes of one end of a connection.

    ``outbound``: this end has dialled. ``key``: the session key; None on an unencrypted connection.

    With ``waits``, this end sends its features only after it has decrypted the other end's features. Any
    message that is encrypted with the password lets an attacker test guesses offline, and an end that waits
    sends no such message to a host that does not know the password.
    """

    def __init__(
        self, outbound: bool, features: Mapping[str, str], key: bytes | None, waits: bool = False
    ) -> None:
        self.has_features = False  # the other end's features have arrived
        self._features = encode_features(dict(features))
        self._waits = waits
        # Not with encryption, because the length of a compressed message reveals something about its content.
        self._offers_compression = FEATURE in features and key is None
        self._packer: Packer | None = None  # compresses messages, if both ends offer it
        self._unpacker: Unpacker | None = None
        self._peer_has_one_transport = False  # then control messages have no transport number
        self._sealer = Sealer(key, from_dialler=outbound) if key else None
        self._opener = Opener(key, from_dialler=not outbound) if key else None
        self._received = bytearray()
        self._to_send = b"" if waits else self._frame(self._features)
        self._step: _Step = self._read_length
        self._wanted = LENGTH_SIZE

    def receive(self, data: bytes) -> list[Features | Message]:
        """Parse received bytes. Raises BadMessage, which also discards the valid messages before the
        error."""
        self._received += data
        arrived: list[Features | Message] = []
        while len(self._received) >= self._wanted:
            item = self._step()
            if item is not None:
                arrived.append(item)
        return arrived

    def data_to_send(self) -> bytes:
        """The features of this end, when they are to be sent."""
        data, self._to_send = self._to_send, b""
        return data

    def encode(self, message: Message) -> bytes:
        """Encode a message. Raises ValueError if it is too long."""
        if not self.has_features:
            raise RuntimeError("the handshake is not over yet")
        if self._peer_has_one_transport and isinstance(message, Control):
            return self._frame(encode_bare_control(message))
        body = encode_message(message)
        return self._frame(self._packer.pack(body) if self._packer else body)

    def accept_secret(self, secret: bytes) -> None:
        """Key renewal: decrypt with this key from the first received message that uses it."""
        assert self._opener is not None
        self._opener.accept_key(secret)

    def send_with_secret(self, secret: bytes) -> None:
        """Key renewal: encrypt with this key from now on."""
        assert self._sealer is not None
        self._sealer.use_key(secret)

    def _frame(self, body: bytes) -> bytes:
        if len(body) > MAX_BODY:
            raise ValueError(f"a message of {len(body)} bytes is larger than the protocol allows")
        return framed(self._sealer.seal(body) if self._sealer else body)

    # -- reading: each step reads ``_wanted`` bytes, and sets the next step ------------------------------

    def _take(self) -> bytes:
        taken = bytes(self._received[: self._wanted])
        del self._received[: self._wanted]
        return taken

    def _next(self, step: _Step, wanted: int) -> None:
        self._step, self._wanted = step, wanted

    def _read_length(self) -> None:
        size = int.from_bytes(self._take(), "big")
        limit = MAX_FRAME if self.has_features else MAX_FEATURES
        if size > limit:
            raise BadMessage(f"the peer sends a message of {size} bytes; {limit} are allowed")
        self._next(self._read_message if self.has_features else self._read_features, size)

    def _read_features(self) -> Features:
        sealed = self._take()
        try:
            body = self._opener.open(sealed) if self._opener else sealed
        except BadMessage:
            if self._waits:
                self._to_send += framed(_UNREADABLE)
            raise BadMessage(OTHER_PASSWORD) from None
        features = Features(decode_features(body))
        if self._waits:
            self._to_send += self._frame(self._features)
        self.has_features = True
        self._peer_has_one_transport = "Overlays" not in features.values  # an old Weave Net peer
        if self._offers_compression and FEATURE in features.values:
            self._packer, self._unpacker = Packer(), Unpacker()
        self._next(self._read_length, LENGTH_SIZE)
        return features

    def _read_message(self) -> Message | None:
        body = self._take()
        self._next(self._read_length, LENGTH_SIZE)
        if self._opener:
            body = self._opener.open(body)
        return decode_message(self._unpacker.unpack(body) if self._unpacker else body)


def framed(body: bytes) -> bytes:
    return len(body).to_bytes(LENGTH_SIZE, "big") + body
