"""Membership, rotation and revocation, among hosts that hear each other or not."""

from contextlib import suppress
from random import Random

import msgspec
import pytest

from membership.members_lab import SECRET, Lab
from tulle.errors import BadMessage, UserError
from tulle.events import Log
from tulle.instant import Instant
from tulle.membership import statement_store
from tulle.membership.host_key import HostKey
from tulle.membership.member_events import FormerMembers, PasswordChanged
from tulle.membership.statement import ADMISSION, HOST, REVOCATION, Statement, decode, encode, sign
from tulle.membership.statement_contents import Admission, Host, Revocation, write
from tulle.mesh.peername import PeerName


def _agree(lab: Lab, hosts: set[int]) -> None:
    """These hosts, and no others, are members, and all have the same password."""
    assert {number: lab.members(number) for number in hosts} == dict.fromkeys(hosts, hosts)
    assert len({lab.hosts[number].gatekeeper.password for number in hosts}) == 1


def test_a_host_admitted_by_one_member_is_known_to_all() -> None:
    lab = Lab(4)
    lab.introduce()
    _agree(lab, {1, 2, 3, 4})
    assert lab.hosts[2].gatekeeper.password == SECRET


def test_a_new_password_reaches_all_and_hosts_that_were_off() -> None:
    lab = Lab(4)
    lab.introduce()
    lab.groups = [{1, 2, 3}]
    lab.hosts[2].commands.rotate(b"second")
    lab.settle()
    assert lab.hosts[3].gatekeeper.password == b"second"
    assert lab.hosts[1].view.outdated() == {lab.hosts[4].own.public}
    lab.launch(4)  # it was launched with the old password, and that is in its configuration
    lab.groups = [{1, 2, 3, 4}]
    lab.settle()
    _agree(lab, {1, 2, 3, 4})
    assert lab.hosts[4].gatekeeper.password == b"second"
    assert not lab.hosts[1].view.outdated()
    again = lab.launch(4)
    assert again.gatekeeper.password == b"second"
    assert any(isinstance(event, Log) and "is ignored" in event.text for event in again.collect(lab.now))


def test_an_invited_host_gets_the_password_from_a_member() -> None:
    lab = Lab(3)
    lab.introduce()
    lab.hosts[1].commands.rotate(b"second")
    lab.settle()
    assert "was changed" in str(lab.events[3])
    lab.events[3].clear()
    lab.launch(3, None, new_key=True)
    lab.hosts[2].gatekeeper.admit(
        PeerName(3), lab.hosts[3].own.public
    )  # it may not: the name has another key
    lab.hosts[2].commands.revoke(
        next(key for name, key in lab.hosts[2].view.keys.items() if name == 3), b"third"
    )
    lab.settle(1)
    lab.hosts[2].gatekeeper.admit(PeerName(3), lab.hosts[3].own.public)
    lab.hosts[3].gatekeeper.admit(PeerName(2), lab.hosts[2].own.public)
    lab.settle()
    _agree(lab, {1, 2, 3})
    assert "was changed" not in str(lab.events[3])
    assert lab.launch(3, None).gatekeeper.password == b"third"


def test_a_revoked_host_is_refused_whatever_secrets_it_has() -> None:
    lab = Lab(4)
    lab.introduce()
    old_key = lab.hosts[4].own.public
    lab.hosts[1].commands.revoke(old_key, b"second")
    lab.settle()
    _agree(lab, {1, 2, 3})
    assert any(event == FormerMembers(frozenset({PeerName(4)})) for event in lab.events[3])
    assert any(isinstance(event, PasswordChanged) for event in lab.events[3])
    assert "revoked by h1" in lab.hosts[3].gatekeeper.refuses(PeerName(4), old_key)
    lab.launch(4, new_key=True)
    lab.settle()
    _agree(lab, {1, 2, 3})
    lab.launch(4, b"second")
    lab.settle()
    _agree(lab, {1, 2, 3, 4})


