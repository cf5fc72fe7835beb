"""Join tokens: any member accepts one, from one host, for a while, even after its own restart."""

import pytest

from membership.members_lab import Lab, shake_hands
from tulle.errors import UserError
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName

HOUR = 3600


def lab_with_invitation(hosts: int = 3) -> tuple[Lab, Invitation]:
    lab = Lab(hosts)
    lab.introduce()
    invitation = lab.hosts[1].commands.invite(HOUR, lab.now)
    lab.settle()
    return lab, invitation


def accepts(lab: Lab, number: int, invitation: Invitation, key: bytes = b"n" * 32) -> bool:
    inviter = lab.hosts[number].gatekeeper.invited_by(invitation.proof.public, key)
    assert inviter in (b"", lab.hosts[1].own.public)
    return bool(inviter)


def wait(lab: Lab, seconds: float) -> None:
    lab.now = Instant(lab.now.mono + seconds, lab.now.wall + seconds)
    lab.settle()


def test_every_member_accepts_a_join_token_until_it_expires() -> None:
    lab, invitation = lab_with_invitation()
    assert all(accepts(lab, number, invitation) for number in lab.hosts)
    wait(lab, HOUR / 2)
    lab.launch(2)
    lab.settle()
    assert all(accepts(lab, number, invitation) for number in lab.hosts)
    wait(lab, HOUR / 2)
    lab.launch(3)
    lab.settle()
    assert not any(accepts(lab, number, invitation) for number in lab.hosts)


@pytest.mark.parametrize(("wrong", "valid"), [(-86400, True), (300, True), (HOUR + 1000, False)])
def test_a_join_token_expires_at_the_time_that_was_signed(wrong: int, valid: bool) -> None:
    """Also for a host that receives it later. Clocks may differ by minutes."""
    lab = Lab(2)
    lab.introduce()
    invitation = lab.hosts[1].commands.invite(HOUR, lab.now)
    now = Instant(5.0, lab.now.wall + wrong)
    there = lab.hosts[2]
    for payload in lab.hosts[1].encode_all("weave", lab.now):
        there.merge("weave", payload, PeerName(1), False, now)
    there.collect(now)
    assert accepts(lab, 2, invitation) == valid
    there.tick(Instant(5.0 + HOUR, now.wall + HOUR))
    assert not accepts(lab, 2, invitation)


def test_an_invited_host_joins_and_receives_the_password() -> None:
    lab, invitation = lab_with_invitation()
    me = ThisHost(HostKey.from_seed(b"n" * 32), PeerName(4), "h4", None, invitation)
    new = MembersChannel(me, lab.rng)
    assert shake_hands(new, 4, lab.hosts[2], 2), "the inviting host is not needed"
    lab.settle()
    assert not accepts(lab, 3, invitation), "it was for one host"
    assert accepts(lab, 3, invitation, new.own.public), "who may come by another connection, too"
    lab.add(4, new)
    lab.settle(20)
    assert lab.members(3) == {1, 2, 3, 4}
    assert lab.members(4) == {1, 2, 3, 4}
    assert new.gatekeeper.password == lab.hosts[1].gatekeeper.password
    assert new.gatekeeper.invitation is None


def test_a_host_that_had_its_own_cluster_joins_with_a_join_token() -> None:
    """The changed password of its own cluster is ignored, and it cannot change the other cluster's yet."""
    lab, invitation = lab_with_invitation()
    alone = Lab(1, seed=9)
    alone.hosts[1].commands.rotate(b"of its own network")
    alone.settle()
    saved = [(kind, key, value) for (kind, key), value in alone.records[1].items()]
    me = ThisHost(alone.hosts[1].own, PeerName(4), "h4", None, invitation)
    new = MembersChannel(me, lab.rng, saved)
    for change in (lambda: new.commands.rotate(b"too early"), lambda: new.commands.invite(HOUR, lab.now)):
        with pytest.raises(UserError, match="has not reached the cluster"):
            change()
    assert shake_hands(new, 4, lab.hosts[2], 2)
    lab.add(4, new)
    lab.settle(20)
    assert lab.members(3) == {1, 2, 3, 4}
    assert new.gatekeeper.problem == ""
    assert new.gatekeeper.invitation is None
    assert len({host.gatekeeper.password for host in lab.hosts.values()}) == 1


def test_a_join_token_ends_with_a_revocation() -> None:
    """The revoked host may have been given it."""
    lab, invitation = lab_with_invitation()
    lab.hosts[2].commands.revoke(lab.hosts[3].own.public, b"another password")
    lab.settle()
    assert not accepts(lab, 1, invitation)
    again = lab.hosts[1].commands.invite(HOUR, lab.now)
    lab.settle()
    assert accepts(lab, 2, again)


