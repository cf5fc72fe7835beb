"""The body of each kind of signed statement that hosts gossip about membership, such as an admission or a
revocation.

Besides its body, a statement has a *signer*, and a *slot* that says what it is about. The docstring of each
body says what its slot is.

A *mark* is the first 12 bytes of a host key, and it is infeasible to create another key with the same mark. A
list of hosts is stored as their concatenated marks. A field ``name`` is a peer ID.

Some statements, such as admissions, are valid after a revocation only if they show that their signer knew of
it. Their field ``knew`` has the concatenated ids (``action_id``) of the valid revocations that the signer
knew. If it is empty, as in old statements, ``after`` is read instead: the marks of the revoked hosts.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b

import msgspec

from tulle.control_characters import is_printable
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.membership.invitation import MAX_EPHEMERAL_HOURS, MAX_HOURS, MAX_LEASE, MIN_LEASE
from tulle.membership.statement import EPHEMERAL_INVITATION, REMOVAL, Statement, StatementId
from tulle.mesh.gossip.numbers import is_peer, is_time

MARK_SIZE = 12
IDENT_SIZE = 16  # bytes of a password's random ID
MAX_VALUES = 8  # entries of ``Host.values``
MAX_VALUE = 128  # bytes of each
MAX_TEXT = 255
MAX_REMOVALS = 1 << 32
CACHE_SIZE = 16_384
"""The number of decoded statements in the cache. All statements are read again whenever a new one arrives."""
MAX_INVITATION = MAX_HOURS * 3600
"""The longest life of a join token for permanent hosts, in seconds."""

Marks = frozenset[bytes]


class Host(msgspec.Struct, frozen=True, array_like=True):
    """The description of the signer; the slot is empty.

    ``received``: a digest of the revocations and the password that the signer has received. ``gone``: it has
    left the cluster. ``values``: see ``MembersChannel.publish``.
    """

    name: int
    nickname: str
    received: bytes = b""
    gone: bool = False
    values: Mapping[str, bytes] = {}


class Admission(msgspec.Struct, frozen=True, array_like=True):
    """The signer admits the host whose key is the slot, which has proved the password or a join token."""

    name: int
    after: bytes = b""  # the old form of ``knew``
    invitation: bytes = b""  # the public key of the join token, if one was used
    knew: bytes = b""
    at: int = 0  # Unix time in seconds
    removals: int = 0  # how often the host was removed; the admission undoes these removals
    inviter: bytes = b""  # the key of the host that created the join token
    password_share: bytes = b""
    """The key of the current ``Password``, encrypted for the admitted host. It is included because that host
    may lose its link before it can ask for the key.
    """


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """A join token with this public key. One host that proves it may be admitted, or any number if it is
    ``reusable``.

    Each host accepts it for ``seconds`` after it has received this statement, and at most until the Unix time
    ``end``.

    With a ``lease`` in seconds, the token is for ephemeral hosts, and the statement's kind is
    ``EPHEMERAL_INVITATION``. The slot is one of the signer's numbered slots for tokens.
    """

    public: bytes
    seconds: int
    after: bytes = b""
    knew: bytes = b""
    end: int = 0
    reusable: bool = False
    lease: int = 0


class TokenEnd(msgspec.Struct, frozen=True, array_like=True):
    """Invalidates the join token with the key ``public``, in one of three ways:

    - With ``used_by``, the host with that key has used it. The admission alone could not record the use,
      because an admission can be replaced, and is forgotten with its host.
    - With neither ``used_by`` nor ``revokes``, it was cancelled.
    - With ``revokes``, its ephemeral hosts are expelled too. ``public`` may then also be the host key of a
      single ephemeral host.

    With ``revokes``, the slot is ``public``. Otherwise it is the signer of the token's ``Offer``, followed by
    the offer's slot, so this statement lasts as long as the offer.
    """

    public: bytes
    used_by: bytes = b""
    revokes: bool = False


class Lease(msgspec.Struct, frozen=True, array_like=True):
    """The host with this peer ID and key is an ephemeral member, with a lease of ``seconds``.

    ``token``: the public key of its join token, which the host ``inviter`` created. ``description``: the
    ``Host`` statement that the ephemeral host has signed. ``ended``: the host is being removed. The slot is a
    number; an empty body frees it.
    """

    name: int
    key: bytes
    seconds: int
    token: bytes
    inviter: bytes
    description: Statement | None = None
    ended: bool = False


class OverdueHost(msgspec.Struct, frozen=True, array_like=True):
    """An ephemeral host in an ``Overdue`` report.

    ``ended``: the signer will not renew its lease. ``blocks``: a digest of its IPAM ranges; empty if it has
    none.
    """

    ended: bool
    blocks: bytes


class Overdue(msgspec.Struct, frozen=True, array_like=True):
    """The ephemeral hosts whose last renewal by the signer has run out, by peer ID; the slot is empty.

    ``members``: a digest of the permanent hosts that the signer knows.
    """

    members: bytes = b""
    hosts: Mapping[int, OverdueHost] = {}


class Adoption(msgspec.Struct, frozen=True, array_like=True):
    """The signer has copied the leases of the former member whose key is the slot. The originals are void
    now.

    ``versions``: the sum of the originals' versions. A lease that arrives late changes the sum, and so causes
    another adoption.
    """

    versions: int


class Revocation(msgspec.Struct, frozen=True, array_like=True):
    """The host whose key is the slot is revoked. ``stay``: marks of the remaining members."""

    name: int
    nickname: str
    stay: bytes = b""
    knew: bytes = b""


class Removal(msgspec.Struct, frozen=True, array_like=True):
    """The host whose key is the slot has left or was removed, until a member admits it again.

    ``number``: how often the host was removed, including this time. ``version``: the version of the host's
    description at that time.

    A removal that 0.3.3 signed has no number. It is valid until the host publishes a description with a
    version above ``version``.
    """

    version: int
    number: int = 0


class Password(msgspec.Struct, frozen=True, array_like=True):
    """A new password. The slot is empty, and the statement's version is the password's generation.

    The password is encrypted with a random key, and that key is encrypted once for each member.
    """

    ident: bytes  # the password's random ID
    after: bytes  # the marks of the revoked hosts, which get no share
    public: bytes  # the one-time public key that members need to decrypt their share
    sealed: bytes  # the encrypted password
    shares: bytes  # for each member: its mark, and the random key, encrypted for that member
    knew: bytes = b""


def known_revocations(content: Admission | Offer | Password) -> Marks:
    """The revocations that the author knew: their ids; in old statements, the marks of the revoked hosts."""
    return frozenset(split(content.knew or content.after))


def write(content: msgspec.Struct) -> bytes:
    """Encode the body of a statement."""
    return msgspec.msgpack.encode(content)


def read[T: msgspec.Struct](statement: Statement, kind: type[T]) -> T | None:
    """Decode the body of a statement; None if it is invalid, or unknown to this version.

    An admission applies even with an invalid body. Suppose that A has admitted B, and B revokes A. A could
    otherwise replace the admission's body with garbage, and other hosts would no longer know B as a member.
    """
    content = _decoded(statement, kind)
    if content is None and kind is Admission and len(statement.slot) == PUBLIC_SIZE:
        content = Admission(name=int.from_bytes(statement.slot[:6]) or 1)  # any peer ID, so that it is listed
    return content if isinstance(content, kind) else None


@lru_cache(maxsize=CACHE_SIZE)
def _decoded(statement: Statement, kind: type[msgspec.Struct]) -> msgspec.Struct | None:
    try:
        content = msgspec.msgpack.decode(statement.body, type=kind)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None
    return _without_impossible_time(content) if _is_valid(content, statement) else None


def _without_impossible_time(found: msgspec.Struct) -> msgspec.Struct:
    """Reset an out-of-range Unix time to the field's default. The statement itself stays valid."""
    if isinstance(found, Admission) and not is_time(found.at):
        return msgspec.structs.replace(found, at=0)
    if isinstance(found, Offer) and not is_time(found.end):
        return msgspec.structs.replace(found, end=0)
    return found


