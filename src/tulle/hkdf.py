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
    """Derive ``size`` bytes (at most 255 * 32) from a key that ``extract`` returned.

    ``purpose`` is the RFC's ``info``: different purposes give independent results.
    """
    output, block = b"", b""
    block_count = (size + _BLOCK - 1) // _BLOCK
    for number in range(1, block_count + 1):
        block = hmac.digest(key, block + purpose + bytes([number]), _HASH)
        output += block
    return output[:size]
