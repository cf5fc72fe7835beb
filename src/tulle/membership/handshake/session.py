"""The protocol of one mesh connection in an encrypted cluster, without I/O.

Each end first sends a *hello*: "weave", its lowest and highest protocol version, and a public key. Weave Net
accepts this hello as version 2. If the other end supports only version 2, ``WeaveSession`` takes over.
Otherwise both use version 3, and authenticate each other by their host keys (``Handshake``). The messages
after that are the same in both versions.

In version 2, each end sends a message that is encrypted with the password, against which an attacker can test
guesses. Weave Net sends that message immediately. tulle first waits for the other end's message, so it sends
nothing to a host that does not know the password.
"""

from collections.abc import Callable, Mapping

from tulle.errors import BadMessage, WeaveNetRefused
from tulle.membership.handshake.handshake import Handshake, Refused
from tulle.membership.handshake.handshake_interface import Membership
from tulle.mesh.links.handshake import QUERY
from tulle.mesh.peername import PeerName, format_name, parse_name
from tulle.mesh.wire_protocol import CloseReason, Features, Message, RenewableKeys
from tulle.mesh.wire_protocol.weave import session as weave
from tulle.mesh.wire_protocol.weave.message_stream import (
    LENGTH_SIZE,
    MAX_FEATURES,
    OTHER_PASSWORD,
    MessageStream,
)
from tulle.mesh.wire_protocol.weave.sealing import KEY_SIZE, public_key

VERSION = 3

NEEDS_PASSWORD = (
    "the peer is Weave Net, which authenticates with the password alone: launch this host with the password,"
    " too"
)

WEAVE_NET_REFUSED = (
    "the peer uses Weave Net's handshake, which this host refuses; to migrate from Weave Net, run `tulle set"
    " --weave-net-peers allow`"
)

DIFFERENT_PASSWORD = (
    "the peer uses another password. To move a host to the other's cluster, or to admit it again, run `tulle"
    " host invite` in that cluster, and run the `tulle join` command that it prints on the host"
)

# A hello:  "weave" | lowest version (1 byte) | highest version (1) | password flag (1) | public key
_HAS_PASSWORD = 1
_HELLO = weave.PREFIX + bytes((weave.VERSION, VERSION, _HAS_PASSWORD))
_HIGHEST_VERSION_AT = len(weave.PREFIX) + 1
_PASSWORD_FLAG_AT = len(weave.PREFIX) + 2
_HELLO_SIZE = len(_HELLO) + KEY_SIZE


def host_key_sessions(members: Membership, allows_weave_net: bool = True) -> Callable[..., HostKeySession]:
    """The function that creates the sessions of a ``Mesh`` with a password."""

    def make(
        outbound: bool, features: Mapping[str, str], password: bytes | None, private_key: bytes
    ) -> HostKeySession:
        return HostKeySession(outbound, features, members, private_key, allows_weave_net=allows_weave_net)

    return make


