"""Sleeve ciphers: encryption, decryption and key renewal."""

import pytest

from tulle.host.sleeve import ciphers as seals
from tulle.host.sleeve.ciphers import CAPACITY, GRACE, LIFETIME, ReceivingKeys, Seal, SendingKeys

SECRET = b"s" * 32
ONCE = bytes(12)


@pytest.mark.parametrize("seal", [Seal.AES_256_GCM, Seal.CHACHA20_POLY1305])
def test_the_other_end_can_decrypt_what_one_end_encrypts(seal: Seal) -> None:
    sealed = SendingKeys(SECRET, seal, 0.0).aead(0, 4, 0.0).encrypt(ONCE, b"data", b"head")
    opener = ReceivingKeys(SECRET, 0.0).aead(0, seal, 0.0)
    assert opener is not None
    assert opener.decrypt(ONCE, sealed, b"head") == b"data"


def test_ciphers_and_epochs_have_keys_of_their_own() -> None:
    keys = ReceivingKeys(SECRET, 0.0)
    made = {
        keys.aead(epoch, seal, 0.0).encrypt(ONCE, b"data" * 9, None)  # type: ignore[union-attr]
        for epoch in (0, 1, 5)
        for seal in (Seal.AES_256_GCM, Seal.CHACHA20_POLY1305)
    }
    assert len(made) == 6


def test_a_key_is_renewed_after_its_time_and_after_its_share_of_datagrams() -> None:
    keys = SendingKeys(SECRET, Seal.AES_256_GCM, 0.0)
    keys.aead(1, 4, LIFETIME - 1)
    assert keys.epoch == 0
    keys.aead(2, 4, LIFETIME)
    assert keys.epoch == 1
    keys.aead(CAPACITY + 1, 4, LIFETIME + 1)
    assert keys.epoch == 1
    keys.aead(CAPACITY + 2, 4, LIFETIME + 1)
    assert keys.epoch == 2


def test_the_previous_key_is_valid_for_a_while_after_a_renewal() -> None:
    keys = ReceivingKeys(SECRET, 0.0)
    keys.opened(1, 100.0)
    assert keys.aead(0, Seal.AES_256_GCM, 100.0 + GRACE) is not None
    assert keys.aead(0, Seal.AES_256_GCM, 101.0 + GRACE) is None
    assert keys.aead(1, Seal.AES_256_GCM, 101.0 + GRACE) is not None


def test_older_keys_are_forgotten() -> None:
    keys = ReceivingKeys(SECRET, 0.0)
    keys.opened(1, 100.0)
    keys.opened(2, 100.0)
    assert keys.aead(0, Seal.AES_256_GCM, 100.0) is None
    assert keys.aead(1, Seal.AES_256_GCM, 100.0) is not None


def test_a_sender_may_skip_several_key_renewals() -> None:
    sending, receiving = SendingKeys(SECRET, Seal.AES_256_GCM, 0.0), ReceivingKeys(SECRET, 0.0)
    for hour in range(1, 50):
        aead = sending.aead(hour, 4, hour * LIFETIME)
    opener = receiving.aead(sending.epoch, Seal.AES_256_GCM, 0.0)
    assert opener is not None
    assert opener.decrypt(ONCE, aead.encrypt(ONCE, b"data", None), None) == b"data"


def test_forged_epochs_cost_a_bounded_number_of_derivations(monkeypatch: pytest.MonkeyPatch) -> None:
    derived = []
    real = seals.next_secret
    monkeypatch.setattr(seals, "next_secret", lambda secret: derived.append(1) or real(secret))
    keys = ReceivingKeys(SECRET, 0.0)
    for _ in range(5):
        assert keys.aead(seals.MAX_EPOCHS_AHEAD, Seal.AES_256_GCM, 0.0) is not None
        assert keys.aead(seals.MAX_EPOCHS_AHEAD + 1, Seal.AES_256_GCM, 0.0) is None
        assert keys.aead(0xFFFF, Seal.AES_256_GCM, 0.0) is None
    assert len(derived) == seals.MAX_EPOCHS_AHEAD


def test_an_unknown_cipher_is_refused() -> None:
    assert ReceivingKeys(SECRET, 0.0).aead(0, 0x30, 0.0) is None
    assert ReceivingKeys(SECRET, 0.0).aead(0, Seal.NONE, 0.0) is None


def test_the_cipher_is_one_that_is_fast_here() -> None:
    assert seals.fastest() in (Seal.AES_256_GCM, Seal.CHACHA20_POLY1305)


def test_the_previous_key_is_forgotten_when_it_is_not_valid_any_more() -> None:
    keys = ReceivingKeys(SECRET, 0.0)
    assert keys.aead(0, Seal.AES_256_GCM, 0.0) is not None
    keys.opened(1, 100.0)
    keys.expire(100.0 + GRACE)
    assert keys.aead(0, Seal.AES_256_GCM, 100.0 + GRACE) is not None
    keys.expire(101.0 + GRACE)
    assert (set(keys._secrets), set(keys._aeads)) == ({1}, set())
    assert keys.aead(1, Seal.AES_256_GCM, 101.0 + GRACE) is not None


def test_a_key_is_renewed_after_its_share_of_bytes() -> None:
    keys = SendingKeys(SECRET, Seal.AES_256_GCM, 0.0)
    keys.aead(0, seals.MAX_KEY_BYTES, 0.0)
    assert keys.epoch == 0
    keys.aead(1, 1, 0.0)
    assert keys.epoch == 1


@pytest.mark.slow
def test_epochs_wrap_around_and_survive_long_outages() -> None:
    """Eight years, in which a datagram arrives only every 83 days."""
    sending, receiving = SendingKeys(SECRET, Seal.AES_256_GCM, 0.0), ReceivingKeys(SECRET, 0.0)
    for hour in range(1, 70_000):
        now = hour * LIFETIME
        sealer = sending.aead(hour, 4, now)
        if hour % 2000 == 0:
            assert sending.epoch < 1 << 16
            opener = receiving.aead(sending.epoch, Seal.AES_256_GCM, now)
            assert opener is not None
            assert opener.decrypt(ONCE, sealer.encrypt(ONCE, b"data", b""), b"") == b"data"
            receiving.opened(sending.epoch, now)
