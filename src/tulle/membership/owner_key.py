"""Formats and parses the owner key: a secret that the operator keeps, and that outranks all hosts in
revocations. No host stores it.
"""

from base64 import b32decode, b32encode
from binascii import Error
from hashlib import sha256
from typing import TYPE_CHECKING

from tulle.errors import UserError

if TYPE_CHECKING:
    from tulle.membership.host_key import HostKey

_SEED, _CHECK = 32, 3  # bytes of the secret, and of the checksum that follows it
_GROUP = 4  # characters between two hyphens
LENGTH = (_SEED + _CHECK) * 8 // 5
"""The number of letters and digits."""


def owner_key_text(seed: bytes) -> str:
    """The text for these 32 random bytes: 14 groups of 4 letters and digits."""
    text = b32encode(seed + _checksum(seed)).decode().lower()
    return "-".join(text[start : start + _GROUP] for start in range(0, len(text), _GROUP))


def parse_owner_key(text: str) -> HostKey:
    """Parse an owner key, ignoring case, spaces and punctuation. Raises UserError."""
    from tulle.membership.host_key import HostKey  # imported here, because commands should start quickly

    letters = "".join(filter(str.isalnum, text)).upper()
    try:
        data = b32decode(letters)
    except Error, ValueError:
        data = b""
    seed = data[:_SEED]
    if len(data) != _SEED + _CHECK or _checksum(seed) != data[_SEED:]:
        raise UserError("this is not a complete owner key: type what `tulle cluster owner-key` printed")
    return HostKey.from_seed(seed)


def _checksum(seed: bytes) -> bytes:
    return sha256(b"tulle owner key" + seed).digest()[:_CHECK]