def test_a_revoked_host_cannot_use_the_other_side_of_a_partition() -> None:
    lab = Lab(7)
    lab.groups = [{1, 2, 3, 4, 5, 6}]
    for number in range(2, 7):
        lab.meet(1, number)
    lab.settle()
    lab.groups = [{1, 2, 3}, {4, 5, 6, 7}]
    lab.hosts[1].commands.revoke(lab.hosts[6].own.public, b"second")
    assert lab.meet(4, 7)  # host 6 with a new key, and the password that is still in force on its side
    lab.settle()
    assert 7 in lab.members(5)
    lab.hosts[7].commands.rotate(b"known to the revoked host")
    lab.settle()
    lab.groups = [{1, 2, 3, 4, 5, 6, 7}]
    lab.settle(20)
    _agree(lab, {1, 2, 3, 4, 5})
    assert lab.hosts[2].gatekeeper.password not in (SECRET, lab.hosts[7].gatekeeper.password)


def test_a_revoked_host_must_not_know_the_new_password() -> None:
    lab = Lab(3)
    lab.introduce()
    with pytest.raises(UserError, match="is the current one"):
        lab.hosts[1].commands.revoke(lab.hosts[3].own.public, SECRET)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_two_operators_on_two_sides(seed: int) -> None:
    """Nobody is expelled by mistake, no revoked host gets back in, and no password in force is theirs.

    What only hosts know that are revoked themselves does not count: nobody listens to them. Victims of hosts
    that somebody revokes at the same time may stay (``test_revoked_revokers``).
    """
    lab = Lab(7, seed)
    lab.introduce()
    rng = Random(seed)
    out: set[int] = set()
    for _ in range(3):
        inside = sorted(set(lab.seeds) - out)
        rng.shuffle(inside)
        cut = rng.randrange(1, len(inside))
        lab.groups = [set(inside[:cut]), set(inside[cut:])]
        victims: set[int] = set()
        victims_of: dict[int, set[int]] = {}
        for side in (inside[:cut], inside[cut:]):
            for _ in range(rng.randrange(1, 3)):
                number, victim = rng.choice(side), rng.choice(inside)
                operator = lab.hosts[number]
                password = rng.randbytes(8)
                if rng.random() < 0.6 and len(out | victims) < 4 and operator is not lab.hosts[victim]:
                    victims.add(victim)
                    with suppress(UserError):  # somebody has revoked one of them already
                        operator.commands.revoke(lab.hosts[victim].own.public, password)
                        victims_of.setdefault(number, set()).add(victim)
                elif not operator.gatekeeper.problem:
                    operator.commands.rotate(password)
                lab.settle(rng.choice((0.25, 1.0, 3.0)))
            if rng.random() < 0.5:
                lab.launch(rng.choice(side))
        rest = set(inside) - victims
        keys = {victim: lab.hosts[victim].own.public for victim in victims}
        heard = {
            one for one, key in keys.items() for host in rest if key in lab.hosts[host].view.sets.revoked
        }
        heard -= set().union(*(victims_of.get(victim, ()) for victim in victims))
        known = {lab.hosts[number].gatekeeper.password for number in heard}
        lab.groups = [set(lab.seeds)]
        lab.settle(30)
        members = lab.members(min(rest))
        assert rest <= members <= set(inside) - heard
        _agree(lab, members)
        assert not heard or lab.hosts[min(rest)].gatekeeper.password not in known | {SECRET}
        out = set(lab.seeds) - members


def test_the_order_of_statements_does_not_matter() -> None:
    lab = Lab(5)
    lab.introduce()
    lab.hosts[1].commands.revoke(lab.hosts[5].own.public, b"second")
    lab.hosts[2].commands.rotate(b"third")
    lab.settle()
    said = [one for payload in lab.hosts[1].encode_all("weave", lab.now) for one in decode(payload)]
    expected = lab.hosts[3].view.sets
    for seed in range(20):
        mixed = said * 2
        Random(seed).shuffle(mixed)
        lab.records[3] = {}
        lab.launch(3)
        for start in range(0, len(mixed), 5):
            lab.hear(3, encode(mixed[start : start + 5]), 1)
        assert lab.hosts[3].view.sets == expected


