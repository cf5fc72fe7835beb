"""Revoked hosts that revoke others where the news has not arrived."""

from random import Random

import pytest

from membership.members_lab import SECRET, Lab, shake_hands
from tulle.errors import BadMessage, UserError
from tulle.events import Log
from tulle.instant import Instant
from tulle.membership.host_key import HostKey
from tulle.membership.owner_key import owner_key_text, parse_owner_key
from tulle.membership.statement import ADMISSION, REVOCATION, encode, sign
from tulle.membership.statement_contents import Admission, Revocation, marks, write
from tulle.mesh.peername import PeerName


def _divided(hosts: int = 6, new: int = 0, seed: int = 1) -> Lab:
    """Host 1 revokes host 6, and hosts 4 and 5 do not hear of it. ``new`` hosts have not joined yet."""
    lab = Lab(hosts + new, seed)
    lab.groups = [set(range(1, hosts + 1))]
    for number in range(2, hosts + 1):
        lab.meet(1, number)
    lab.settle()
    lab.groups = [{1, 2, 3}, {4, 5, *range(6, hosts + new + 1)}]
    _revoke(lab, 1, 6)
    lab.settle(1)
    return lab


def _revoke(lab: Lab, by: int, victim: int) -> None:
    lab.hosts[by].commands.revoke(lab.hosts[victim].own.public, lab.rng.randbytes(8))


def _heal(lab: Lab) -> None:
    lab.groups = [set(lab.seeds)]
    lab.settle(20)


def _pass_a_day(lab: Lab) -> None:
    lab.now = Instant(lab.now.mono + 90_000, lab.now.wall + 90_000)


def _agreed(lab: Lab) -> set[int]:
    """The members, of which all have the same password, and nobody else has it."""
    members = lab.members(2)
    assert {number: lab.members(number) for number in members} == dict.fromkeys(members, members)
    passwords = {lab.hosts[number].gatekeeper.password for number in members}
    assert len(passwords) == 1
    assert not passwords & {
        SECRET,
        *(lab.hosts[number].gatekeeper.password for number in lab.seeds.keys() - members),
    }
    return members


@pytest.mark.parametrize("victims", [(2,), (5, 2, 3, 4), (4, 5)])
def test_a_revoked_host_cannot_revoke_others(victims: tuple[int, ...]) -> None:
    lab = _divided()
    for victim in victims:
        _revoke(lab, 6, victim)
        lab.settle(1)
    _heal(lab)
    assert _agreed(lab) == {1, 2, 3, 4, 5}
    said = [event.text for event in lab.events[3] if isinstance(event, Log)]
    assert any("h2 (" in text and "stays a member: h6 (" in text for text in said) or 2 not in victims


@pytest.mark.parametrize("misled_dials", [False, True])
def test_a_host_that_was_misled_is_corrected_in_the_handshake(misled_dials: bool) -> None:
    """Otherwise it would refuse everybody who could tell it."""
    lab = _divided()
    for victim in (2, 3, 5):
        _revoke(lab, 6, victim)
    lab.groups = [{1, 2, 3}, {4, 6}]
    lab.settle(1)
    misled, gone = lab.hosts[4], lab.hosts[6]
    assert misled.gatekeeper.is_revoked(lab.hosts[2].own.public)
    ends = [(misled, 4), (lab.hosts[2], 2)]
    (dialler, name), (acceptor, other) = ends if misled_dials else reversed(ends)
    assert shake_hands(dialler, name, acceptor, other)
    assert misled.gatekeeper.is_revoked(gone.own.public)
    with pytest.raises(BadMessage, match="revoked by h1"):
        shake_hands(gone, 6, lab.hosts[1], 1)


def test_of_two_hosts_that_revoke_each_other_the_senior_one_stays() -> None:
    lab = _divided()
    for victim in (2, 1, 3):
        _revoke(lab, 6, victim)
        lab.settle(1)
    _heal(lab)
    assert _agreed(lab) == {1, 2, 3, 4, 5}
    with pytest.raises(UserError, match="revoked already"):
        _revoke(lab, 3, 6)


def test_a_host_that_a_junior_one_has_revoked_can_answer() -> None:
    lab = Lab(4)
    lab.introduce()
    _revoke(lab, 4, 1)
    lab.settle()
    assert _agreed(lab) == {2, 3, 4}
    with pytest.raises(UserError, match="revoked by h4"):
        _revoke(lab, 1, 3)
    _revoke(lab, 1, 4)
    lab.settle()
    assert _agreed(lab) == {1, 2, 3}