def mark(key: bytes) -> bytes:
    """The mark of a host key."""
    return key[:MARK_SIZE]


def marks(keys: Iterable[bytes]) -> bytes:
    """The marks of these host keys, as one string."""
    return b"".join(sorted(map(mark, keys)))


def action_id(statement_id: StatementId) -> bytes:
    """The short id of a revocation or removal. It has the size of a mark."""
    purpose = b"removal" if statement_id.kind == REMOVAL else b""
    return blake2b(purpose + statement_id.signer + statement_id.slot, digest_size=MARK_SIZE).digest()


def split(listed: bytes, size: int = MARK_SIZE) -> list[bytes]:
    """Split a string into parts of this size."""
    return [listed[at : at + size] for at in range(0, len(listed), size)]


def _is_valid(found: msgspec.Struct, statement: Statement) -> bool:
    """Whether the fields of a decoded body, and the statement's slot, have valid sizes and values."""
    match found:
        case Host(name=name, nickname=nickname, values=values):
            few = len(values) <= MAX_VALUES
            small = all(len(key) <= MAX_TEXT and len(value) <= MAX_VALUE for key, value in values.items())
            return is_peer(name) and _is_text(nickname) and few and small and not statement.slot
        case Admission(name=name, after=after, invitation=invitation, knew=knew, removals=removals):
            fits = len(after + knew) % MARK_SIZE == 0 and len(invitation) in (0, PUBLIC_SIZE)
            fits = fits and 0 <= removals <= MAX_REMOVALS
            return is_peer(name) and fits and len(statement.slot) == PUBLIC_SIZE
        case Offer(public=public, after=after, knew=knew):
            fits = len(after + knew) % MARK_SIZE == 0 and len(public) == PUBLIC_SIZE
            return fits and _has_valid_times(found, statement.kind)
        case Lease(name, key, seconds, token, inviter):
            fits = len(key) == len(token) == len(inviter) == PUBLIC_SIZE
            return is_peer(name) and fits and MIN_LEASE <= seconds <= MAX_LEASE
        case Revocation(name, nickname, stay, knew):
            fits = len(stay + knew) % MARK_SIZE == 0 and len(statement.slot) == PUBLIC_SIZE
            return is_peer(name) and _is_text(nickname) and fits
        case Removal(number=number):
            return len(statement.slot) == PUBLIC_SIZE and 0 <= number <= MAX_REMOVALS
        case Password(ident, after):
            return len(ident) == IDENT_SIZE and len(after) % MARK_SIZE == 0 and not statement.slot
    return True


def _has_valid_times(offer: Offer, kind: int) -> bool:
    if kind == EPHEMERAL_INVITATION:
        return 0 < offer.seconds <= MAX_EPHEMERAL_HOURS * 3600 and MIN_LEASE <= offer.lease <= MAX_LEASE
    return 0 < offer.seconds <= MAX_INVITATION and not offer.lease


def _is_text(text: str) -> bool:
    return len(text) <= MAX_TEXT and is_printable(text)
