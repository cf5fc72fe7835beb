"""A new member can read the password as soon as it hears of it."""

import pytest

from host_keys.members_lab import SECRET, Lab, shake_hands
from tulle.host_keys import password_requests
from tulle.host_keys.members import contents
from tulle.host_keys.statement import ADMISSION, PASSWORD, encode
from tulle.host_keys.statement_contents import Admission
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
        lab.hosts[number].rotate(SECRET)  # as a daemon does with its password file
    meet_briefly(lab)
    assert lab.hosts[survivor].password == SECRET
    assert shake_hands(lab.hosts[3], 3, lab.launch(survivor, None), survivor)


def test_a_rotation_that_a_host_cannot_read_still_ends_the_old_password() -> None:
    lab = Lab(3)
    lab.hosts[1].rotate(SECRET)
    assert lab.meet(1, 3)
    lab.groups = [{1, 3}]
    lab.settle()
    lab.hosts[3].rotate(b"second")
    meet_briefly(lab)
    lab.hear(2, encode(lab.hosts[3]._store.of(PASSWORD)), 1)
    assert lab.hosts[2].password not in (SECRET, b"second")
    lab.groups = [{1, 2, 3}]
    lab.settle()
    assert lab.hosts[2].password == b"second"


def test_a_host_that_is_revoked_during_its_handshake_gets_no_password() -> None:
    lab = Lab(2)
    lab.introduce()
    host, revoked = lab.hosts[1], lab.hosts[2].own.public
    host.revoke(revoked, b"second")
    host.admit(PeerName(2), revoked)
    admissions = contents(host._store.statements, ADMISSION, Admission)
    assert not any(admission.password_share for _, admission in admissions)


def test_a_removed_host_gets_no_later_password() -> None:
    lab = Lab(2)
    meet_briefly(lab)
    host, removed = lab.hosts[1], lab.hosts[2]
    host.remove(PeerName(2))
    host.rotate(b"a later password")
    host.outbox.clear()
    assert host.view.password is not None
    request = password_requests.PasswordRequest(host.view.password[1].ident, removed.own.public)
    host.receive("weave", password_requests.encode(request), PeerName(2), lab.now)
    assert not host.outbox