def test_a_host_that_accomplices_have_revoked_learns_whom_to_revoke() -> None:
    """The revocation of host 3 counts only after host 5, which has revoked its author, is revoked itself."""
    lab = Lab(5)
    lab.introduce()
    for by, victim, stay in ((4, 3, (2, 4, 5)), (5, 4, (2, 5))):
        body = write(Revocation(victim, "x", marks(lab.hosts[one].own.public for one in stay)))
        key = HostKey.from_seed(lab.seeds[by])
        lab.hear(1, encode([sign(key, REVOCATION, lab.hosts[victim].own.public, 1, body)]), by)
    with pytest.raises(UserError, match=r"If h5 \(.*\) was wrong to expel it"):
        _revoke(lab, 1, 4)
    _revoke(lab, 1, 5)
    assert "If h4 (" in lab.hosts[1].gatekeeper.problem
    _revoke(lab, 1, 4)
    assert not lab.hosts[1].gatekeeper.problem
    lab.settle()
    assert _agreed(lab) == {1, 2, 3}


def test_removing_the_first_host_does_not_yield_the_owner_key() -> None:
    """Any member can remove a host, so a compromised member could make itself the owner."""
    lab = Lab(2)
    lab.introduce()
    lab.hosts[2].commands.remove(PeerName(1))
    with pytest.raises(UserError, match="is no longer a member"):
        lab.hosts[2].commands.set_owner(b"o" * 32)


@pytest.mark.gate
def test_the_owner_key_decides_about_the_first_host() -> None:
    lab = Lab(4)
    lab.introduce()
    owner = parse_owner_key(owner_key_text(b"o" * 32))
    with pytest.raises(UserError, match="run this on h1"):
        lab.hosts[2].commands.set_owner(owner.public)
    lab.hosts[1].commands.set_owner(owner.public)
    lab.settle()
    theft = lab.now.wall
    for victim in (2, 3):
        _revoke(lab, 1, victim)
        lab.settle()
    with pytest.raises(UserError, match="not the owner key"):
        lab.hosts[2].commands.revoke(lab.hosts[1].own.public, b"x", theft, HostKey.from_seed(b"x" * 32))
    lab.hosts[2].commands.revoke(lab.hosts[1].own.public, b"x", theft, owner)
    lab.settle()
    assert _agreed(lab) == {2, 3, 4}


def test_revoking_the_first_host_excludes_nobody_else() -> None:
    """All have joined by its word, and one of them has admitted another host since."""
    lab = Lab(4)
    lab.groups = [{1, 2, 3}]
    for number in (2, 3):
        lab.meet(1, number)
    lab.settle()
    lab.meet(3, 4)
    lab.groups = [{1, 2, 3, 4}]
    lab.settle()
    _revoke(lab, 3, 1)
    lab.settle()
    assert _agreed(lab) == {2, 3, 4}


def test_hosts_admitted_only_by_a_revoked_host_are_expelled_with_it() -> None:
    lab = Lab(5)
    lab.groups = [{1, 2, 3}, {4}, {5}]
    for number in (2, 3):
        lab.meet(1, number)
    lab.settle()
    lab.meet(3, 4)
    for group in ({3, 4}, {1, 2, 3}, {1, 2, 3, 4}):
        lab.groups = [group]
        lab.settle()
    assert lab.members(2) == {1, 2, 3, 4}
    _revoke(lab, 1, 3)
    lab.settle()
    assert _agreed(lab) == {1, 2}
    lab.hosts[2].gatekeeper.admit(PeerName(4), lab.hosts[4].own.public)
    lab.settle()
    assert _agreed(lab) == {1, 2, 4}, "it may be admitted again"


def test_a_chain_of_known_revocations_stays_valid() -> None:
    lab = Lab(5)
    lab.introduce()
    for by, victim in ((1, 5), (2, 1), (3, 2)):
        _revoke(lab, by, victim)
        lab.settle()
    assert lab.members(3) == {3, 4}


