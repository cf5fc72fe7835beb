"""Keys of hosts: signatures hold for one key, context and message only."""

import pytest

from tulle.membership.host_key import HostKey, fingerprint, verify

ONE = HostKey.from_seed(bytes(32))
TWO = HostKey.from_seed(bytes(31) + b"\x01")


def test_a_signature_holds_for_its_key_context_and_message_only() -> None:
    signature = ONE.sign(b"tulle test", b"message")
    assert verify(ONE.public, b"tulle test", b"message", signature)
    assert not verify(TWO.public, b"tulle test", b"message", signature)
    assert not verify(ONE.public, b"tulle tes", b"tmessage", signature)
    assert not verify(ONE.public, b"tulle test", b"messagf", signature)


@pytest.mark.parametrize("signature", [b"", b"x", bytes(64), bytes(65), b"\xff" * 64])
def test_garbage_is_no_signature(signature: bytes) -> None:
    assert not verify(ONE.public, b"tulle test", b"message", signature)


@pytest.mark.parametrize("public", [b"", bytes(31), bytes(32), b"\xff" * 32, b"\x01" + bytes(31)])
def test_a_weak_or_malformed_key_signs_nothing(public: bytes) -> None:
    assert not verify(public, b"tulle test", b"message", bytes(64))
    assert not verify(public, b"tulle test", b"message", b"\x01" + bytes(63))


def test_two_hosts_share_a_secret_that_a_third_does_not_know() -> None:
    three = HostKey.from_seed(b"\x03" * 32)
    common = ONE.common_secret(TWO.public)
    assert common is not None
    assert common == TWO.common_secret(ONE.public)
    assert common not in (three.common_secret(ONE.public), three.common_secret(TWO.public))
    assert [ONE.common_secret(public) for public in (b"", bytes(32), b"\xff" * 32)] == [None] * 3


def test_a_key_comes_from_32_bytes() -> None:
    assert HostKey.from_seed(ONE.seed).public == ONE.public != TWO.public
    with pytest.raises(ValueError, match="32 bytes, not 5"):
        HostKey.from_seed(b"short")


def test_a_fingerprint_can_be_read_aloud_and_the_key_is_not_shown() -> None:
    shown = fingerprint(ONE.public)
    assert [len(group) for group in shown.split("-")] == [4] * 8
    assert shown != fingerprint(TWO.public)
    assert ONE.seed.hex() not in repr(ONE)
    assert shown in repr(ONE)
