"""A new member can read the password as soon as it hears of it."""

import math
from random import Random

import pytest
from msgspec.structs import replace

from membership.members_lab import SECRET, Lab, shake_hands
from tulle.membership import password_requests
from tulle.membership.members import contents
from tulle.membership.password_encryption import Passwords
from tulle.membership.statement import ADMISSION, PASSWORD, REVOCATION, encode, sign
from tulle.membership.statement_contents import Admission, Revocation, marks, write
from tulle.mesh.peername import PeerName


def meet_briefly(lab: Lab) -> None:
    """The first two hosts exchange their state once, and no request."""
    assert shake_hands(lab.hosts[1], 1, lab.hosts[2], 2)
    for sender, receiver in ((1, 2), (2, 1)):
        lab.hear(receiver, lab.hosts[sender].encode_all("weave", lab.now), sender)


@pytest.mark.parametrize("survivor", [1, 2])
@pytest.mark.parametrize("publishers", [(1, 2), (1,), (1, 1, 2)], ids=["two files", "one file", "rotated"])
def test_the_password_outlasts_a_host_that_is_lost_immediately(
    publishers: tuple[int, ...], survivor: int
) -> None:
    lab = Lab(3)
    for number in publishers:
        lab.hosts[number].commands.rotate(SECRET)  # as a daemon does with its password file
    meet_briefly(lab)
    assert lab.hosts[survivor].gatekeeper.password == SECRET
    assert shake_hands(lab.hosts[3], 3, lab.launch(survivor, None), survivor)


def test_a_rotation_that_a_host_cannot_read_still_ends_the_old_password() -> None:
    lab = Lab(3)
    lab.hosts[1].commands.rotate(SECRET)
    assert lab.meet(1, 3)
    lab.groups = [{1, 3}]
    lab.settle()
    lab.hosts[3].commands.rotate(b"second")
    meet_briefly(lab)
    lab.hear(2, encode(lab.hosts[3]._store.of(PASSWORD)), 1)
    assert lab.hosts[2].gatekeeper.password not in (SECRET, b"second")
    lab.groups = [{1, 2, 3}]
    lab.settle()
    assert lab.hosts[2].gatekeeper.password == b"second"


@pytest.mark.gate
def test_a_host_that_is_revoked_during_its_handshake_gets_no_password() -> None:
    lab = Lab(2)
    lab.introduce()
    host, revoked = lab.hosts[1], lab.hosts[2].own.public
    host.commands.revoke(revoked, b"second")
    host.gatekeeper.admit(PeerName(2), revoked)
    admissions = contents(host._store.statements, ADMISSION, Admission)
    assert not any(admission.password_share for _, admission in admissions)


@pytest.mark.gate
def test_a_removed_host_gets_no_later_password() -> None:
    lab = Lab(2)
    meet_briefly(lab)
    host, removed = lab.hosts[1], lab.hosts[2]
    host.commands.remove(PeerName(2))
    host.commands.rotate(b"a later password")
    host.outbox.clear()
    assert host.view.password is not None
    request = password_requests.PasswordRequest(host.view.password[1].ident, removed.own.public)
    host.receive("weave", password_requests.encode(request), PeerName(2), lab.now)
    assert not host.outbox


def obtainable(lab: Lab, by: int, member: int) -> set[bytes | None]:
    """What a host learns of host 1's password by a request to a member, and by being admitted there."""
    thief, asked = lab.hosts[by].own, lab.hosts[member]
    _, content = lab.hosts[1].view.password
    asked.outbox.clear()
    request = password_requests.PasswordRequest(content.ident, thief.public)
    asked.receive("weave", password_requests.encode(request), PeerName(by), lab.now)
    shares = [password_requests.decode(reply.payload).share for reply in asked.outbox]
    asked.gatekeeper.admit(PeerName(by), thief.public)
    admissions = contents(asked._store.statements, ADMISSION, Admission)
    shares += [admission.password_share for _, admission in admissions if admission.password_share]
    passwords = Passwords(thief, Random(1))
    return {passwords.read(content) for share in shares if passwords.store_key(content, share)}


@pytest.mark.gate
@pytest.mark.parametrize("trick", ["none", "signs it itself", "hides it behind its own", "revokes itself"])
@pytest.mark.parametrize("asking", [3, 4], ids=["revoked host", "its second key"])
def test_a_member_that_missed_the_revocation_does_not_pass_on_the_password(asking: int, trick: str) -> None:
    """Host 2 was off. It hears only what the revoked host 3 and its second key, host 4, tell it."""
    lab = Lab(4)
    lab.groups = [{1, 2, 3}]
    lab.settle(1)
    assert lab.meet(3, 4)
    for number in (1, 2, 4):
        lab.hear(number, lab.hosts[3].encode_all("weave", lab.now), 3)
    operator, _, revoked, second = lab.hosts.values()
    operator.commands.revoke(revoked.own.public, b"the new password", since=0)
    assert (lab.members(1), lab.members(2)) == ({1, 2}, {1, 2, 3, 4})
    generation, content = operator.view.password
    statements = operator._store.of(PASSWORD)
    if trick == "signs it itself":
        statements = [
            sign(revoked.own, PASSWORD, b"", generation, write(replace(content, after=b"", knew=b"")))
        ]
    lab.hear(2, encode(statements), 3)
    if trick == "hides it behind its own":
        own = Passwords(revoked.own, Random(2)).make(b"x", 9, revoked.view.present, revoked.view.sets)
        lab.hear(2, encode([own]), 3)
    if trick == "revokes itself":
        revocation = Revocation(3, "h3", marks(revoked.view.present))
        lab.hear(2, encode([sign(second.own, REVOCATION, revoked.own.public, 1, write(revocation))]), 4)
    assert obtainable(lab, asking, 2) == set()


def test_a_member_that_has_the_revocation_passes_on_the_password() -> None:
    lab = Lab(4)
    lab.groups = [{1, 2, 3}]
    lab.settle(1)
    lab.hosts[1].commands.revoke(lab.hosts[3].own.public, b"the new password", since=math.inf)
    lab.settle(1)
    assert obtainable(lab, 4, 2) == {b"the new password"}