@pytest.mark.slow
def test_a_revoked_key_stays_revoked_after_later_revocations() -> None:
    """Who knows the new password can join, but not with this key."""
    lab = Lab(6)
    lab.introduce()
    _revoke(lab, 2, 6)
    lab.settle()
    lab.hosts[1].commands.remove(PeerName(2))
    lab.groups = [{1, 3, 4, 5}]
    lab.settle()
    for by, victim in ((1, 5), (3, 1)):
        _revoke(lab, by, victim)
        lab.settle()
    assert lab.members(3) == {3, 4}
    assert all(lab.hosts[3].gatekeeper.is_revoked(lab.hosts[number].own.public) for number in (1, 5, 6))
    lab.launch(6, lab.hosts[3].gatekeeper.password)
    assert shake_hands(lab.launch(2, lab.hosts[3].gatekeeper.password), 2, lab.hosts[3], 3)
    _heal(lab)
    assert _agreed(lab) == {2, 3, 4}


def test_hosts_that_a_compromised_host_has_removed_come_back_with_since() -> None:
    lab = Lab(6)
    lab.introduce()
    lab.hosts[6].commands.remove(PeerName(5))
    lab.groups = [{1, 2, 3, 4, 6}]
    lab.settle()
    _pass_a_day(lab)
    for victim in (2, 3):
        lab.hosts[6].commands.remove(PeerName(victim))
    lab.groups = [{1, 4, 6}]
    lab.settle()
    assert lab.members(1) == {1, 4, 6}
    lab.hosts[1].commands.revoke(lab.hosts[6].own.public, b"new", since=lab.now.wall - 3600)
    lab.groups = [{1, 2, 3, 4, 6}]
    lab.settle(20)
    assert _agreed(lab) == {1, 2, 3, 4}, "host 5 was removed before, and does not return"


@pytest.mark.slow
def test_thousands_of_revocations_leave_room_for_that_of_their_author() -> None:
    lab = Lab(4)
    lab.introduce()
    thief = HostKey.from_seed(lab.seeds[4])
    everybody = marks(host.own.public for host in lab.hosts.values())
    said = []
    for number in range(2000):
        key = number.to_bytes(32, "big")
        said.append(sign(thief, ADMISSION, key, 1, write(Admission(5))))
        said.append(sign(thief, REVOCATION, key, 1, write(Revocation(5, "x", everybody))))
    for number in (1, 2, 3):
        lab.hear(number, encode(said), 4)
    _revoke(lab, 3, 4)
    lab.groups = [{1, 2, 3}]
    lab.settle(2)
    assert _agreed(lab) == {1, 2, 3}


def test_a_host_with_a_new_key_keeps_its_peer_id_when_the_remover_is_revoked() -> None:
    lab = Lab(4)
    lab.introduce()
    old = lab.hosts[2].own.public
    lab.hosts[3].commands.remove(PeerName(2))
    lab.groups = [{1, 3, 4}]
    lab.settle(1)
    lab.launch(2, new_key=True)
    lab.groups = [{1, 2, 3, 4}]
    lab.settle()
    _revoke(lab, 1, 3)
    lab.settle()
    assert _agreed(lab) == {1, 2, 4}
    assert old not in lab.hosts[1].view.present


def test_a_host_that_heard_only_the_compromised_host_returns_with_the_new_password() -> None:
    lab = Lab(4)
    lab.introduce()
    lab.groups = [{1, 3}, {2, 4}]
    for victim in (1, 3):
        _revoke(lab, 4, victim)
    lab.hosts[4].commands.remove(PeerName(2))
    lab.settle()
    lab.hosts[1].commands.remove(PeerName(2))
    _revoke(lab, 1, 4)
    lab.settle()
    lab.launch(2, lab.hosts[1].gatekeeper.password)
    assert shake_hands(lab.hosts[2], 2, lab.hosts[1], 1)
    _heal(lab)
    assert _agreed(lab) == {1, 2, 3}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_new_keys_do_not_help_a_revoked_host(seed: int) -> None:
    """It joins again where the news has not arrived, twice, and revokes and admits whom it likes."""
    lab = _divided(new=2, seed=seed)
    rng = Random(seed)
    for number in (7, 8):
        assert lab.meet(rng.choice((4, 5, number - 1)), number)
    lab.settle(1)
    for _ in range(rng.randrange(1, 9)):
        attacker = lab.hosts[rng.choice((6, 7, 8))]
        victim = lab.hosts[rng.randrange(1, 9)]
        try:
            attacker.commands.revoke(victim.own.public, rng.randbytes(8))
        except UserError:
            attacker.gatekeeper.admit(PeerName(8), lab.hosts[8].own.public)
        lab.settle(rng.choice((0, 1)))
    _heal(lab)
    assert _agreed(lab) == {1, 2, 3, 4, 5}
