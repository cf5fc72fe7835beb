"""Both ends of a handshake, and the wire between them."""

from collections.abc import Callable

from testlib.direct_members import DirectMembers
from tulle.errors import BadMessage
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.wire_protocol import Features, Message
from tulle.mesh.wire_protocol.weave.session import WeaveSession

ONE, TWO = PeerName(1), PeerName(2)
PASSWORD = b"secret"
HELLO = 40
"""Bytes of the first message of each end."""
Session = HostKeySession | WeaveSession
Change = Callable[[bytes], bytes]


def features(name: PeerName) -> dict[str, str]:
    return {"Name": format_name(name), "Overlays": "sleeve"}


class Members(DirectMembers):
    """Members that can also show others that they are one."""

    def __init__(self, seed: int, password: bytes | None = PASSWORD) -> None:
        super().__init__(HostKey.from_seed(bytes([seed]) * 32), password)
        self.shown: dict[bytes, bytes] = {}
        self.believes: dict[bytes, tuple[PeerName, bytes]] = {}
        self.open: dict[bytes, bytes] = {}
        self.own_invitation: Invitation | None = None

    @property
    def invitation(self) -> Invitation | None:
        return self.own_invitation

    def invited_by(self, invitation: bytes, key: bytes) -> bytes:
        return self.open.get(invitation, b"")

    def admit(self, name: PeerName, key: bytes, invitation: bytes = b"") -> None:
        super().admit(name, key)
        self.open.pop(invitation, None)

    def evidence(self, key: bytes) -> bytes:
        return self.shown.get(key, b"")

    def receive_evidence(self, statements: bytes, sender: bytes) -> None:
        if statements in self.believes:
            self.admit(*self.believes[statements])


def dialler(members: DirectMembers, name: PeerName = ONE) -> HostKeySession:
    return HostKeySession(True, features(name), members, b"\x11" * 32)


def acceptor(members: DirectMembers, name: PeerName = TWO) -> HostKeySession:
    return HostKeySession(False, features(name), members, b"\x22" * 32)


class Wire:
    """A connection; ``change`` is what somebody between the ends does to the stream of each."""

    def __init__(self, one: Session, other: Session) -> None:
        self.ends = one, other
        self.heard: tuple[list[Features | Message], list[Features | Message]] = ([], [])
        self.said = [one.start(), other.start()]
        self.errors = ["", ""]
        self.sent = [b"", b""]

    def run(self, change: tuple[Change, Change] = (bytes, bytes)) -> Wire:
        """Until both have nothing more to say. An end that has failed hears nothing more."""
        while any(self.said):
            for number, end in enumerate(self.ends):
                data, self.said[1 - number] = self.said[1 - number], b""
                self.sent[1 - number] += data
                if not data or self.errors[number]:
                    continue
                try:
                    self.heard[number].extend(end.receive(change[1 - number](data)))
                except BadMessage as error:
                    self.errors[number] = str(error)
                self.said[number] += end.data_to_send()
        return self
