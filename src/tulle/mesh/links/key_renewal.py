"""Replaces the keys of a TCP connection or a sleeve path by a new key exchange (X25519), without a pause.

Each end renews the key with which it sends. Between the ends A and B:

1. A sends a request with a new public key.
2. B replies with its own new public key, and from then on accepts both the old and the new secret.
3. A switches to the new secret when the reply arrives. So no data is lost, however late either message is.

The messages accompany heartbeats and probes, so the current keys authenticate them, and they need no timer.
"""

import struct
from random import Random

from nacl.bindings import crypto_scalarmult, crypto_scalarmult_base
from nacl.exceptions import CryptoError

from tulle import hkdf
from tulle.errors import BadMessage
from tulle.mesh.wire_protocol import RenewableKeys

MAX_KEY_AGE = 12 * 3600.0
"""Seconds after which a key is renewed at the latest."""

RETRY_INTERVAL = 60.0  # seconds until an unanswered request is repeated

_REQUEST, _REPLY = 1, 2
_MESSAGE = struct.Struct(">BQ32s")
"""The kind, the number of the exchange, and a public key."""
_PURPOSE = b"tulle key renewal 1"
_STEPS = 1 << 16  # the number of different times that ``renewal_time`` can choose


def renewal_time(now: float, random_number: int) -> float:
    """When to renew a new key. The times are scattered over the last third of ``MAX_KEY_AGE``, because many
    keys begin together after an outage."""
    fraction = (random_number % _STEPS) / _STEPS  # from 0 to below 1
    return now + MAX_KEY_AGE * (1 - fraction / 3)


class KeyRenewal:
    """One end's state in the key exchange.

    ``due``: the time of its first request. Times are monotonic seconds.
    """

    def __init__(self, keys: RenewableKeys, rng: Random, due: float) -> None:
        self._keys = keys
        self._rng = rng
        self._due = due
        self._own_number = self._peer_number = 0  # of each end's latest exchange
        self._private = self._request = b""
        """The private key and the bytes of our unanswered request; empty if there is none."""
        self._reply = b""
        """The reply to the peer's latest request. A repeated request must get the same reply."""
        self._owes_reply = False

    def messages(self, now: float) -> list[bytes]:
        """The messages to send now: a reply that we owe, and our request if a renewal or its retry is due."""
        messages = [self._reply] if self._owes_reply else []
        self._owes_reply = False
        if now >= self._due:
            if not self._request:
                self._own_number += 1
                self._private = self._rng.randbytes(32)
                self._request = _encode(_REQUEST, self._own_number, self._private)
            self._due = now + RETRY_INTERVAL
            messages.append(self._request)
        return messages

    def receive(self, message: bytes, now: float) -> None:
        """Handle an authentic message. Outdated and unknown messages are ignored. Raises BadMessage."""
        if len(message) != _MESSAGE.size:
            return
        kind, number, public = _MESSAGE.unpack(message)
        if kind == _REQUEST:
            if number > self._peer_number:
                private = self._rng.randbytes(32)
                reply = _encode(_REPLY, number, private)
                self._keys.accept_secret(_secret(private, public, message + reply))
                self._peer_number, self._reply = number, reply
            self._owes_reply = bool(self._reply)
        elif kind == _REPLY and self._request and number == self._own_number:
            self._keys.send_with_secret(_secret(self._private, public, self._request + message))
            self._private = self._request = b""
            self._due = renewal_time(now, self._rng.randrange(_STEPS))


def _encode(kind: int, number: int, private: bytes) -> bytes:
    return _MESSAGE.pack(kind, number, crypto_scalarmult_base(private))


def _secret(private: bytes, public: bytes, transcript: bytes) -> bytes:
    try:
        shared = crypto_scalarmult(private, public)
    except CryptoError:
        raise BadMessage("the peer sent a public key that offers no security") from None
    return hkdf.expand(hkdf.extract(transcript, shared), _PURPOSE)