class HostKeySession:
    """One end of a connection of a host with a key: negotiates the version, runs the handshake, and then
    converts between bytes and messages.

    It implements ``tulle.mesh.wire_protocol.Session``. ``private_key``: 32 random bytes for this connection.

    ``features`` are the key-value pairs that each end sends first after the handshake. They normally include
    this host's peer ID as "Name". A connection that only reads the other end's features sends the feature
    ``QUERY`` instead, and must pass the peer ID as ``name``.
    """

    dialect = "weave"  # the encoding of channels' payloads, in both versions

    def __init__(
        self,
        outbound: bool,
        features: Mapping[str, str],
        members: Membership,
        private_key: bytes,
        name: PeerName | None = None,
        allows_weave_net: bool = True,
    ) -> None:
        self._allows_weave_net = allows_weave_net
        self._is_weave_net = False  # the other end has a password, but offers only version 2
        self._outbound = outbound
        self._features = features
        self._name = name or parse_name(features["Name"])
        self._members = members
        self._private_key = private_key
        self._hello = _HELLO + public_key(private_key)
        self._received = bytearray()  # buffered until there is a ``_stream``
        self._to_send = b""
        # Both are None until the other end's first bytes tell its version. Version 2 then gets only a
        # ``WeaveSession``. Version 3 gets a ``Handshake``, and a ``MessageStream`` when that has finished.
        self._handshake: Handshake | None = None
        self._stream: weave.WeaveSession | MessageStream | None = None

    @property
    def session_key(self) -> bytes | None:
        """The secret for the sleeve's path; None until the other end has proved that it shares the keys."""
        if isinstance(self._stream, weave.WeaveSession):
            return self._stream.session_key
        is_proved = self._stream is not None and self._stream.has_features  # we could decrypt its features
        return self._handshake.path_secret if is_proved and self._handshake is not None else None

    def forget_session_key(self) -> None:
        if self._handshake is not None:
            self._handshake.key = self._handshake.path_secret = b""

    @property
    def renewable_keys(self) -> RenewableKeys | None:
        return self._stream if isinstance(self._stream, MessageStream) else None

    @property
    def peer_key(self) -> bytes | None:
        peer = self._handshake.peer if self._handshake is not None else None  # its ID and key
        return peer[1] if peer is not None and self.session_key is not None else None

    @property
    def is_known(self) -> bool:
        """Whether both ends know each other by their host keys, so that no password was needed."""
        return self._handshake is not None and self._handshake.by_key

    def start(self) -> bytes:
        return self._hello

    def receive(self, data: bytes) -> list[Features | Message]:
        """See ``Session``. An invalid message also discards earlier ones in the same data."""
        try:
            return self._receive(data)
        except BadMessage as error:
            if self._is_weave_net:
                raise WeaveNetRefused(str(error)) from None
            raise

    def _receive(self, data: bytes) -> list[Features | Message]:
        if self._stream is not None:
            return self._receive_messages(data)
        self._received += data
        if self._handshake is None:
            self._read_hello()
        if self._handshake is not None:
            self._shake_hands(self._handshake)
        return self._receive_messages(bytes(self._received)) if self._stream is not None else []

    def data_to_send(self) -> bytes:
        data, self._to_send = self._to_send, b""
        return data + self._stream.data_to_send() if self._stream is not None else data

    def likely_reason(self) -> str:
        return self._stream.likely_reason() if isinstance(self._stream, weave.WeaveSession) else ""

    def encode(self, message: Message) -> bytes:
        """Encode a message. Raises ValueError if it is too long."""
        if self._stream is None:
            raise RuntimeError("the handshake is not over yet")
        return self._stream.encode(message)

    # -- the handshake -----------------------------------------------------------------------------------

    def _read_hello(self) -> None:
        """Choose the version as soon as enough bytes were received."""
        start = bytes(self._received[:_HELLO_SIZE])
        is_other_protocol = not weave.PREFIX.startswith(start[: len(weave.PREFIX)])
        is_older = len(start) > _HIGHEST_VERSION_AT and start[_HIGHEST_VERSION_AT] < VERSION
        has_no_password = len(start) > _PASSWORD_FLAG_AT and start[_PASSWORD_FLAG_AT] != _HAS_PASSWORD
        # A test is False until its byte has arrived. If no branch applies, more bytes are needed.
        self._is_weave_net = is_older and not (is_other_protocol or has_no_password)
        if self._is_weave_net and not self._allows_weave_net:
            # Wait for the password flag, because a host without a password gets another error.
            if len(start) > _PASSWORD_FLAG_AT:
                raise BadMessage(WEAVE_NET_REFUSED)
        elif is_other_protocol or is_older or has_no_password:
            self._use_version_2()
        elif len(start) == _HELLO_SIZE:  # version 3
            del self._received[:_HELLO_SIZE]
            hellos = (self._hello, start) if self._outbound else (start, self._hello)  # the dialler's first
            remote_key = start[-KEY_SIZE:]
            self._handshake = Handshake(
                self._outbound, self._name, self._members, self._private_key, remote_key, hellos
            )
            self._to_send += self._handshake.start()

    def _use_version_2(self) -> None:
        """Use version 2. If the other end is not a peer at all, that session raises the error.

        A session that ``waits`` sends its features only after it has decrypted the other end's features.
        """
        password = self._members.password
        if password is None:
            raise BadMessage(NEEDS_PASSWORD)
        self._stream = weave.WeaveSession(
            self._outbound, self._features, password, self._private_key, waits=True
        )

    def _shake_hands(self, handshake: Handshake) -> None:
        """Give the handshake each complete message (a length and a body), until it has a ``key``."""
        while handshake.key is None and len(self._received) >= LENGTH_SIZE:
            size = int.from_bytes(self._received[:LENGTH_SIZE], "big")
            if size > MAX_FEATURES:
                raise BadMessage(f"the peer sends a message of {size} bytes; {MAX_FEATURES} are allowed")
            if len(self._received) < LENGTH_SIZE + size:
                return
            body = bytes(self._received[LENGTH_SIZE : LENGTH_SIZE + size])
            del self._received[: LENGTH_SIZE + size]
            try:
                self._to_send += handshake.receive(body)
            except Refused as refusal:
                self._to_send += handshake.refuse(str(refusal))
                raise
        if handshake.key is not None:
            self._private_key = b""
            # The dialler sends its features first, and the accepting end waits for them.
            self._stream = MessageStream(
                self._outbound, self._features, handshake.key, waits=not self._outbound
            )

    # -- after it ----------------------------------------------------------------------------------------

    def _receive_messages(self, data: bytes) -> list[Features | Message]:
        assert self._stream is not None
        self._received.clear()
        try:
            heard = self._stream.receive(data)
        except BadMessage as error:
            if self._handshake is not None and str(error) == OTHER_PASSWORD:
                raise BadMessage(DIFFERENT_PASSWORD) from None
            raise
        if heard and isinstance(heard[0], Features) and not self._is_query(heard[0]):
            self._check_and_admit(heard[0].values.get("Name", ""))
        return heard

    def _is_query(self, features: Features) -> bool:
        """Whether the peer only asks for our features. The mesh then closes the connection, so the peer needs
        no check.
        """
        return QUERY in features.values and not self._outbound

    def _check_and_admit(self, text: str) -> None:
        """Check the peer ID in the peer's features (``text``), and admit the peer if it is no member yet."""
        if self._handshake is None:  # version 2
            self._check_version_2_peer(text)
            return
        assert self._handshake.peer is not None
        name, key = self._handshake.peer
        if text != format_name(name):
            raise BadMessage("the peer has two names")
        if name != self._name and not self._members.is_member(name, key):
            has_proved_password, proved_join_token = not self._handshake.by_key, self._handshake.invitation
            if not has_proved_password and not proved_join_token:  # so the handshake took it for a member
                raise BadMessage("the peer was removed from the cluster during the handshake")
            self._members.admit(name, key, proved_join_token)
        if self._handshake.is_admitted:  # the other direction: the peer has accepted this host's join token
            self._members.was_admitted()

    def _check_version_2_peer(self, text: str) -> None:
        """Reject a peer with Weave Net's handshake if its peer ID belongs to a host with a key."""
        try:
            name = parse_name(text)
        except ValueError:
            return  # an invalid name is rejected later
        if self._members.has_key(name):
            reason = (
                f"{format_name(name)} is a host with a key, and a peer of this name shows none: if it runs"
                f" Weave Net again, run `tulle host forget --key {format_name(name)}` elsewhere"
            )
            assert self._stream is not None
            self._to_send += self._stream.data_to_send() + self._stream.encode(CloseReason(reason))
            raise BadMessage(reason)
