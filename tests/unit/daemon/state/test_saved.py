"""The daemon's stored identity: its peer ID, its machine and its targets."""

from contextlib import closing
from ipaddress import IPv4Network
from pathlib import Path
from random import Random

import pytest

from testlib.stand_ins import UNUSED
from tulle.config.options import LaunchOptions
from tulle.daemon.state import identity
from tulle.daemon.state.identity import (
    machine_record,
    made_elsewhere,
    name_of_bridge,
    name_record,
    new_uid,
    random_name,
    saved_name,
    this_machine,
)
from tulle.daemon.state.password_mark import new_salt, password_mark, salt_record, saved_salt
from tulle.daemon.state.same_cluster import saved_password_mark
from tulle.daemon.state.saved_state import flags_for_bridge
from tulle.daemon.state.saved_targets import (
    launch_peers_record,
    restored_seeds,
    restored_seen_preference,
    restored_targets,
    seeds_record,
    seen_preference_record,
    targets_records,
)
from tulle.features.membership.joining import Destination, departure, return_to_former
from tulle.host.state.store import Record, Store
from tulle.membership.records import FOLLOWING
from tulle.mesh.peername import PeerName, bridge_mac


def test_the_peer_id_is_stored() -> None:
    record = name_record(PeerName(0x0200_0000_0001))
    assert saved_name([("x", "name", b"-"), (record.kind, record.key, record.value)]) == 0x0200_0000_0001
    assert saved_name([]) is None


@pytest.mark.parametrize("value", [b"", b"nonsense", b"\xff", b"00:00:00:00:00:00"])
def test_an_invalid_stored_peer_id_is_ignored(value: bytes) -> None:
    assert saved_name([("daemon", "name", value)]) is None


def test_new_peer_ids_are_valid_mac_addresses() -> None:
    for seed in range(50):
        first = random_name(Random(seed)) >> 40
        assert first & 2
        assert not first & 1


def test_a_bridge_never_has_a_group_address() -> None:
    assert bridge_mac(PeerName(0x0100_0000_0001)) == "00:00:00:00:00:01"
    assert bridge_mac(PeerName(0x0200_0000_0001)) == "02:00:00:00:00:01"


def test_the_peer_id_is_recovered_from_the_bridge_address() -> None:
    for number in (0x0200_0000_0001, 7):
        assert name_of_bridge(bridge_mac(PeerName(number))) == number
    assert name_of_bridge("00:00:00:00:00:00") is None
    assert name_of_bridge("") is None


def test_the_flags_for_weave_nets_bridge_keep_a_custom_domain() -> None:
    assert "--dns-domain" not in flags_for_bridge("weave", LaunchOptions(dns_domain="corp.example."))
    assert "--dns-domain weave.local. If the cluster has a custom" in flags_for_bridge(
        "weave", LaunchOptions()
    )


def test_a_copy_of_a_machine_is_another_machine(tmp_path: Path) -> None:
    disk, board, missing = tmp_path / "machine-id", tmp_path / "board", tmp_path / "missing"
    disk.write_text("one\n")
    board.write_text("first\n")
    original = this_machine((disk, board, missing))
    assert original == this_machine((disk, board)) != b""
    board.write_text("second\n")
    copy = this_machine((disk, board))
    assert this_machine((missing,)) == b""
    record = machine_record(original)
    saved = [("daemon", "name", b"x"), (record.kind, record.key, record.value)]
    assert made_elsewhere(saved, copy)
    assert not made_elsewhere(saved, original)
    assert not made_elsewhere(saved, b"")
    assert not made_elsewhere(saved[:1], copy)
    assert not made_elsewhere([("daemon", "machine", b"")], copy)


def test_a_copied_sd_card_is_recognized_by_the_serial_number_of_its_board(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    serial, machine = tmp_path / "serial-number", this_machine()
    monkeypatch.setattr(identity, "BOARD_SERIAL", serial)
    serial.write_bytes(b"10000000aaaaaaaa\0")
    assert this_machine() == machine, "after a downgrade, 0.16 compares this digest"
    assert not made_elsewhere([machine_record(machine)], machine), "the state of 0.16"
    saved = [machine_record(machine), identity.board_record()]
    assert not made_elsewhere(saved, machine)
    serial.write_bytes(b"10000000bbbbbbbb\0")
    assert made_elsewhere(saved, machine)
    serial.unlink()
    assert not made_elsewhere(saved, machine)


def test_the_uid_is_never_zero() -> None:
    assert all(0 < new_uid(Random(seed)) < 1 << 64 for seed in range(50))


TARGETS = targets_records({"connected": 7, "a": 4, "b": 3})


@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        (None, {"connected": 7, "a": 4, "b": 3}),
        (["a", "b", "forgotten"], {"connected": 7, "a": 4, "b": 3}),
        (["a", "new", "forgotten"], {"new": None, "connected": 7, "a": 4}),
        (["b", "a", "forgotten"], {"b": None, "a": None, "connected": 7}),
        ([], {"connected": 7}),
    ],
)
def test_only_changes_of_the_launch_peers_change_the_targets(
    peers: list[str] | None, expected: dict[str, int | None]
) -> None:
    records = [*TARGETS, launch_peers_record(["a", "b", "forgotten"])]
    assert list(restored_targets(records, peers).items()) == list(expected.items())


