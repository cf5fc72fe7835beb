"""HKDF with SHA-256 (RFC 5869).

It uses the standard library, because the package ``cryptography`` takes 9 MB of memory, which unauthenticated
clusters do not need.
"""

import hmac

_HASH = "sha256"
_BLOCK = 32


def extract(salt: bytes, secret: bytes) -> bytes:
    """Derive a key of 32 bytes from a secret."""
    return hmac.digest(salt or bytes(_BLOCK), secret, _HASH)


def expand(key: bytes, purpose: bytes, size: int = _BLOCK) -> bytes:
    """Derive up to 255 * 32 bytes for one purpose from a key of ``extract``."""
    made, block = b"", b""
    for number in range(1, -(-size // _BLOCK) + 1):
        block = hmac.digest(key, block + purpose + bytes([number]), _HASH)
        made += block
    return made[:size]
