"""Who joined first, and whose statement takes precedence, does not depend on the clocks of the hosts."""

import pytest

from membership.members_lab import SECRET, Lab
from tulle.daemon.status.sections import member_reports
from tulle.membership.channel import MembersChannel
from tulle.membership.seniority import LATEST
from tulle.membership.statement import ADMISSION, HOST, encode, sign
from tulle.membership.statement_contents import Admission, Host, write
from tulle.mesh.peername import PeerName

DAY = 86_400


def order(lab: Lab, number: int) -> list[int]:
    """The hosts by seniority, as one of them sees it."""
    rank = lab.hosts[number]._store.seniority.rank
    return sorted(lab.hosts, key=lambda other: rank(lab.hosts[other].own.public))


def joined(wrong: dict[int, float], pause: float) -> Lab:
    """Three hosts that were launched one after the other, each with the address of an earlier one."""
    lab = Lab(3)
    lab.wrong = wrong
    lab.groups = [{1}, {2}, {3}]
    lab.launch(1, new_key=True)
    for number in (2, 3):
        lab.settle(pause)
        lab.launch(number, new_key=True, joins=True)
        lab.groups = [set(range(1, number + 1)), *({other} for other in range(number + 1, 4))]
        lab.settle()
    lab.settle(100)
    return lab


@pytest.mark.slow
@pytest.mark.parametrize("pause", [5, 700], ids=["in the first minutes", "later"])
@pytest.mark.parametrize(
    "wrong",
    [{2: -DAY}, {3: -DAY}, {2: DAY}, {1: DAY}, {1: -1e9, 3: -1e9}, {1: -DAY, 2: DAY, 3: -2 * DAY}],
    ids=repr,
)
def test_a_host_that_joined_later_is_junior_whatever_its_clock_says(
    wrong: dict[int, float], pause: float
) -> None:
    lab = joined(wrong, pause)
    assert [order(lab, number) for number in lab.hosts] == [[1, 2, 3]] * 3
    lab.hosts[3].commands.revoke(lab.hosts[1].own.public, b"of the thief")
    lab.settle()
    lab.hosts[1].commands.revoke(lab.hosts[3].own.public, b"of the owner")
    lab.settle(30)
    assert lab.members(1) == lab.members(2) == {1, 2}


def invited(lab: Lab, number: int) -> bool:
    """Whether a host accepts a join token that the first one makes now."""
    maker = lab.hosts[1]
    invitation = maker.commands.invite(3600, lab.clock(1))
    there: MembersChannel = lab.hosts[number]
    for payload in maker.encode_all("weave", lab.clock(1)):
        there.merge("weave", payload, PeerName(1), True, lab.clock(number))
    there.collect(lab.clock(number))
    accepted = there.gatekeeper.invited_by(invitation.proof.public, b"n" * 32) == maker.own.public
    lab.now = lab.now._replace(mono=lab.now.mono + 3601, wall=lab.now.wall + 3601)
    there.tick(lab.clock(number))
    assert not there.gatekeeper.invited_by(invitation.proof.public, b"n" * 32)
    return accepted


@pytest.mark.parametrize("wrong", [-DAY, DAY])
def test_a_join_token_is_valid_immediately_on_every_host(wrong: float) -> None:
    lab = Lab(2)
    lab.introduce()
    lab.wrong[1] = wrong
    assert invited(lab, 2)


@pytest.mark.parametrize("when", [1 << 60, -1, (1 << 64) - 1])
def test_an_impossible_date_hides_no_host(when: int) -> None:
    lab = Lab(3)
    lab.introduce()
    store = lab.hosts[3]._store
    admission = Admission(77, b"", b"", store.sets.knew, when, 0, b"nobody")
    store.make_statement(ADMISSION, b"x" * 32, write(admission))
    store.make_statement(HOST, b"", write(Host(3, "h3", values={"joined": b"9" * 100})))
    lab.settle()
    assert len(member_reports(lab.hosts[1])) == 4
    assert lab.hosts[1]._store.seniority.memory(lab.now.wall)
    assert lab.hosts[1]._store.seniority.joined(lab.hosts[3].own.public) <= LATEST


@pytest.mark.gate
def test_the_join_time_of_a_revoked_host_does_not_move_later_hosts() -> None:
    lab = Lab(4)
    lab.groups = [{1, 2}]
    lab.settle(1)
    revoked = lab.hosts[2].own
    lab.hear(1, encode([sign(revoked, HOST, b"", 99, write(Host(2, "h2", values={"joined": b"9" * 20})))]), 2)
    lab.hosts[1].commands.revoke(revoked.public, b"new")
    for number in (3, 4):
        lab.now = lab.now.later(DAY)
        lab.launch(number, b"new", new_key=True, joins=True)
        lab.groups = [{1, 3, number}]
        lab.settle(1)
    assert [order(lab, number) for number in (1, 3, 4)] == [[1, 3, 4, 2]] * 3
    lab.now = lab.now.later(2 * DAY)
    lab.settle(1)
    assert lab.hosts[1].commands.revoking(lab.hosts[3].own.public).suspects == set()


def test_a_host_can_be_revoked_again_to_bring_others_back() -> None:
    """The thief of host 3 has revoked host 4 a week ago, which nobody knew at first."""
    lab = Lab(4)
    lab.introduce()
    begun = lab.now.wall
    lab.hosts[3].commands.revoke(lab.hosts[4].own.public, b"of the thief")
    lab.settle()
    stolen = lab.hosts[3].own.public
    assert lab.hosts[1].commands.revoking(stolen).kept_out == {lab.hosts[4].own.public}
    lab.hosts[1].commands.revoke(stolen, b"new")
    lab.settle()
    assert lab.members(2) == {1, 2}
    lab.hosts[1].commands.revoke(stolen, b"newer", since=begun)
    lab.settle()
    assert lab.members(2) == {1, 2, 4}
    assert SECRET != lab.hosts[4].gatekeeper.password == lab.hosts[1].gatekeeper.password


@pytest.mark.gate
@pytest.mark.parametrize("in_1970", [1, 3])
def test_a_first_start_in_1970_counts_from_when_it_really_was(in_1970: int) -> None:
    """Also for hosts that are launched without peers, and connected later."""
    lab = Lab(3)
    lab.groups = [{1}, {2}, {3}]
    lab.wrong = {in_1970: -1e9}
    for number in lab.hosts:
        lab.launch(number, new_key=True)
        lab.settle(3)
    lab.groups = [{1, 2, 3}]
    lab.settle(2)
    lab.wrong = {}
    lab.settle(2)
    assert [order(lab, number) for number in lab.hosts] == [[1, 2, 3]] * 3
