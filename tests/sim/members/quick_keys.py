"""Replaces signatures and key exchanges by hashes, which are much faster.

The opponent does not try to break the ciphers. This plays several times more seeds in the same time.
"""

from hashlib import blake2b

from nacl.exceptions import BadSignatureError

from tulle.membership import host_key
from tulle.membership.handshake import handshake, password_exchange
from tulle.mesh.wire_protocol.weave import sealing


def _hash(*parts: bytes) -> bytes:
    return blake2b(b"/".join(parts), digest_size=32).digest()


def _sign(message: bytes, secret: bytes) -> bytes:
    return _hash(secret[32:], message) * 2 + message


def _open(signed: bytes, public: bytes) -> bytes:
    signature, message = signed[:64], signed[64:]
    if signature != _hash(public, message) * 2:
        raise BadSignatureError
    return message


def _public(private: bytes) -> bytes:
    return _hash(b"public", private)


def _shared(private: bytes, public: bytes) -> bytes:
    return _hash(*sorted((_public(private), public)))


class _Exchange:
    """Both ends have the same result if they have the same password."""

    def __init__(self, outbound: bool, password: bytes, context: bytes, secret: bytes) -> None:
        self._known = _hash(password, context)
        self.message = _hash(b"message", secret)

    def finish(self, message: bytes) -> bytes:
        return _hash(self._known, *sorted((self.message, message)))


def use_quick_keys() -> None:
    """For the rest of this process."""
    for module, name, quick in (
        (host_key, "crypto_sign", _sign),
        (host_key, "crypto_sign_open", _open),
        (sealing, "crypto_scalarmult_base", _public),
        (handshake, "crypto_scalarmult", _shared),
        (password_exchange, "PasswordExchange", _Exchange),
    ):
        setattr(module, name, quick)
