"""The ciphers and key rotation of the sleeve. An *epoch* is the lifetime of one key.

Each direction of a path starts with its own secret. From the secret of an epoch, HKDF derives one key for
each cipher and the secret of the next epoch. The sender alone decides when the next epoch begins. It needs no
message for that, because every datagram's header contains the epoch. The crypto library is loaded when it is
first needed, see ``tulle.hkdf``.

A *unit* is the data that is encrypted as a whole. It is sent in one or several datagrams.
"""

import time
from collections.abc import Callable
from enum import IntEnum
from functools import cache
from typing import Protocol

from tulle.hkdf import expand

Octets = bytes | bytearray | memoryview

TAG = 16
"""Bytes that encryption adds."""


class Aead(Protocol):
    """A cipher with its key: the interface of ``AESGCM`` in the library ``cryptography``."""

    def encrypt(self, nonce: bytes, data: Octets, associated_data: Octets) -> bytes:
        """Encrypt ``data``."""

    def encrypt_into(self, nonce: bytes, data: Octets, associated_data: Octets, buf: Octets) -> int:
        """Encrypt ``data`` into ``buf``, which needs ``TAG`` more bytes. Returns the number of bytes."""

    def decrypt_into(self, nonce: bytes, data: Octets, associated_data: Octets, buf: Octets) -> int:
        """Decrypt into ``buf``; raises ``invalid_tag()``."""


class Seal(IntEnum):
    """The cipher of a unit; the high bits of the header's ``kind``."""

    NONE = 0x00
    AES_256_GCM = 0x10
    CHACHA20_POLY1305 = 0x20


_PURPOSES = {
    Seal.AES_256_GCM: b"tulle sleeve key AES-256-GCM",
    Seal.CHACHA20_POLY1305: b"tulle sleeve key ChaCha20-Poly1305",
}

LIFETIME = 3600.0
"""Seconds after which the next epoch begins. ``CAPACITY`` and ``MAX_KEY_BYTES`` can end an epoch earlier."""

CAPACITY = 1 << 28
"""Datagrams that one key encrypts."""

MAX_KEY_BYTES = 1 << 38
"""Bytes that one key encrypts: 275 GB. RFC 8446, section 5.5, allows 389 GB for AES-GCM."""

GRACE = 60.0
"""Seconds for which the previous key still decrypts late datagrams."""

MAX_EPOCHS_AHEAD = 1024
"""Limit for how many epochs a datagram may be ahead of the newest known epoch. The limit grows by one with
each ``LIFETIME`` that has passed since that epoch was first seen.
"""

_EPOCHS = 1 << 16
"""The header has the epoch modulo this number."""

_CALIBRATION = 1 << 16  # bytes that ``fastest`` encrypts in each trial


@cache
def fastest() -> Seal:
    """The cipher that is faster on this machine."""
    return min(_PURPOSES, key=_measure)


def _measure(seal: Seal) -> float:
    aead = _cipher_class(seal)(bytes(32))
    data, sealed, best = bytes(_CALIBRATION), bytearray(_CALIBRATION + TAG), float("inf")
    for number in range(8):
        began = time.perf_counter()
        aead.encrypt_into(number.to_bytes(12, "big"), data, b"", sealed)
        best = min(best, time.perf_counter() - began)
    return best


def next_secret(secret: bytes) -> bytes:
    """The secret of the next epoch; the old one cannot be derived from it."""
    return expand(secret, b"tulle sleeve next epoch")


def cipher(secret: bytes, seal: Seal) -> Aead:
    """The cipher with the key of an epoch."""
    return _cipher_class(seal)(expand(secret, _PURPOSES[seal]))


def invalid_tag() -> type[Exception]:
    """The exception that decryption raises for a forged or damaged unit."""
    from cryptography.exceptions import InvalidTag

    return InvalidTag


def _cipher_class(seal: Seal) -> Callable[[bytes], Aead]:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

    return AESGCM if seal is Seal.AES_256_GCM else ChaCha20Poly1305


def nonce(header: bytes | bytearray | memoryview) -> bytes:
    """The nonce of the unit with this header: its sequence number, which is unique for each key."""
    return b"\0\0\0\0" + bytes(header[8:16])  # the eight bytes after the path's index, padded to 12


