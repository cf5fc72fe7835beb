"""Relaying for channels we do not have."""

from mesh.builders import at
from tulle.mesh.gossip import unknown_channels as module
from tulle.mesh.gossip.unknown_channels import UnknownChannel
from tulle.mesh.peername import PeerName

SENDER = PeerName(2)


def test_a_payload_is_fresh_once_and_comes_out_as_it_came() -> None:
    unknown = UnknownChannel("colours")
    first = unknown.merge("weave", b"blue", SENDER, False, at(0))
    again = unknown.merge("weave", b"blue", SENDER, False, at(1))
    other = unknown.merge("weave", b"red", SENDER, False, at(1))
    assert first.fresh == first.received == again.received
    assert not again.fresh
    assert unknown.encode_some("weave", first.fresh | other.fresh, at(2)) == [b"blue", b"red"]
    assert unknown.encode_some("weave", other.fresh, at(2)) == [b"red"]
    assert unknown.encode_all("weave", at(2)) == []
    unknown.receive("weave", b"", SENDER, at(2))
    assert not unknown.outbox


def test_a_broadcast_is_always_received() -> None:
    unknown = UnknownChannel("colours")
    assert unknown.merge("weave", b"blue", SENDER, True, at(0)).received
    assert unknown.merge("weave", b"blue", SENDER, True, at(0)).received


def test_dialects_are_not_mixed() -> None:
    unknown = UnknownChannel("colours")
    weave = unknown.merge("weave", b"blue", SENDER, False, at(0))
    native = unknown.merge("native", b"blue", SENDER, False, at(0))
    assert native.fresh
    assert unknown.encode_some("native", weave.fresh, at(0)) == []


def test_remembered_payloads_expire() -> None:
    unknown = UnknownChannel("colours")
    unknown.merge("weave", b"blue", SENDER, False, at(0))
    assert unknown.merge("weave", b"blue", SENDER, False, at(31)).fresh


def test_memory_is_bounded() -> None:
    unknown = UnknownChannel("colours")
    chunk = bytes(module.MAX_BYTES // 4)
    keys = [
        unknown.merge("weave", bytes((number,)) + chunk, SENDER, False, at(0)).fresh for number in range(9)
    ]
    kept = [key for key in keys if unknown.encode_some("weave", key, at(0))]
    assert kept == keys[-3:]
    huge = unknown.merge("weave", bytes(module.MAX_BYTES + 1), SENDER, False, at(0))
    assert unknown.encode_some("weave", huge.fresh, at(0)) == []


def test_number_of_payloads_is_bounded() -> None:
    unknown = UnknownChannel("colours")
    for number in range(module.MAX_PAYLOADS + 10):
        unknown.merge("weave", number.to_bytes(4, "big"), SENDER, False, at(0))
    assert unknown.merge("weave", bytes(4), SENDER, False, at(0)).fresh
