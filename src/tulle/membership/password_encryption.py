"""Encrypts and decrypts the new cluster passwords that hosts gossip, so that only members can read them.

Each password is encrypted with a random key of its own, and published in a statement. A *share* is that key,
encrypted for one member. The statement has a share for each member, labelled with the member's *mark*, the
start of its host key. A host that joins later gets a share from another member.

The statement's field ``knew`` lists the revocations that its author knew of. A member hands out a share only
if it knows all these revocations too, so never to a host that the author had revoked. But a revoked host
could sign a copy of the statement with a shorter list, and get a share from a member that has missed the
revocation. To prevent that, the password's key ends with a *tag*, a hash of the list. A copy with another
list is unreadable.
"""

from collections.abc import Collection, Iterable
from hashlib import blake2b
from random import Random

from nacl.bindings import crypto_secretbox, crypto_secretbox_NONCEBYTES, crypto_secretbox_open
from nacl.exceptions import CryptoError

from tulle.membership import sealing
from tulle.membership.host_key import HostKey
from tulle.membership.members import MemberSets
from tulle.membership.statement import PASSWORD, Statement, sign
from tulle.membership.statement_contents import IDENT_SIZE, MARK_SIZE, Password, mark, marks, split, write

_NONCE = bytes(crypto_secretbox_NONCEBYTES)
"""Constant, because each key encrypts only one password."""

_SHARE = sealing.KEY_SIZE + sealing.OVERHEAD

# The key of a password:  random (24 bytes) | "knew" | tag (4)
_RANDOM_SIZE, _TAG_SIZE = 24, 4
_HAS_TAG = b"knew"
"""The marker between the random part of a key and its tag. Keys from old versions have neither."""


class Passwords:
    """Holds the keys of the passwords that this host can read, each under its password's random ID
    (``ident``).

    ``keys``: the saved (ident, key) pairs that other hosts have sent to this host.
    """

    def __init__(self, own: HostKey, rng: Random, keys: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._own = own
        self._rng = rng
        self._keys = dict(keys)

    def make(
        self, password: bytes, generation: int, members: Collection[bytes], sets: MemberSets
    ) -> Statement:
        """Encrypt a new password for these members, in a signed statement."""
        ident = self._rng.randbytes(IDENT_SIZE)
        key = self._keys[ident] = _tagged(self._rng.randbytes(sealing.KEY_SIZE), sets.knew)
        private = self._rng.randbytes(32)  # the one-time key that encrypts the shares
        shares = [(mark(member), sealing.seal(private, member, key)) for member in sorted(members)]
        content = Password(
            ident=ident,
            after=marks(sets.revoked),  # the hosts that were revoked before this password
            public=sealing.ephemeral_public(private),
            sealed=crypto_secretbox(password, _NONCE, key),
            shares=b"".join(member + share for member, share in shares if share is not None),
            knew=sets.knew,
        )
        return sign(self._own, PASSWORD, slot=b"", version=generation, body=write(content))

    def read(self, content: Password) -> bytes | None:
        """Decrypt a password; None if this host has no key for it."""
        key = self._keys.get(content.ident) or self._unseal(content)
        if key is None:
            return None
        has_tag = key[_RANDOM_SIZE:].startswith(_HAS_TAG)
        if has_tag and key != _tagged(key, content.knew):  # a copy with another list of revocations
            return None
        try:
            password: bytes = crypto_secretbox_open(content.sealed, _NONCE, key)
        except CryptoError, ValueError:
            return None
        self._keys[content.ident] = key
        return password

    def share(self, ident: bytes, member: bytes) -> bytes | None:
        """Encrypt the key of this password for another member; None if this host does not have it."""
        key, private = self._keys.get(ident), self._rng.randbytes(32)
        share = None if key is None else sealing.seal(private, member, key)
        return None if share is None else sealing.ephemeral_public(private) + share

    def store_key(self, content: Password, share: bytes) -> bytes | None:
        """Decrypt and store the key in a ``share``, which another member has made with ``Passwords.share``.

        Returns the key; None if it does not decrypt this password.
        """
        key = sealing.unseal(self._own, share[: sealing.KEY_SIZE], share[sealing.KEY_SIZE :])
        if key is None or len(key) != sealing.KEY_SIZE:
            return None
        self._keys.setdefault(content.ident, key)
        if self.read(content) is not None:
            return key
        del self._keys[content.ident]
        return None

    def _unseal(self, content: Password) -> bytes | None:
        """The password's key from this host's share in the statement; None if there is none."""
        me = mark(self._own.public)
        for share in split(content.shares, MARK_SIZE + _SHARE):
            if share.startswith(me):
                return sealing.unseal(self._own, content.public, share[MARK_SIZE:])
        return None


def _tagged(key: bytes, knew: bytes) -> bytes:
    """The key with its end replaced by the tag for ``knew``.

    The tag can be short. The hash is keyed with the secret, so an attacker cannot test guesses offline, and
    must publish a statement for each guess.
    """
    secret = key[:_RANDOM_SIZE]
    return secret + _HAS_TAG + blake2b(knew, key=secret, digest_size=_TAG_SIZE).digest()
