"""The join token that a new host receives: the peer ID and key of the inviting host, and a secret.

The code calls a join token an *invitation*. Its text is "tulle1", followed by those three fields and a
checksum in Base64. The sizes are bytes:

    peer ID 6 | host key 32 | secret 16 | "eph" (only for ephemeral hosts) | checksum 3

A key pair is derived from the secret (``Invitation.proof``). The members gossip only its public key, so they
can verify the join token, but cannot use it themselves.
"""

from base64 import b64decode, urlsafe_b64encode
from binascii import Error
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING

from tulle.errors import UserError
from tulle.mesh.peername import UNKNOWN_PEER, PeerName, name_bytes

if TYPE_CHECKING:
    from tulle.membership.host_key import HostKey

SECRET_SIZE = 16
MAX_HOURS, MAX_EPHEMERAL_HOURS = 30 * 24, 365 * 24
"""The longest life of a join token for permanent hosts, and for ephemeral hosts."""
MIN_LEASE, DEFAULT_LEASE, MAX_LEASE = 30, 3600, 30 * 86_400
"""Seconds for which an ephemeral host stays in the cluster without a renewal of its lease."""

_PREFIX = "tulle1"
_QUOTES = "\"'`“”‘’"
_NAME_SIZE = 6
_CHECK_SIZE = 3
_ID_SIZE = 6
_KEY_SIZE = 32
_EPHEMERAL = b"eph"
"""Follows the secret in a token for ephemeral hosts."""
NEEDS_NEW_HOST = (
    "a host cannot change between permanent and ephemeral; run `tulle cluster leave`, and then `tulle join`"
)
_SECRET_AT = _NAME_SIZE + _KEY_SIZE
_SUFFIX_AT = _SECRET_AT + SECRET_SIZE
_SIZE = _SUFFIX_AT + _CHECK_SIZE  # without the suffix


@dataclass(frozen=True, slots=True)
class Invitation:
    """A parsed join token.

    ``inviter`` and ``key`` are the peer ID and host key of the inviting host. With them, the new host
    verifies that it has reached the right cluster.
    """

    inviter: PeerName
    key: bytes
    secret: bytes = field(repr=False)
    is_ephemeral: bool = False

    @property
    def proof(self) -> HostKey:
        """The key pair that proves the join token."""
        # Imported here, because `launch` only checks the text, and should start quickly.
        from tulle.membership.host_key import HostKey

        return HostKey.from_seed(sha256(b"tulle invitation 1" + self.secret + self._suffix).digest())

    @property
    def _suffix(self) -> bytes:
        return _EPHEMERAL if self.is_ephemeral else b""

    def token(self) -> str:
        """The join token as text."""
        data = name_bytes(self.inviter) + self.key + self.secret + self._suffix
        return _PREFIX + urlsafe_b64encode(data + _checksum(data)).decode()


def bare_token(text: str) -> str:
    """A join token without the line ends, spaces, quotation marks and byte-order mark that copying adds.

    Raises UserError if nothing is left.
    """
    token = "".join(text.removeprefix("\ufeff").split()).strip(_QUOTES)
    if not token:
        raise UserError("the join token is empty; `tulle host invite` on a host of the cluster prints one")
    return token


def parse_invitation(text: str) -> Invitation:
    """Parse the text of a join token. Raises UserError."""
    try:
        # Python 3.15's ``urlsafe_b64decode`` would print a warning for a wrong token with "+" or "/".
        data = b64decode(bare_token(text).removeprefix(_PREFIX).replace("-", "+").replace("_", "/"))
    except Error, ValueError:
        data = b""
    name = PeerName(int.from_bytes(data[:_NAME_SIZE], "big"))
    content, checksum = data[:-_CHECK_SIZE], data[-_CHECK_SIZE:]
    suffix = content[_SUFFIX_AT:]
    is_complete = len(data) >= _SIZE and suffix in (b"", _EPHEMERAL)
    if not is_complete or _checksum(content) != checksum or name == UNKNOWN_PEER:
        raise UserError(
            "this is not a complete join token: run the whole line that `tulle host invite` printed, or"
            " that command again"
        )
    key, secret = data[_NAME_SIZE:_SECRET_AT], data[_SECRET_AT:_SUFFIX_AT]
    return Invitation(name, key, secret, is_ephemeral=bool(suffix))


def token_id(public: bytes) -> str:
    """The short ID by which users refer to the join token with this public key. It is not secret."""
    return public[:_ID_SIZE].hex()


def _checksum(data: bytes) -> bytes:
    return sha256(data).digest()[:_CHECK_SIZE]