def test_old_and_forged_statements_change_nothing() -> None:
    lab = Lab(3)
    lab.introduce()
    before = lab.hosts[1].encode_all("weave", lab.now)
    lab.hosts[1].commands.rotate(b"second")
    lab.hosts[2].publish("wireguard", b"key")
    lab.settle()
    lab.hear(3, before, 1)
    assert lab.hosts[3].gatekeeper.password == b"second"
    assert lab.hosts[3].published(PeerName(2), "wireguard") == b"key"
    own, victim = lab.hosts[3].own, lab.hosts[1].own.public
    genuine = sign(own, REVOCATION, victim, 1, b"")
    forged = msgspec.structs.replace(genuine, signer=lab.hosts[2].own.public)
    lab.hear(1, encode([forged]), 3)
    assert any(isinstance(event, Log) and "forged" in event.text for event in lab.events[1])
    _agree(lab, {1, 2, 3})


def test_an_unauthenticated_host_can_present_only_admissions_by_members() -> None:
    lab = Lab(4)
    lab.introduce()
    lab.hosts[1].commands.revoke(lab.hosts[4].own.public, b"second")
    lab.settle()
    gone = lab.hosts[4]
    gone._store.make_statement(REVOCATION, lab.hosts[2].own.public, gone.view.descriptions and b"")
    gone._store.make_statement(ADMISSION, b"x" * 32, b"")
    size = len(lab.hosts[2].encode_all("weave", lab.now)[0])
    lab.hosts[2].gatekeeper.receive_evidence(gone.encode_all("weave", lab.now)[0], gone.own.public)
    assert len(lab.hosts[2].encode_all("weave", lab.now)[0]) == size


def test_a_host_that_was_away_is_shown_why_a_new_one_is_a_member() -> None:
    lab = Lab(4)
    lab.groups = [{1, 2, 3}]
    lab.meet(1, 2)
    lab.meet(2, 3)
    lab.settle()
    lab.groups = [{1, 2}]
    lab.hosts[1].commands.rotate(b"second")
    lab.settle()
    lab.launch(4, b"second")
    assert lab.meet(1, 4)
    lab.groups = [{1, 2, 4}]
    lab.settle()
    away, new = lab.hosts[3], lab.hosts[4]
    assert not away.gatekeeper.is_member(PeerName(4), new.own.public)
    away.gatekeeper.receive_evidence(new.gatekeeper.evidence(away.own.public), new.own.public)
    assert away.gatekeeper.is_member(PeerName(4), new.own.public)


def test_statements_of_later_versions_are_kept_and_passed_on() -> None:
    lab = Lab(3)
    lab.introduce()
    later = sign(lab.hosts[1].own, 77, b"slot", 3, b"whatever it is")
    lab.hear(2, encode([later]), 1)
    lab.launch(2)
    assert later in lab.hosts[2]._store.of(77)
    lab.settle()
    assert later in lab.hosts[3]._store.of(77)
    assert not lab.hosts[1].merge("weave", b"\x02later format", PeerName(2), False, lab.now).received


def test_a_peer_id_keeps_its_key() -> None:
    lab = Lab(3)
    lab.introduce()
    copy = lab.launch(3, new_key=True)
    assert not lab.meet(1, 3)
    assert "belongs to a host with the key" in lab.hosts[1].gatekeeper.refuses(PeerName(3), copy.own.public)
    assert lab.hosts[1].gatekeeper.has_key(PeerName(3))
    lab.hosts[2].commands.remove(PeerName(3))
    lab.settle()
    _agree(lab, {1, 2, 3})


def test_a_host_that_was_off_gets_its_peer_id_back() -> None:
    """Somebody who knows the password has forgotten its key and used its name."""
    lab = Lab(3)
    lab.introduce()
    seed, disk, key = lab.seeds[3], dict(lab.records[3]), lab.hosts[3].own.public
    lab.groups = [{1, 2}]
    lab.hosts[2].commands.remove(PeerName(3))
    lab.settle()
    thief = lab.launch(3, new_key=True).own.public
    lab.groups = [{1, 2, 3}]
    lab.settle()
    assert lab.hosts[1].view.keys[PeerName(3)] == thief
    lab.seeds[3], lab.records[3] = seed, disk
    lab.launch(3)
    lab.settle()
    assert lab.hosts[1].view.keys[PeerName(3)] == lab.hosts[2].view.keys[PeerName(3)] == key
    assert "belongs to a host" in lab.hosts[1].gatekeeper.refuses(PeerName(3), thief)


