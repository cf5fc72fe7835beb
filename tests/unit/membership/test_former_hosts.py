"""Removed hosts are forgotten, but never so that a member is lost."""

import pytest

from membership.members_lab import Lab
from tulle.instant import Instant
from tulle.membership import statement_store
from tulle.membership.former_hosts import DAY
from tulle.membership.statement import ADMISSION, REMOVAL
from tulle.membership.statement_contents import Removal, write
from tulle.mesh.peername import PeerName


def _remove_and_wait(lab: Lab, by: int, gone: list[int]) -> None:
    lab.groups = [set(lab.hosts) - set(gone)]
    for number in gone:
        lab.hosts[by].commands.remove(PeerName(number))
    lab.settle(1)
    lab.now = Instant(lab.now.mono + 2 * DAY, lab.now.wall + 2 * DAY)
    lab.settle(1)


def _admitted(lab: Lab, seen_by: int) -> set[int]:
    keys = {statement.slot for statement in lab.hosts[seen_by]._store.of(ADMISSION)}
    return {number for number, host in lab.hosts.items() if host.own.public in keys}


def _members(lab: Lab, seen_by: int) -> set[int]:
    return set(lab.hosts[seen_by].view.keys)


def test_a_host_that_joined_at_two_hosts_is_forgotten() -> None:
    lab = Lab(4)
    for pair in ((1, 2), (1, 3), (2, 4), (3, 4)):
        assert lab.meet(*pair)
    lab.settle(1)
    _remove_and_wait(lab, 1, [4])
    for number in (1, 2, 3):
        assert _admitted(lab, number) == _members(lab, number) == {1, 2, 3}


def test_of_removed_hosts_that_connect_the_others_one_is_kept() -> None:
    lab = Lab(4)
    for pair in ((1, 3), (2, 3), (1, 4), (2, 4)):
        assert lab.meet(*pair)
    for speaker in (3, 4, 1, 2):
        for listener in (1, 2, 3, 4):
            lab.hear(listener, lab.hosts[speaker].encode_all("weave", lab.now), speaker)
    lab.settle(1)
    _remove_and_wait(lab, 1, [3, 4])
    assert _members(lab, 1) == _members(lab, 2) == {1, 2}
    assert _admitted(lab, 1) == _admitted(lab, 2)
    assert len(_admitted(lab, 1)) == 3


def test_many_removals_do_not_keep_a_host_from_admitting_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statement_store, "MAX_BYTES_EACH", 4000)
    lab = Lab(2)
    lab.introduce()
    for _ in range(30):
        lab.hosts[1]._store.make_statement(REMOVAL, lab.rng.randbytes(32), write(Removal(0, 1)))
    lab.settle(1)
    assert len(lab.hosts[2]._store.of(REMOVAL)) < 30, "they have a limit too"
    new_key = lab.rng.randbytes(32)
    lab.hosts[1].gatekeeper.admit(PeerName(77), new_key)
    lab.settle(1)
    assert lab.hosts[2].gatekeeper.is_member(PeerName(77), new_key)