class SendingKeys:
    """The current encryption key of one direction. ``aead`` begins the next epoch when the key reaches a
    limit of time, datagrams or bytes. ``number`` is the number of the next datagram to send.
    """

    def __init__(self, secret: bytes, seal: Seal, now: float, number: int = 0) -> None:
        self.seal = seal
        self.epoch = 0
        """The current epoch modulo ``_EPOCHS``, as the header has it."""
        self._secret = secret
        self._start_epoch(now, number)

    def aead(self, number: int, size: int, now: float) -> Aead:
        """The cipher for the unit with this datagram number and ``size`` bytes."""
        if now >= self._until or number >= self._limit or size > self._bytes_left:
            self.epoch = (self.epoch + 1) % _EPOCHS
            self._secret = next_secret(self._secret)
            self._start_epoch(now, number)
        self._bytes_left -= size
        return self._aead

    def _start_epoch(self, now: float, number: int) -> None:
        self._aead = cipher(self._secret, self.seal)
        # The three limits at which this epoch ends: a time, a datagram number, and an amount of data.
        self._until = now + LIFETIME
        self._limit = number + CAPACITY
        self._bytes_left = MAX_KEY_BYTES


class ReceivingKeys:
    """The decryption keys of one direction: for the newest epoch that was seen, for later epochs, and for the
    previous epoch during ``GRACE`` seconds.

    ``secret`` belongs to ``epoch``, which was current at the time ``since``. A forged header with a later
    epoch costs only limited CPU time: each secret is derived once, and only up to ``MAX_EPOCHS_AHEAD``.
    """

    def __init__(self, secret: bytes, since: float, epoch: int = 0) -> None:
        # Epochs are counted without a limit here. Only ``aead`` and ``opened`` get them modulo ``_EPOCHS``.
        self._secrets = {epoch: secret}
        self._aeads: dict[tuple[int, int], Aead] = {}  # by epoch and cipher
        self._newest = epoch  # the latest epoch with an authentic unit
        self._last_derived = epoch  # the latest in ``_secrets``; even a forged header can advance it
        self._newest_since = since

    def position(self) -> tuple[bytes, float, int]:
        """The constructor's arguments for a new instance that continues at the newest epoch."""
        return self._secrets[self._newest], self._newest_since, self._newest

    def aead(self, epoch: int, seal: int, now: float) -> Aead | None:
        """The cipher for a unit with this epoch and ``Seal``; None if either is not acceptable."""
        if epoch != self._newest:
            epoch = self._unwrap(epoch)
            if epoch < self._newest and now > self._newest_since + GRACE:
                return None
            # Each epoch beyond ``MAX_EPOCHS_AHEAD`` requires that one more ``LIFETIME`` has passed.
            excess = epoch - self._newest - MAX_EPOCHS_AHEAD
            if excess * LIFETIME > now - self._newest_since:
                return None
        found = self._aeads.get((epoch, seal))
        return found if found is not None else self._make(epoch, seal)

    def opened(self, epoch: int, now: float) -> None:
        """Record that a unit of this epoch was authentic. If the epoch is later, it becomes the newest."""
        if epoch == self._newest:
            return
        epoch = self._unwrap(epoch)
        if epoch <= self._newest:
            return
        self._derive(epoch)
        previous = self._newest
        self._newest, self._newest_since = epoch, now
        self._keep(lambda key_epoch: key_epoch >= epoch or key_epoch == previous)

    def expire(self, now: float) -> None:
        """Forget the previous key if it is not valid any more."""
        if now > self._newest_since + GRACE and min(self._secrets) < self._newest:
            self._keep(lambda key_epoch: key_epoch >= self._newest)

    def _unwrap(self, epoch: int) -> int:
        """A header has its epoch modulo ``_EPOCHS``. Returns the matching epoch nearest to the newest."""
        half = _EPOCHS // 2
        distance = ((epoch - self._newest + half) % _EPOCHS) - half  # from -half to half - 1
        return self._newest + distance

    def _keep(self, is_needed: Callable[[int], bool]) -> None:
        self._secrets = {epoch: secret for epoch, secret in self._secrets.items() if is_needed(epoch)}
        self._aeads = {key: aead for key, aead in self._aeads.items() if is_needed(key[0])}

    def _make(self, epoch: int, seal: int) -> Aead | None:
        if seal not in _PURPOSES:
            return None
        self._derive(epoch)
        secret = self._secrets.get(epoch)
        if secret is None:  # an earlier epoch whose secret is not kept
            return None
        made = cipher(secret, Seal(seal))
        if epoch in (self._newest, self._newest + 1):  # forged epochs must not fill the cache
            self._aeads[epoch, seal] = made
        return made

    def _derive(self, epoch: int) -> None:
        while self._last_derived < epoch:
            self._secrets[self._last_derived + 1] = next_secret(self._secrets[self._last_derived])
            self._last_derived += 1