def test_a_host_that_lost_its_key_but_not_its_state_is_admitted_with_the_password() -> None:
    """Its state still lists the members, its former self among them."""
    lab = Lab(3)
    lab.introduce()
    lab.hosts[1].commands.rotate(b"second")
    lab.settle()
    lab.seeds[3] = b"new key".ljust(32)
    key = lab.launch(3).own.public
    assert "has lost its key, run `tulle host forget --key" in lab.hosts[1].gatekeeper.refuses(
        PeerName(3), key
    )
    lab.hosts[2].commands.remove(PeerName(3))
    lab.settle()
    _agree(lab, {1, 2})
    lab.launch(3, b"second")
    lab.settle()
    _agree(lab, {1, 2, 3})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_new_password_while_half_of_the_hosts_restart(seed: int) -> None:
    """They are launched with the first password, as their configuration says."""
    lab = Lab(8, seed)
    lab.introduce()
    restarting = set(lab.rng.sample(range(2, 9), 4))
    lab.groups = [set(lab.seeds) - restarting]
    lab.hosts[1].commands.rotate(b"second")
    for number in restarting:
        lab.settle(lab.rng.choice((0, 0.25, 1)))
        lab.launch(number)
        lab.groups = [lab.groups[0] | {number}]
    lab.settle()
    _agree(lab, set(lab.seeds))
    assert lab.hosts[1].gatekeeper.password == b"second"


def test_a_host_that_is_restored_from_a_backup_announces_its_keys_again() -> None:
    """The others know later announcements by it, which it has forgotten."""
    lab = Lab(3)
    lab.introduce()
    backup = dict(lab.records[2])
    for key in (b"old", b"newer", b"newest"):
        lab.hosts[2].publish("wireguard", key)
        lab.settle()
    lab.records[2] = backup
    lab.launch(2).publish("wireguard", b"present")
    lab.settle()
    assert [lab.hosts[number].published(PeerName(2), "wireguard") for number in (1, 2, 3)] == [b"present"] * 3


def test_a_removed_host_returns_with_the_current_password_alone() -> None:
    lab = Lab(3)
    lab.introduce()
    lab.groups = [{1, 2}]
    lab.hosts[1].commands.remove(PeerName(3))
    lab.settle()
    lab.groups = [{1, 2, 3}]
    lab.settle()
    _agree(lab, {1, 2, 3})  # it knows the password
    lab.groups = [{1, 2}]
    lab.hosts[1].commands.remove(PeerName(3))
    lab.hosts[1].commands.rotate(b"second")
    lab.settle()
    assert not lab.hosts[1].view.outdated()
    lab.launch(3)
    lab.groups = [{1, 2, 3}]
    lab.settle()
    _agree(lab, {1, 2})
    assert lab.hosts[3].gatekeeper.password == SECRET
    lab.launch(3, b"second")
    lab.settle()
    _agree(lab, {1, 2, 3})


def test_a_host_that_has_left_does_not_return_with_an_old_disk() -> None:
    lab = Lab(3)
    lab.introduce()
    disk = dict(lab.records[3])
    lab.hosts[3].commands.leave()
    lab.settle()
    lab.hosts[1].commands.rotate(b"second")
    lab.settle()
    lab.records[3] = disk
    lab.launch(3)
    lab.settle()
    _agree(lab, {1, 2})


