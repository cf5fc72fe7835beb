"""Members without gossip, for tests of the handshake."""

from tulle.membership.host_key import HostKey, fingerprint
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName


class DirectMembers:
    """A membership without gossip: only hosts that this host has admitted itself."""

    def __init__(self, own: HostKey, password: bytes | None) -> None:
        self.own = own
        self.password = password
        self._keys: dict[PeerName, bytes] = {}

    def password_for(self, name: PeerName, key: bytes) -> bytes | None:
        return self.password

    def refuses(self, name: PeerName, key: bytes) -> str:
        known = self._keys.get(name, key)
        if known == key:
            return ""
        return f"another host with the key {fingerprint(known)} has this name"

    def is_revoked(self, key: bytes) -> bool:
        return False

    def is_member(self, name: PeerName, key: bytes) -> bool:
        return self._keys.get(name) == key

    def has_key(self, name: PeerName) -> bool:
        return name in self._keys

    @property
    def invitation(self) -> Invitation | None:
        return None

    def invited_by(self, invitation: bytes, key: bytes) -> bytes:
        return b""

    def admit(self, name: PeerName, key: bytes, invitation: bytes = b"") -> None:
        self._keys.setdefault(name, key)

    def was_admitted(self) -> None:
        return

    def evidence(self, key: bytes) -> bytes:
        return b""

    def revocation(self, key: bytes) -> bytes:
        return b""

    def receive_refusal(self, revocation: bytes) -> None:
        return

    def receive_evidence(self, statements: bytes, sender: bytes) -> None:
        return