def test_many_join_tokens_are_open_at_a_time() -> None:
    lab = Lab(1)
    made = [lab.hosts[1].commands.invite(HOUR, lab.now) for _ in range(70)]
    lab.settle()
    assert sum(accepts(lab, 1, one) for one in made) == 64
    assert accepts(lab, 1, made[-1])


def test_at_the_limit_only_unusable_join_tokens_are_replaced() -> None:
    lab = Lab(1)
    host = lab.hosts[1]
    made = [host.commands.invite(HOUR + number, lab.now) for number in range(64)]
    lab.settle()
    with pytest.raises(UserError, match="64 open invitations"):
        host.commands.check_invitation_limit(lab.now)
    host.gatekeeper.admit(PeerName(77), bytes(range(32)), made.pop().proof.public)
    host.commands.check_invitation_limit(lab.now)
    made.append(host.commands.invite(HOUR, lab.now))
    lab.settle()
    assert all(accepts(lab, 1, invitation) for invitation in made)


def join(lab: Lab, number: int, invitation: Invitation, through: int) -> None:
    me = ThisHost(HostKey.from_seed(bytes([number]) * 32), PeerName(number), f"h{number}", None, invitation)
    new = MembersChannel(me, lab.rng)
    assert shake_hands(new, number, lab.hosts[through], through)
    lab.add(number, new)
    lab.settle(2)


def test_a_reusable_token_admits_hosts_until_any_member_cancels_it() -> None:
    lab = Lab(2)
    lab.introduce()
    invitation = lab.hosts[1].commands.invite(HOUR, lab.now, reusable=True)
    lab.settle(1)
    join(lab, 3, invitation, through=2)
    join(lab, 4, invitation, through=3)
    (token,) = lab.hosts[2].commands.join_tokens(lab.now)
    assert token.users == {lab.hosts[3].own.public, lab.hosts[4].own.public}

    lab.groups = [{2, 3, 4}]  # its creator is down
    lab.hosts[4].commands.cancel_token(token.public)
    lab.settle(1)
    assert [accepts(lab, number, invitation) for number in lab.hosts] == [True, False, False, False]
    lab.groups = [set(lab.hosts)]
    lab.settle(1)
    assert not any(host.commands.join_tokens(lab.now) for host in lab.hosts.values())
    assert lab.members(1) == {1, 2, 3, 4}


@pytest.mark.parametrize("restored", [1, 2])
def test_a_restored_database_brings_back_no_token(restored: int) -> None:
    lab, used = lab_with_invitation(2)
    cancelled = lab.hosts[1].commands.invite(HOUR, lab.now, reusable=True)
    lab.settle(1)
    backup = dict(lab.records[restored])
    join(lab, 3, used, through=restored)
    lab.hosts[restored].commands.cancel_token(cancelled.proof.public)
    lab.settle(1)

    lab.records[restored] = backup
    lab.launch(restored)
    lab.settle(2)
    assert not any(accepts(lab, number, token) for number in lab.hosts for token in (used, cancelled))


def test_a_token_stays_used_when_its_host_is_forgotten() -> None:
    lab = Lab(1)
    invitation = lab.hosts[1].commands.invite(72 * HOUR, lab.now)
    join(lab, 2, invitation, through=1)
    lab.groups = [{1}]
    lab.hosts[1].commands.remove(PeerName(2))
    lab.settle(1)
    wait(lab, 25 * HOUR)
    assert lab.hosts[2].own.public not in lab.hosts[1].view.hosts
    assert not accepts(lab, 1, invitation)


def set_clock(lab: Lab, wall: float) -> None:
    lab.now = Instant(lab.now.mono, wall)


@pytest.mark.gate
@pytest.mark.parametrize("rebooted", [1, 2])
def test_an_expired_token_stays_expired_after_a_boot_with_an_old_clock(rebooted: int) -> None:
    lab, invitation = lab_with_invitation(2)
    wait(lab, 2 * HOUR)
    set_clock(lab, 60.0)
    lab.launch(rebooted)
    lab.settle(1)
    assert not accepts(lab, rebooted, invitation)


def test_a_token_that_expired_during_an_outage_ends_when_the_clock_is_corrected() -> None:
    lab, invitation = lab_with_invitation(1)
    correct = lab.now.wall + 2 * HOUR
    set_clock(lab, 60.0)
    lab.launch(1)
    lab.settle(1)
    set_clock(lab, correct)
    lab.settle(1)
    assert not accepts(lab, 1, invitation)
