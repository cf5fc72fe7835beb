"""The protocol of one connection with Weave Net, version 2, without I/O.

Each end first sends "weave", its lowest and highest supported version, and whether it uses a password. With a
password, a public key follows. The rest is a ``MessageStream``. Weave Net supports versions 1 and 2, tulle
only version 2.
"""

from collections.abc import Callable, Mapping

from tulle.errors import BadMessage
from tulle.mesh.wire_protocol import Features, Message
from tulle.mesh.wire_protocol.weave.message_stream import USE_ONE, MessageStream
from tulle.mesh.wire_protocol.weave.sealing import KEY_SIZE, public_key, session_key

PREFIX = b"weave"
VERSION = 2

_Step = Callable[[], None]


class WeaveSession:
    """Implements ``tulle.mesh.wire_protocol.Session``.

    ``features`` are the key-value pairs that this end sends as the first message of the stream. After a
    BadMessage, the connection must be closed. Two arguments are used only with a password:

    - ``private_key``: 32 random bytes for this connection.
    - ``waits``: send the features only after decrypting the other end's, so that a host without the password
      gets no message against which it could test guesses. Only one end may wait.
    """

    dialect = "weave"
    peer_key: bytes | None = None

    def __init__(
        self,
        outbound: bool,
        features: Mapping[str, str],
        password: bytes | None,
        private_key: bytes,
        waits: bool = False,
    ) -> None:
        self._outbound = outbound
        self._features = features
        self._password = password
        self._private_key = private_key
        self._waits = waits
        self._key: bytes | None = None
        # With a password, the stream needs the session key, so ``_read_key`` creates it.
        self._stream = MessageStream(outbound, features, key=None) if password is None else None
        self._received = bytearray()
        self._step: _Step | None = self._read_header
        """What to read next: ``_read_header``, ``_read_flag``, and with a password ``_read_key``. None
        afterwards, when all bytes go to ``_stream``."""
        self._wanted = len(PREFIX) + 2  # the bytes that ``_step`` needs; first the prefix and two versions

    @property
    def session_key(self) -> bytes | None:
        """The secret of this connection, after the other end has proved that it has it."""
        return self._key if self._stream is not None and self._stream.has_features else None

    @property
    def renewable_keys(self) -> None:
        """None: Weave Net's protocol keeps one key for the whole connection."""

    def forget_session_key(self) -> None:
        """Does nothing: in Weave Net's protocol, the key is needed for as long as the connection lasts."""

    def start(self) -> bytes:
        """The first bytes to send. Without a password, this is the complete handshake of this end."""
        header = PREFIX + bytes((VERSION, VERSION))
        if self._password is None:
            return header + b"\x00" + self.data_to_send()
        return header + b"\x01" + public_key(self._private_key)

    def receive(self, data: bytes) -> list[Features | Message]:
        """Parse received bytes. Raises BadMessage, which also discards the valid messages before the
        error."""
        if self._step is None:
            return self._open_stream().receive(data)
        self._received += data
        self._check_prefix()
        while self._step is not None and len(self._received) >= self._wanted:
            self._step()
        return self._open_stream().receive(self._take_all()) if self._step is None else []

    def data_to_send(self) -> bytes:
        """The features of this end, after the key of the other end was received."""
        return self._stream.data_to_send() if self._stream is not None else b""

    def likely_reason(self) -> str:
        """Guess why the other end has closed the connection; "" if unknown.

        Weave Net gives no reason if the passwords differ, so the step at which the handshake ended must tell.
        """
        ended_after_key_exchange = self._key is not None and not self._open_stream().has_features
        if ended_after_key_exchange:
            return f"the peer most likely uses another password: {USE_ONE}"
        ended_before_password_flag = self._step == self._read_flag
        if not ended_before_password_flag:
            return ""
        ours, theirs = ("no password", "one") if self._password is None else ("a password", "none")
        return f"we use {ours} and the peer most likely uses {theirs}: {USE_ONE}"

    def encode(self, message: Message) -> bytes:
        """Encode a message. Raises ValueError if it is too long."""
        return self._open_stream().encode(message)

    def _open_stream(self) -> MessageStream:
        if self._stream is None:
            raise RuntimeError("the handshake is not over yet")
        return self._stream

    # -- reading: each step reads ``_wanted`` bytes, and sets the next step ------------------------------

    def _take(self) -> bytes:
        taken = bytes(self._received[: self._wanted])
        del self._received[: self._wanted]
        return taken

    def _take_all(self) -> bytes:
        taken, self._received = bytes(self._received), bytearray()
        return taken

    def _check_prefix(self) -> None:
        """Reject another protocol immediately, because the other end may wait for a reply."""
        if self._step == self._read_header:
            seen = bytes(self._received[: len(PREFIX)])
            if not PREFIX.startswith(seen):
                raise BadMessage("the other end is not a mesh peer: it does not speak this protocol")

    def _read_header(self) -> None:
        lowest, highest = self._take()[len(PREFIX) :]
        if highest < VERSION:
            raise BadMessage(
                f"the peer speaks protocol version {highest} at most, and we need {VERSION}: upgrade it"
            )
        if lowest > VERSION:
            raise BadMessage(f"the peer needs protocol version {lowest} or later, and we speak {VERSION}")
        self._step, self._wanted = self._read_flag, 1

    def _read_flag(self) -> None:
        flag = self._take()[0]  # 1: the other end uses a password
        if flag not in (0, 1):
            raise BadMessage("the handshake is malformed")
        if flag == 1 and self._password is None:
            raise BadMessage(f"the peer uses a password and we do not: {USE_ONE}")
        if flag == 0 and self._password is not None:
            raise BadMessage(f"the peer uses no password and we do: {USE_ONE}")
        self._step, self._wanted = (self._read_key, KEY_SIZE) if flag else (None, 0)

    def _read_key(self) -> None:
        self._key = session_key(self._take(), self._private_key, self._password or b"")
        self._stream = MessageStream(self._outbound, self._features, self._key, self._waits)
        self._step = None
