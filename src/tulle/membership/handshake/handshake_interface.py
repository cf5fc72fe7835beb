"""The interface between the handshake of two hosts and the members of the cluster."""

from typing import Protocol

from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName


class Membership(Protocol):
    """What the handshake needs to know and do about the cluster's members, which are identified by their
    keys. ``gatekeeper.Gatekeeper`` implements it.

    The arguments ``name`` and ``key`` are the other host's peer ID and public host key. An argument
    ``invitation`` is the public key of a join token.
    """

    own: HostKey  # this host's key pair

    @property
    def password(self) -> bytes | None:
        """The current password; None: the cluster has no password, and does not use host keys."""

    def password_for(self, name: PeerName, key: bytes) -> bytes | None:
        """The password to prove to a host with this peer ID and key, which does not know this host.

        If that host is a member, this host may have been removed without hearing of it. Calls then alternate
        between ``password`` and the password with which this host was launched, which may be newer.
        """

    def refuses(self, name: PeerName, key: bytes) -> str:
        """Why a host with this peer ID and key may not connect; "" if it may."""

    def is_revoked(self, key: bytes) -> bool:
        """Whether the host with this key was revoked, as far as is known here."""

    def is_member(self, name: PeerName, key: bytes) -> bool:
        """Whether this key was admitted, so that no password is needed."""

    def has_key(self, name: PeerName) -> bool:
        """Whether this peer ID belongs to a key. Then hosts without a key may not use it."""

    @property
    def invitation(self) -> Invitation | None:
        """The join token of this host, until it knows the password."""

    def invited_by(self, invitation: bytes, key: bytes) -> bytes:
        """The host key of the member that created the join token with this public key.

        b"" if it is unknown, has expired, was cancelled, or was used up by a host with another key.
        """

    def admit(self, name: PeerName, key: bytes, invitation: bytes = b"") -> None:
        """Admit a host that has proved the password, or this join token. Raises BadMessage."""

    def was_admitted(self) -> None:
        """A member did not know this host, and has accepted its join token."""

    def evidence(self, key: bytes) -> bytes:
        """Statements that prove to the host with this key that this host is a member; at most 32 KB.

        The other host may need them because it has not received this host's admission yet, or because it
        believes a revocation whose author is revoked too. Unknown and revoked hosts get b"".
        """

    def revocation(self, key: bytes) -> bytes:
        """The revocation of the host with this key, for that host itself; b"" if there is none."""

    def receive_refusal(self, revocation: bytes) -> None:
        """Store the ``revocation`` of this host; may be empty. Raises BadMessage."""

    def receive_evidence(self, statements: bytes, sender: bytes) -> None:
        """Store the ``evidence`` of the host with the key ``sender``; may be empty. Raises BadMessage."""
