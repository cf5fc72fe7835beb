"""What ``host revoke`` lists is what happens on all hosts."""

from collections.abc import Set
from random import Random

import pytest

from membership.histories import statements_of
from membership.members_lab import Lab
from tulle.membership.host_key import HostKey
from tulle.membership.statement import ADMISSION, HOST, REVOCATION, encode, sign
from tulle.membership.statement_contents import Admission, Host, Revocation, read, write
from tulle.mesh.peername import PeerName


def numbers(lab: Lab, keys: Set[bytes]) -> set[int]:
    return {number for number, host in lab.hosts.items() if host.own.public in keys}


def come_back(lab: Lab, returning: int, remover: int, through: int) -> None:
    """A host is removed while it is off, and then admitted again by one host."""
    others = set(lab.hosts) - {returning}
    lab.groups = [others]
    lab.hosts[remover].commands.remove(PeerName(returning))
    lab.settle(1)
    assert lab.meet(through, returning)
    lab.settle(1)
    lab.groups = [set(lab.hosts)]
    lab.settle(1)
    assert returning in lab.members(remover)


def test_a_host_that_came_back_through_the_revoked_host_is_listed() -> None:
    lab = Lab(3)
    lab.introduce()
    come_back(lab, 2, remover=1, through=3)
    revoked = lab.hosts[3].own.public
    assert numbers(lab, lab.hosts[1].commands.revoking(revoked).excluded) == {2}
    lab.hosts[1].commands.revoke(revoked, b"new")
    lab.settle(1)
    assert lab.members(1) == {1}
    assert lab.hosts[2].gatekeeper.password != b"new"


def test_a_host_that_came_back_does_not_expel_itself() -> None:
    lab = Lab(3)
    lab.introduce()
    come_back(lab, 2, remover=1, through=3)
    lab.hosts[2].commands.revoke(lab.hosts[3].own.public, b"new")
    lab.settle(1)
    assert lab.members(1) == lab.members(2) == {1, 2}


@pytest.mark.gate
def test_hosts_that_the_revoked_host_removed_come_back_only_on_request() -> None:
    lab = Lab(3)
    lab.introduce()
    lab.groups = [{1, 2}]
    lab.hosts[2].commands.remove(PeerName(3))
    lab.settle(1)
    revoked = lab.hosts[2].own.public
    assert numbers(lab, lab.hosts[1].commands.revoking(revoked).kept_out) == {3}
    lab.hosts[1].commands.revoke(revoked, b"new")
    assert lab.members(1) == {1}
    lab.hosts[1].commands.revoke(revoked, b"newer", since=0.0)
    assert lab.members(1) == {1, 3}


@pytest.mark.gate
def test_hosts_that_may_have_used_the_password_of_the_revoked_host_are_suspects() -> None:
    """h3 is revoked. h2 and h4 have used the password, and h5 a token. Only h4 vouches for h6."""
    lab = Lab(6)
    keys = {number: host.own.public for number, host in lab.hosts.items()}
    tokens = [lab.hosts[1].commands.invite(3600, lab.now).proof.public for _ in range(2)]
    for number in (2, 3, 4):
        assert lab.meet(1, number)
    lab.hosts[1].gatekeeper.admit(PeerName(5), keys[5], tokens[0])
    lab.hosts[5].gatekeeper.admit(PeerName(1), keys[1])
    claimed = Admission(6, invitation=tokens[1], inviter=keys[1])
    lab.hear(1, encode([sign(lab.hosts[4].own, ADMISSION, keys[6], 1, write(claimed))]), 4)
    lab.settle(1)
    assert numbers(lab, lab.hosts[1].commands.revoking(keys[3]).suspects) == {2, 4, 6}
    assert numbers(lab, lab.hosts[2].commands.revoking(keys[3]).suspects) == {4, 6}
    assert lab.hosts[1].commands.revoking(keys[3], since=lab.now.wall + 1).suspects == set()


@pytest.mark.gate
def test_the_revoked_host_cannot_hide_a_suspect_by_claiming_to_have_joined_later() -> None:
    lab = Lab(3)
    lab.introduce()
    revoked = lab.hosts[2].own
    lab.hear(1, encode([sign(revoked, HOST, b"", 99, write(Host(2, "h2", values={"joined": b"9" * 13})))]), 2)
    assert numbers(lab, lab.hosts[1].commands.revoking(revoked.public).suspects) == {3}


@pytest.mark.gate
@pytest.mark.parametrize("trick", ["no description", "unreadable admission", "false token"])
def test_a_key_that_the_revoked_host_has_just_admitted_is_excluded(trick: str) -> None:
    lab = Lab(2)
    lab.introduce()
    revoker, revoked, extra = lab.hosts[1], lab.hosts[2].own, HostKey(bytes(32))
    admission = Admission(9, invitation=bytes(32), inviter=revoker.own.public)
    body = {
        "no description": write(Admission(9)),
        "unreadable admission": b"",
        "false token": write(admission),
    }
    statements = [sign(revoked, ADMISSION, extra.public, 1, body[trick])]
    if trick == "false token":
        statements.append(sign(extra, HOST, b"", 1, write(Host(9, "h9", values={"joined": b"9" * 13}))))
    lab.hear(1, encode(statements), 2)
    assert revoker.view.present <= revoker.view.hosts.keys()
    revoker.commands.revoke(revoked.public, b"new")
    if trick == "false token":  # it looks like an honest host, so it is only listed at first
        assert revoker.commands.revoking(revoked.public).dependents == {extra.public}
        revoker.commands.revoke(revoked.public, b"newer", since=lab.now.wall - 3600)
    assert revoker.view.present == {revoker.own.public}


