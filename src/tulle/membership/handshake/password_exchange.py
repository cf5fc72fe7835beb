"""Proves that both ends know the same password, without revealing it (SPAKE2).

An attacker can test one guess with each exchange, and none with a recording.

The protocol comes from the ``spake2`` package. That package's curve arithmetic is written in Python, takes 70
ms, and its timing depends on the secrets. So ``_Group`` replaces it with libsodium's arithmetic, which takes
2 ms in constant time.
"""

from collections.abc import Callable

from nacl.bindings import (
    crypto_core_ed25519_add,
    crypto_core_ed25519_is_valid_point,
    crypto_scalarmult_ed25519_base_noclamp,
    crypto_scalarmult_ed25519_noclamp,
)
from nacl.exceptions import CryptoError
from spake2 import SPAKE2_A, SPAKE2_B, SPAKEError
from spake2.ed25519_group import Ed25519Group
from spake2.params import _Params

from tulle import hkdf
from tulle.errors import BadMessage

SIZE = 33
"""Bytes of the message of each end."""

_ORDER: int = Ed25519Group.order()


def _scalar(number: int) -> bytes:
    return (number % _ORDER).to_bytes(32, "little")


class _Point:
    """A point of the curve, with the methods that the ``spake2`` package expects."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def add(self, other: _Point) -> _Point:
        return _Point(crypto_core_ed25519_add(self._data, other._data))

    def scalarmult(self, number: int) -> _Point:
        return _Point(crypto_scalarmult_ed25519_noclamp(_scalar(number), self._data))

    def to_bytes(self) -> bytes:
        return self._data


class _Base(_Point):
    def scalarmult(self, number: int) -> _Point:
        return _Point(crypto_scalarmult_ed25519_base_noclamp(_scalar(number)))


class _Group:
    """The group Ed25519 with the arithmetic of libsodium. Constants are computed by the package."""

    Base = _Base(Ed25519Group.Base.to_bytes())

    def arbitrary_element(self, seed: bytes) -> _Point:
        return _Point(Ed25519Group.arbitrary_element(seed).to_bytes())

    def password_to_scalar(self, password: bytes) -> int:
        number: int = Ed25519Group.password_to_scalar(password)
        return number

    def random_scalar(self, entropy: Callable[[int], bytes]) -> int:
        return int.from_bytes(entropy(64), "little") % _ORDER

    def bytes_to_element(self, data: bytes) -> _Point:
        if not crypto_core_ed25519_is_valid_point(data):
            raise BadMessage("the password exchange is malformed")
        return _Point(data)


_PARAMETERS = _Params(_Group())


class PasswordExchange:
    """One end of the exchange: send ``message``, and pass the other end's message to ``finish``.

    ``secret``: random bytes for this connection. ``context`` must be the same at both ends.
    """

    def __init__(self, outbound: bool, password: bytes, context: bytes, secret: bytes) -> None:
        kind = SPAKE2_A if outbound else SPAKE2_B

        def entropy(size: int) -> bytes:
            return hkdf.expand(secret, b"tulle password exchange", size)

        self._end = kind(password, context + b"dialler", context + b"acceptor", _PARAMETERS, entropy)
        self.message: bytes = self._end.start()
        """What to send to the other end."""

    def finish(self, message: bytes) -> bytes:
        """The result (32 bytes), which is the same at both ends if the password is. Raises BadMessage."""
        if len(message) != SIZE:
            raise BadMessage("the password exchange is malformed")
        try:
            key: bytes = self._end.finish(message)
        except SPAKEError, CryptoError:
            raise BadMessage("the password exchange is malformed") from None
        return key
