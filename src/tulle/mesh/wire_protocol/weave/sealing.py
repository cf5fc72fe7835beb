"""Encrypts connections that use a password (NaCl: X25519, XSalsa20, Poly1305).

The nonce is not sent, because both ends count messages. It consists of one byte for direction and purpose,
zeros, and the 64-bit number of the message. The session key also encrypts the datagrams of the sleeve, with
other values of the first byte.

Each end has a ``Sealer`` for what it sends, and an ``Opener`` for what it receives. In both, ``from_dialler``
says whether the sender of the messages is the end that has dialled.

When the key is renewed, the sender uses the new key immediately (``use_key``). Messages with the old key
may still be in flight, so the receiver keeps both keys for a while (``accept_key``). The count continues.
"""

from hashlib import sha256

from nacl.bindings import crypto_box_beforenm, crypto_scalarmult_base, crypto_secretbox, crypto_secretbox_open
from nacl.exceptions import CryptoError

from tulle.errors import BadMessage

KEY_SIZE = 32
OVERHEAD = 16
"""Bytes that encryption adds to a message."""

FROM_DIALLER = 0x80
"""A bit of the first nonce byte: set for messages of the dialling end."""

ON_CONNECTION = 0x40
"""A bit of the first nonce byte: set for messages on the connection, clear for datagrams."""


def public_key(private: bytes) -> bytes:
    """The public key of a private one; both are 32 bytes."""
    return crypto_scalarmult_base(private)


def session_key(remote_public: bytes, private: bytes, password: bytes) -> bytes:
    """The shared secret of two ends with the same password. Raises BadMessage for an insecure public key."""
    try:
        shared = crypto_box_beforenm(remote_public, private)
    except CryptoError:
        raise BadMessage("the peer sent a public key that offers no security") from None
    return sha256(shared + password).digest()


def nonce(first: int, number: int) -> bytes:
    """The 24-byte nonce with this first byte and this 64-bit number."""
    return bytes((first,)) + bytes(15) + number.to_bytes(8, "big")


class Sealer:
    """Encrypts the messages of one end of a connection, in order."""

    def __init__(self, key: bytes, from_dialler: bool) -> None:
        self._key = key
        self._first_nonce_byte = ON_CONNECTION | (FROM_DIALLER if from_dialler else 0)
        self._number = 0

    def use_key(self, key: bytes) -> None:
        self._key = key

    def seal(self, plain: bytes) -> bytes:
        """Encrypt the next message. It must be sent, because both ends count."""
        sealed = crypto_secretbox(plain, nonce(self._first_nonce_byte, self._number), self._key)
        self._number += 1
        return sealed


class Opener:
    """Decrypts the messages of one end of a connection, in order."""

    def __init__(self, key: bytes, from_dialler: bool) -> None:
        self._key = key
        self._first_nonce_byte = ON_CONNECTION | (FROM_DIALLER if from_dialler else 0)
        self._number = 0
        self._next_key = b""  # the new key, until a message uses it

    def accept_key(self, key: bytes) -> None:
        """Change to this key with the first message that uses it."""
        self._next_key = key

    def open(self, sealed: bytes) -> bytes:
        """Decrypt the next message. Raises BadMessage if it has another key or number."""
        if len(sealed) < OVERHEAD:
            raise BadMessage("an encrypted message is too short")
        try:
            plain = crypto_secretbox_open(sealed, nonce(self._first_nonce_byte, self._number), self._key)
        except CryptoError:
            if not self._next_key:
                raise BadMessage("an encrypted message cannot be opened") from None
            self._key, self._next_key = self._next_key, b""  # another failure closes the connection
            return self.open(sealed)
        self._number += 1
        return plain
