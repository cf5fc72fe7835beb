"""The key pair of a host (Ed25519).

Each signature includes a context, a constant text for the type of the message. So a signature from one part
of the protocol is invalid in another.
"""

from base64 import b32encode
from hashlib import sha256

from nacl.bindings import (
    crypto_scalarmult,
    crypto_sign,
    crypto_sign_BYTES,
    crypto_sign_ed25519_pk_to_curve25519,
    crypto_sign_ed25519_sk_to_curve25519,
    crypto_sign_open,
    crypto_sign_seed_keypair,
)
from nacl.exceptions import CryptoError

SEED_SIZE = 32
PUBLIC_SIZE = 32
SIGNATURE_SIZE = 64

_FINGERPRINT_BYTES = 20  # 32 characters in Base32
_GROUP = 4  # the characters between two hyphens


class HostKey:
    """The key pair of this host. The seed is the secret."""

    def __init__(self, seed: bytes) -> None:
        self.seed = seed
        self.public, self._secret = crypto_sign_seed_keypair(seed)

    @classmethod
    def from_seed(cls, seed: bytes) -> HostKey:
        """The key of these 32 random bytes. Raises ValueError for another size."""
        if len(seed) != SEED_SIZE:
            raise ValueError(f"a host key has {SEED_SIZE} bytes, not {len(seed)}")
        return cls(seed)

    def sign(self, context: bytes, message: bytes) -> bytes:
        """Sign a message for a context. Returns 64 bytes."""
        signed: bytes = crypto_sign(_bound(context, message), self._secret)
        return signed[:crypto_sign_BYTES]

    def common_secret(self, public: bytes) -> bytes | None:
        """The shared secret (32 bytes) with the holder of another key; None if that is not a valid key."""
        try:
            return crypto_scalarmult(
                crypto_sign_ed25519_sk_to_curve25519(self._secret),
                crypto_sign_ed25519_pk_to_curve25519(public),
            )
        except CryptoError, ValueError, TypeError:
            return None

    def __repr__(self) -> str:
        return f"HostKey({fingerprint(self.public)})"


def verify(public: bytes, context: bytes, message: bytes, signature: bytes) -> bool:
    """Whether the holder of this public key signed the message for this context."""
    if len(public) != PUBLIC_SIZE or len(signature) != SIGNATURE_SIZE:
        return False
    try:
        crypto_sign_open(signature + _bound(context, message), public)
    except CryptoError:
        return False
    return True


def fingerprint(public: bytes) -> str:
    """The fingerprint of a key: ``abcd-efgh-...``, 160 bits of its hash in Base32."""
    digest = sha256(b"tulle host key" + public).digest()[:_FINGERPRINT_BYTES]
    text = b32encode(digest).decode().lower()
    return "-".join(text[start : start + _GROUP] for start in range(0, len(text), _GROUP))


def _bound(context: bytes, message: bytes) -> bytes:
    """The bytes that are signed: the context with its length, then the message."""
    if len(context) > 255:
        raise ValueError("the context of a signature has 255 bytes at most")
    return bytes((len(context),)) + context + message
