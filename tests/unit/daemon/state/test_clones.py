"""What a host does with a state that another machine has stored."""

from contextlib import closing
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from tulle.daemon.state import clones
from tulle.daemon.state.identity import count_moves, machine_record, moves_records, name_record, saved_name
from tulle.host.state.host_key_file import own_key
from tulle.host.state.store import STATE_FILE, Record, Store
from tulle.ipam.stored_addresses import RING, RING_KEY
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
