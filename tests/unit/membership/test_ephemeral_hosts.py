"""A join token for ephemeral hosts never yields a permanent host, or the password."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from membership.ephemeral_lab import GUEST, guest_with
from membership.members_lab import Lab, shake_hands
from testlib.problem_codes import provoked
from tulle.errors import BadMessage, UserError
from tulle.features.membership.invitations import expiring_tokens
from tulle.membership import password_requests
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation, parse_invitation, token_id
from tulle.membership.statement import ADMISSION, REMOVAL, REVOCATION, encode, sign
from tulle.membership.statement_contents import Admission, Removal, Revocation, write
from tulle.mesh.peername import PeerName
from tulle.problems import Code


@pytest.fixture
def lab() -> Lab:
    lab = Lab(2)
    lab.introduce()
    return lab


@pytest.fixture
def token(lab: Lab) -> Invitation:
    token = lab.hosts[1].commands.invite(365 * 86_400, lab.now, reusable=True, lease=30)
    lab.settle(1)
    return parse_invitation(token.token())


@pytest.fixture
def guest(lab: Lab, token: Invitation) -> MembersChannel:
    guest = guest_with(token)
    assert shake_hands(guest, GUEST, lab.hosts[2], 2)
    lab.settle(1)
    for payload in lab.hosts[2].encode_all("weave", lab.now):
        guest.merge("weave", payload, PeerName(2), False, lab.now)
    return guest


def test_an_ephemeral_host_gets_no_password(lab: Lab, guest: MembersChannel) -> None:
    host = lab.hosts[1]
    assert guest.view.keys == host.view.keys
    assert guest.gatekeeper.password != host.gatekeeper.password
    assert host.view.password is not None
    request = password_requests.PasswordRequest(host.view.password[1].ident, guest.own.public)
    host.receive("weave", password_requests.encode(request), GUEST, lab.now)
    assert not host.outbox


def test_statements_of_an_ephemeral_host_are_ignored(lab: Lab, guest: MembersChannel) -> None:
    before, victim = lab.hosts[1].view, lab.hosts[2].own.public
    statements = [
        sign(guest.own, ADMISSION, guest.own.public, 1, write(Admission(GUEST))),
        sign(guest.own, REMOVAL, victim, 1, write(Removal(99, 1))),
        sign(guest.own, REVOCATION, victim, 1, write(Revocation(2, "h2"))),
    ]
    lab.hear(1, encode(statements), GUEST)
    assert lab.hosts[1].view == before
    with pytest.raises(UserError, match="is ephemeral"):
        guest.commands.invite(60, lab.now)


def test_an_ephemeral_host_admits_no_host(token: Invitation, guest: MembersChannel) -> None:
    with pytest.raises(BadMessage):
        shake_hands(guest_with(token, 10), 10, guest, GUEST)


def test_a_token_without_its_flag_is_another_token(lab: Lab, token: Invitation) -> None:
    with pytest.raises(BadMessage, match="not known here"):
        shake_hands(guest_with(replace(token, is_ephemeral=False)), GUEST, lab.hosts[1], 1)


def test_the_peer_id_of_an_owner_of_addresses_gets_no_lease(lab: Lab, token: Invitation) -> None:
    lab.hosts[1].sponsor.owns_addresses = lambda name: name == GUEST
    with pytest.raises(BadMessage, match="belongs to another host"):
        shake_hands(guest_with(token), GUEST, lab.hosts[1], 1)


def before_the_last_step(monkeypatch: pytest.MonkeyPatch, change: Callable[[], None]) -> None:
    """The other end can delay its features until the state has changed."""
    check_and_admit = HostKeySession._check_and_admit

    def late(session: HostKeySession, text: str) -> None:
        change()
        check_and_admit(session, text)

    monkeypatch.setattr(HostKeySession, "_check_and_admit", late)


@pytest.mark.gate
def test_a_token_ends_during_the_handshake(
    lab: Lab, token: Invitation, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = lab.hosts[1]
    before_the_last_step(monkeypatch, lambda: host.commands.cancel_token(token.proof.public))
    with pytest.raises(BadMessage):
        shake_hands(guest_with(token), GUEST, host, 1)
    assert not host.gatekeeper.has_key(GUEST)


def test_a_lease_ends_during_the_handshake(
    lab: Lab, guest: MembersChannel, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = lab.hosts[2]
    statement_id = host.sponsor.statement_ids()[GUEST]
    before_the_last_step(monkeypatch, lambda: host.sponsor.withdraw(statement_id))
    with pytest.raises(BadMessage):
        shake_hands(guest, GUEST, host, 2)
    assert not host.gatekeeper.has_key(GUEST)


def test_a_cancelled_token_stops_only_new_hosts(lab: Lab, token: Invitation, guest: MembersChannel) -> None:
    lab.hosts[1].commands.cancel_token(token.proof.public)
    assert shake_hands(guest, GUEST, lab.hosts[1], 1)
    with pytest.raises(BadMessage, match="was cancelled"):
        shake_hands(guest_with(token, 10), 10, lab.hosts[1], 1)


def test_revoking_a_token_expels_a_host_that_joined_behind_a_partition(lab: Lab, token: Invitation) -> None:
    lab.hosts[1].commands.cancel_token(token.proof.public, revoke=True)
    assert shake_hands(guest_with(token), GUEST, lab.hosts[2], 2)
    lab.settle(1)
    assert all(GUEST in host.view.former_members for host in lab.hosts.values())


@pytest.mark.gate
@pytest.mark.parametrize("by_token", [False, True])
def test_it_stays_revoked_when_its_revoker_is_revoked(by_token: bool) -> None:
    """Its sponsor h3 is off meanwhile, and so has not ended the lease."""
    lab = Lab(3)
    lab.introduce()
    token = lab.hosts[1].commands.invite(3600, lab.now, reusable=True, lease=30)
    lab.settle(1)
    assert shake_hands(guest_with(token), GUEST, lab.hosts[3], 3)
    lab.settle(1)
    lab.groups = [{1, 2}]
    if by_token:
        lab.hosts[2].commands.cancel_token(token.proof.public, revoke=True)
    else:
        lab.hosts[2].commands.revoke_ephemeral(GUEST)
    lab.settle(1)
    lab.hosts[1].commands.revoke(lab.hosts[2].own.public, b"new")
    lab.groups = [{1, 3}]
    lab.settle(1)
    assert [lab.hosts[number].view.ephemeral[GUEST].is_active for number in (1, 3)] == [False, False]


def test_an_ephemeral_host_is_expelled_with_its_only_sponsor(lab: Lab, guest: MembersChannel) -> None:
    lab.hosts[1].commands.revoke(lab.hosts[2].own.public, b"new")
    assert lab.hosts[1].gatekeeper.refuses(GUEST, guest.own.public)


def test_a_token_is_reported_a_week_before_it_expires(lab: Lab, token: Invitation) -> None:
    host = lab.hosts[2]
    host.commands.invite(3600, lab.now, reusable=True, lease=30)
    for days in (0, 357):
        assert not expiring_tokens(host.commands.join_tokens(lab.now.later(days * 86_400)))
    problems = expiring_tokens(host.commands.join_tokens(lab.now.later(359 * 86_400)))
    assert token_id(token.proof.public) in provoked(Code.TOKEN_EXPIRING, problems)


def test_an_ephemeral_token_gives_its_peer_id_to_no_other_key(
    lab: Lab, token: Invitation, guest: MembersChannel
) -> None:
    other = MembersChannel(ThisHost(HostKey(b"x" * 32), GUEST, "", None, token), Random(1))
    with pytest.raises(BadMessage, match="an ephemeral host with another key"):
        shake_hands(other, GUEST, lab.hosts[1], 1)
    assert lab.hosts[1].gatekeeper.is_member(GUEST, guest.own.public)


@pytest.mark.parametrize("revoked", [False, True])
def test_adoption_keeps_it_unless_its_sponsor_was_revoked(
    lab: Lab, guest: MembersChannel, revoked: bool
) -> None:
    host = lab.hosts[1]
    if revoked:
        host.commands.revoke(lab.hosts[2].own.public, b"new")
    else:
        host.commands.remove(PeerName(2))
    host.sponsor.adopt()
    assert host.view.ephemeral[GUEST].sponsors == {host.own.public}
    assert host.gatekeeper.is_member(GUEST, guest.own.public) is not revoked
