"""Encrypts messages for the holder of a host key (X25519, XSalsa20, Poly1305).

Ed25519 keys can be converted to X25519, so a host needs no second key for this.
"""

from hashlib import blake2b

from nacl.bindings import (
    crypto_box_beforenm,
    crypto_box_easy_afternm,
    crypto_box_open_easy_afternm,
    crypto_scalarmult_base,
    crypto_sign_ed25519_pk_to_curve25519,
    crypto_sign_ed25519_sk_to_curve25519,
)
from nacl.exceptions import CryptoError

from tulle.membership.host_key import HostKey

KEY_SIZE = 32
OVERHEAD = 16  # the bytes that ``seal`` adds to a message


def ephemeral_public(private: bytes) -> bytes:
    """The public key for the one-time ``private`` key of ``seal``. Receivers need it for ``unseal``."""
    return crypto_scalarmult_base(private)


def seal(private: bytes, receiver: bytes, plain: bytes) -> bytes | None:
    """Encrypt a message for the holder of a host key; None if the key is invalid.

    ``private``: 32 random bytes, used once for each receiver.
    """
    try:
        theirs = crypto_sign_ed25519_pk_to_curve25519(receiver)
        shared = crypto_box_beforenm(theirs, private)
    except CryptoError:
        return None
    return crypto_box_easy_afternm(plain, _nonce(ephemeral_public(private), receiver), shared)


def unseal(own: HostKey, public: bytes, sealed: bytes) -> bytes | None:
    """Decrypt a message of ``seal``; None if it is for another host, or was changed."""
    try:
        private = crypto_sign_ed25519_sk_to_curve25519(own.seed + own.public)
        shared = crypto_box_beforenm(public, private)
        return crypto_box_open_easy_afternm(sealed, _nonce(public, own.public), shared)
    except CryptoError:
        return None


def _nonce(public: bytes, receiver: bytes) -> bytes:
    return blake2b(public + receiver, digest_size=24).digest()
