"""What a host keeps from a handshake with an unauthenticated host."""

from host_keys.members_lab import Lab
from tulle.host_keys.host_key import HostKey
from tulle.host_keys.statement import REVOCATION, encode, sign
from tulle.mesh.peername import PeerName


def test_revocations_by_unknown_keys_are_not_kept() -> None:
    lab = Lab(2)
    lab.introduce()
    host, unknown = lab.hosts[1], HostKey.from_seed(b"u" * 32)
    (revocation,) = encode([sign(unknown, REVOCATION, host.own.public, 1, bytes(1000))])
    host.receive_refusal(revocation)
    assert not host._store._early
    host.remove(PeerName(2))
    host.receive_evidence(revocation, lab.hosts[2].own.public)
    assert not host._store._early