def test_of_thousands_of_removed_hosts_little_remains() -> None:
    lab = Lab(2)
    lab.introduce()
    one = lab.hosts[1]
    before = len(one.encode_all("weave", lab.now)[0])
    for number in range(100, 130):
        guest = Lab(1, number).hosts[1].own
        host = Host(number, "guest", values={"wireguard": bytes(32)})
        said = [
            sign(guest, HOST, b"", 1, write(host)),
            sign(guest, ADMISSION, one.own.public, 1, write(Admission(1))),
        ]
        one.gatekeeper.admit(PeerName(number), guest.public)
        lab.hear(1, encode(said), 2)
        one.commands.remove(PeerName(number))
        lab.settle(0.5)
    lab.now = Instant(lab.now.mono + 2 * 86_400, lab.now.wall + 2 * 86_400)
    lab.settle(0.5)
    assert len(lab.hosts[2].encode_all("weave", lab.now)[0]) < before + 30 * 200
    assert lab.hosts[1].encode_all("weave", lab.now) == lab.hosts[2].encode_all("weave", lab.now)


def test_a_host_that_leaves_frees_its_peer_id() -> None:
    lab = Lab(3)
    lab.introduce()
    lab.hosts[3].commands.leave()
    lab.settle()
    lab.launch(3, new_key=True)
    lab.settle()
    _agree(lab, {1, 2, 3})


@pytest.mark.parametrize(
    "payload",
    [b"", b"\x01", b"\x01\xc0", b"\x01\x91\x95\x01\xc4\x01a\xc4\x00\x01\xc4\x00", b"\x01" + b"\x91" * 5000],
)
def test_malformed_input_is_a_bad_message(payload: bytes) -> None:
    with pytest.raises(BadMessage):
        Lab(1).hosts[1].merge("weave", payload, PeerName(2), False, Lab(1).now)


@pytest.mark.slow
def test_a_member_with_too_many_statements_displaces_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statement_store, "MAX_BYTES_EACH", 20_000)
    monkeypatch.setattr(statement_store, "MAX_BYTES", 60_000)
    lab = Lab(4)
    lab.introduce()
    lab.settle(700)  # from now on, nobody can say that he joined earlier
    thief = lab.hosts[4].own
    flood = [sign(thief, 200, number.to_bytes(2, "big"), 1, b"") for number in range(200)]
    for number in range(60):
        key = HostKey.from_seed(number.to_bytes(32, "big"))
        flood.append(sign(thief, ADMISSION, key.public, 1, write(Admission(99 + number))))
        flood.append(sign(key, HOST, b"", 1, write(Host(99 + number, "x" * 200, values={"joined": b"1"}))))
        flood += [sign(key, REVOCATION, bytes([one]) * 32, 1, write(Revocation(7, "x"))) for one in range(9)]
    for payload in encode(flood):
        lab.hear(2, [payload], 4)
    assert len(lab.hosts[2]._store.of(200)) < 100
    lab.hosts[1].commands.revoke(thief.public, b"second")
    lab.settle()
    _agree(lab, {1, 2, 3})


def test_statements_of_unknown_keys_are_not_stored() -> None:
    lab = Lab(2)
    lab.introduce()
    stranger = HostKey.from_seed(b"s" * 32)
    lab.hear(2, encode([sign(stranger, 200, b"", 1, b"early")]), 1)
    assert not [one for one in lab.hosts[2].encode_all("weave", lab.now) if b"early" in one]
    lab.hosts[1].gatekeeper.admit(PeerName(9), stranger.public)
    lab.settle(1)
    assert [one for one in lab.hosts[2].encode_all("weave", lab.now) if b"early" in one], "it was only early"


def test_a_statement_is_limited() -> None:
    own = HostKey.from_seed(b"o" * 32)
    with pytest.raises(BadMessage):
        decode(encode([Statement(200, own.public, b"", 1, bytes(20_000))])[0])


def test_a_key_belongs_to_one_host_at_a_time() -> None:
    """A copied disk that was given another name is refused; a host that has changed its name is not."""
    lab = Lab(2)
    lab.introduce()
    here, key = lab.hosts[1], lab.hosts[2].own.public
    assert "one of the two is a copy" in here.gatekeeper.refuses(PeerName(7), key)
    assert not here.gatekeeper.refuses(PeerName(2), key)
    here.known_peers([PeerName(1)])
    assert not here.gatekeeper.refuses(PeerName(7), key)
