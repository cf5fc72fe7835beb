"""What a host does with a state that another machine has stored."""

from contextlib import closing
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from tulle.daemon.state import clones
from tulle.daemon.state.identity import (
    Identity,
    count_moves,
    machine_record,
    moves_records,
    name_record,
    saved_name,
)
from tulle.host.state.host_key_file import own_key
from tulle.host.state.store import STATE_FILE, Record, Store
from tulle.ipam.stored_addresses import RING, RING_KEY
from tulle.membership.host_key import HostKey
from tulle.mesh.moves import Moves
from tulle.mesh.peername import PeerName

pytestmark = pytest.mark.gate


@pytest.mark.parametrize("is_ephemeral", [False, True])
@pytest.mark.parametrize("machine", [b"original", b"other"])
def test_only_an_ephemeral_host_on_another_machine_is_renewed(
    is_ephemeral: bool, machine: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clones, "this_machine", lambda: machine)
    token, rng, name = SimpleNamespace(is_ephemeral=is_ephemeral), Random(1), PeerName(2 << 40)
    options = SimpleNamespace(state_dir=str(tmp_path), invitation=token)
    key, copy, _ = own_key(tmp_path, (), rng)
    ring = Record(RING, RING_KEY, b"{}")
    with closing(Store(tmp_path / STATE_FILE)) as store:
        store.commit([*copy, ring, name_record(name), machine_record(b"original")])
        records = clones.renew_if_cloned(options, store, store.load(), rng)
        assert clones.renew_if_cloned(options, store, records, rng) == records
    kept = {
        saved_name(records) == name,
        own_key(tmp_path, records, rng)[0].public == key.public,
        ring in records,
    }
    assert kept == {not is_ephemeral or machine == b"original"}


def test_a_copy_of_a_moved_host_has_a_pending_move_again() -> None:
    records = [machine_record(b"second"), *moves_records(Moves(completed=1))]
    assert count_moves(records, b"second") == Moves(completed=1)
    assert count_moves(records, b"third") == Moves(pending=1, completed=1)


def _machine(moves: Moves, seed: bytes = bytes(32)) -> Identity:
    return Identity(PeerName(2 << 40), HostKey(seed), None, moves)


@pytest.mark.parametrize("moves", [Moves(), Moves(completed=1)])
def test_only_its_own_key_can_prove_that_a_host_was_replaced(moves: Moves) -> None:
    host, later = _machine(moves), Moves(completed=moves.completed + 1)
    own = clones.move_proof(host)
    foreign = clones.move_proof(_machine(later, seed=b"x" * 32))
    for proof in ("", "9", "9:", "9:é", own, f"9{own}", foreign):
        assert not clones.is_credible(proof, host), proof
    for successor in (later, moves._replace(pending=1), moves.overruling()):
        assert clones.is_credible(clones.move_proof(_machine(successor)), host)


def test_the_proof_of_a_pending_move_cannot_stop_that_machine_afterwards() -> None:
    proof = clones.move_proof(_machine(Moves(pending=1)))
    assert clones.is_credible("", _machine(Moves(pending=1)))
    assert not clones.is_credible(proof, _machine(Moves(completed=1)))
