"""What a host keeps from a handshake with an unauthenticated host, and what that costs."""

from unittest.mock import Mock

import pytest

from membership.members_lab import Lab
from tulle.events import Log
from tulle.membership import statement
from tulle.membership.host_key import HostKey
from tulle.membership.statement import ADMISSION, REVOCATION, Statement, encode, sign
from tulle.mesh.peername import PeerName

pytestmark = pytest.mark.gate


def test_revocations_by_unknown_keys_are_not_kept() -> None:
    lab = Lab(2)
    lab.introduce()
    host, unknown = lab.hosts[1], HostKey.from_seed(b"u" * 32)
    (revocation,) = encode([sign(unknown, REVOCATION, host.own.public, 1, bytes(1000))])
    host.gatekeeper.receive_refusal(revocation)
    assert not host._store._early
    host.commands.remove(PeerName(2))
    host.gatekeeper.receive_evidence(revocation, lab.hosts[2].own.public)
    assert not host._store._early


@pytest.mark.parametrize("is_refusal", [False, True], ids=["evidence", "refusal"])
@pytest.mark.parametrize("kind", [ADMISSION, REVOCATION])
def test_forged_statements_cost_one_signature_check_and_no_log_line(
    kind: int, is_refusal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = Lab(2)
    lab.introduce()
    host, signer = lab.hosts[1], lab.hosts[2].own.public
    slots = [host.own.public, *(number.to_bytes(32) for number in range(200))]
    forged = [Statement(kind, signer, slot, version, b"", bytes(64)) for slot in slots for version in (7, 8)]
    monkeypatch.setattr(statement, "verify", verify := Mock(wraps=statement.verify))
    if is_refusal:
        host.gatekeeper.receive_refusal(encode(forged)[0])
    else:
        host.gatekeeper.receive_evidence(encode(forged)[0], bytes(32))
    assert verify.call_count <= 1
    assert not [event for event in host.collect(lab.now) if isinstance(event, Log)]


def test_a_revoked_host_cannot_make_a_handshake_check_many_signatures(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lab = Lab(2)
    lab.introduce()
    host, revoked = lab.hosts[1], lab.hosts[2].own
    host.commands.revoke(revoked.public, b"second")
    slots = [*[host.own.public] * 100, *(number.to_bytes(32) for number in range(100))]
    genuine = [sign(revoked, REVOCATION, slot, version, b"") for version, slot in enumerate(slots)]
    monkeypatch.setattr(statement, "verify", verify := Mock(wraps=statement.verify))
    host.gatekeeper.receive_evidence(encode(genuine)[0], revoked.public)
    assert verify.call_count <= 2