def test_a_revocation_is_readable_with_any_unicode_tables() -> None:
    lab = Lab(2)
    lab.introduce()
    revoked = lab.hosts[2].own
    lab.hear(1, encode([sign(revoked, HOST, b"", 99, write(Host(2, "h\N{SNOWMAN}")))]), 2)
    lab.hosts[1].commands.revoke(revoked.public, b"new")
    (signed,) = (statement for statement in statements_of(lab.hosts[1]) if statement.kind == REVOCATION)
    assert read(signed, Revocation).nickname == ""


def test_a_host_that_the_revoker_has_admitted_again_can_still_be_excluded() -> None:
    """h4 has joined through h3 after an earlier revocation, so its membership rests on h3's admission."""
    lab = Lab(4)
    lab.groups = [{1, 2, 3}]
    lab.settle(1)
    revoker, keys = lab.hosts[1], {number: host.own.public for number, host in lab.hosts.items()}
    revoker.commands.revoke(keys[2], b"second", since=lab.now.wall + 1)
    lab.settle(1)
    lab.launch(4, b"second", new_key=True, joins=True)
    assert lab.meet(3, 4)
    for group in ({3, 4}, {1, 3}):
        lab.groups = [group]
        lab.settle(1)
    revoker.commands.revoke(keys[3], b"third", since=lab.now.wall + 1)
    lab.hear(1, encode([sign(lab.hosts[3].own, ADMISSION, lab.hosts[4].own.public, 1 << 40, b"")]), 3)
    assert lab.members(1) == {1, 4}
    revoker.commands.revoke(keys[3], b"fourth", since=0.0)
    assert lab.members(1) == {1}


@pytest.mark.gate
def test_a_repeated_revocation_ends_the_join_tokens_again() -> None:
    """Only h3, which the repetition excludes, has published that one of them is used up."""
    lab = Lab(3)
    for group in ({1, 2}, {2, 3}, {1, 2}, {1, 2, 3}):
        lab.groups = [group]
        lab.settle(1)
    revoker, revoked = lab.hosts[1], lab.hosts[2].own.public
    revoker.commands.revoke(revoked, b"second", since=lab.now.wall + 1)
    used, _ = (revoker.commands.invite(3600, lab.now) for _ in range(2))
    lab.settle(1)
    lab.hosts[3].gatekeeper.admit(PeerName(4), bytes(32), used.proof.public)
    lab.settle(1)
    assert len(revoker.commands.join_tokens(lab.now)) == 1
    revoker.commands.revoke(revoked, b"third", since=0.0)
    assert lab.members(1) == {1}
    assert revoker.commands.join_tokens(lab.now) == []


def test_a_host_that_joined_through_the_revoked_host_with_another_hosts_token_stays() -> None:
    """The command of ``host invite`` has several addresses, so any member may be the first to admit it."""
    lab = Lab(3)
    keys = {number: host.own.public for number, host in lab.hosts.items()}
    lab.groups = [{1, 2}]
    token = lab.hosts[1].commands.invite(3600, lab.now)
    lab.settle(1)
    lab.hosts[2].gatekeeper.admit(PeerName(3), keys[3], token.proof.public)
    lab.hosts[3].gatekeeper.admit(PeerName(2), keys[2])
    for group in ({2, 3}, {1, 2}, {1, 2, 3}):
        lab.groups = [group]
        lab.settle(1)
    for revoker, listed in ((1, {3}), (3, {1})):
        revoking = lab.hosts[revoker].commands.revoking(keys[2])
        assert (revoking.excluded, numbers(lab, revoking.dependents)) == (set(), listed)


def test_a_revocation_can_be_undone_by_a_senior_host_or_by_the_only_admitter() -> None:
    """h2 is excluded with h4, and then admitted again by the junior h3."""
    lab = Lab(4)
    keys = {number: host.own.public for number, host in lab.hosts.items()}
    for group in ({1, 3}, {1, 4}, {2, 4}, {1, 4}, {1, 3}):
        lab.groups = [group]
        lab.settle(1)
    assert [lab.hosts[2].commands.revoking(keys[number]).can_be_undone for number in (1, 3)] == [True, False]
    lab.hosts[1].commands.revoke(keys[4], b"second")
    lab.settle(1)
    assert lab.members(3) == {1, 3}
    lab.hosts[3].gatekeeper.admit(PeerName(2), keys[2])
    lab.hear(2, lab.hosts[3].encode_all("weave", lab.now), 3)
    assert lab.hosts[2].commands.revoking(keys[3]).can_be_undone


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_the_listed_hosts_are_exactly_those_that_leave(seed: int) -> None:
    rng, lab = Random(seed), Lab(5, seed)
    for number in range(2, 6):
        assert lab.meet(rng.randrange(1, number), number)
    lab.settle(1)
    for _ in range(rng.randrange(4)):
        come_back(lab, *rng.sample(sorted(lab.hosts), 3))
    revoker, revoked = rng.sample(sorted(lab.hosts), 2)
    key, since = lab.hosts[revoked].own.public, rng.choice([None, 0.0, lab.now.wall + 1])
    before, revoking = lab.members(revoker), lab.hosts[revoker].commands.revoking(key, since)

    lab.hosts[revoker].commands.revoke(key, b"new", since)
    stay = before - {revoked} - numbers(lab, revoking.excluded)
    lab.groups = [stay]
    lab.settle(1)
    assert revoker in stay
    for number in stay:
        assert lab.members(number) == stay | numbers(lab, revoking.restored)