OF_RELEASE = [Record("daemon", "targets", b'["connected", "a"]'), Record(FOLLOWING.kind, FOLLOWING.key, b"")]
JOINED = [*targets_records({"a": 3, "b": 2}), launch_peers_record(["a", "b"]), seeds_record(["a"])]


@pytest.mark.parametrize(
    ("records", "options", "seeds"),
    [
        ([], LaunchOptions(peers=("a", "b"), invitation=UNUSED), ["a", "b"]),
        ([], LaunchOptions(peers=("a", "b")), []),
        (OF_RELEASE, LaunchOptions(peers=("a",)), ["a"]),
        (OF_RELEASE, LaunchOptions(peers=("a",), password="secret"), []),
        (OF_RELEASE, LaunchOptions(peers=("a",), kubernetes=True), []),
        (JOINED, LaunchOptions(peers=("new", "a", "b")), ["a"]),
        (JOINED, LaunchOptions(peers=("new", "b"), invitation=UNUSED), ["new"]),
    ],
)
def test_seeds_are_the_peers_of_a_join(
    records: list[Record], options: LaunchOptions, seeds: list[str]
) -> None:
    assert restored_seeds(records, restored_targets(records, options.peers), options) == seeds


def test_the_seen_preference_is_kept() -> None:
    assert restored_seen_preference([seen_preference_record(7)]) == 7
    assert restored_seen_preference([]) == 0


def test_the_targets_of_version_0_11_are_kept() -> None:
    records = [Record("daemon", "targets", b'["connected", "a"]')]
    assert list(restored_targets(records, ["a", "new"])) == ["new", "connected", "a"]


def test_a_failed_move_restores_the_targets(tmp_path: Path) -> None:
    with closing(Store(tmp_path / "state")) as store:
        store.commit([*TARGETS, launch_peers_record(["a", "b", "forgotten"])])
        before = store.load()
        store.commit(departure(before, Destination(("other",))))
        store.commit([*targets_records({"other": 2}), launch_peers_record(["other"])])
        store.commit(return_to_former(store.load()))
        assert store.load() == before


@pytest.mark.parametrize("value", [b"", b"{", b'{"a":1}', b"[1]", b'["no address"]'])
def test_invalid_stored_targets_are_ignored(value: bytes) -> None:
    records = [Record("daemon", "targets", value), launch_peers_record(["a"])]
    assert restored_targets(records, None) == {}
    assert restored_targets(records, ["a"]) == {"a": None}


@pytest.mark.slow
def test_the_mark_of_a_password_depends_on_its_salt() -> None:
    record = salt_record(new_salt(Random(1)))
    salt = saved_salt([("x", "salt", b"-"), (record.kind, record.key, record.value)])
    assert salt is not None
    mark = password_mark("secret", salt)
    assert mark == password_mark("secret", salt)
    assert mark not in (password_mark("other", salt), password_mark("secret", new_salt(Random(2))))
    assert saved_salt([]) is saved_salt([("daemon", "salt", b"short")]) is None


@pytest.mark.slow
@pytest.mark.parametrize("kubernetes", [True, False])
def test_only_a_kubernetes_node_keeps_its_tunnels_when_it_starts_with_another_password(
    kubernetes: bool,
) -> None:
    """After a rotation, its next daemon reads the new password from the Secret."""
    salt = salt_record(new_salt(Random(1)))
    records = [Record(salt.kind, salt.key, salt.value or b"")]

    def mark(password: str) -> str:
        trusted = (IPv4Network("192.0.2.0/24"),)
        options = LaunchOptions(password=password, trusted_subnets=trusted, kubernetes=kubernetes)
        return saved_password_mark(options, UNUSED, records, Random(2))

    before, after = mark("first"), mark("rotated")
    assert before
    assert (after == before) == kubernetes
