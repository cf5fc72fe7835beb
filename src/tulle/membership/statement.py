"""Signed statements of hosts about the members of the cluster.

A statement's ID is its kind, its signer's host key, and its *slot*, which says what it is about. For example,
an admission's slot is the admitted key.

Only the signer can create or replace a statement. Of two statements with the same ID, the later version is
valid. So statements merge in any order, and replayed old statements have no effect. Unknown kinds of
statements are stored and forwarded too.
"""

from collections import Counter
from collections.abc import Iterable, Set
from typing import NamedTuple

import msgspec

from tulle.errors import BadMessage
from tulle.membership.host_key import PUBLIC_SIZE, HostKey, verify
from tulle.mesh.gossip.packed_message import pack, unpack

HOST, ADMISSION, REVOCATION, PASSWORD, INVITATION, REMOVAL = 1, 2, 3, 4, 5, 6
MEMORY, TOKEN_END = 7, 8
EPHEMERAL_INVITATION, LEASE, OVERDUE, ADOPTION = 9, 10, 11, 12
"""Kinds of statements; see ``statement_contents``."""

MAX_VERSION = (1 << 62) - 1
MAX_KIND = 255
MAX_SLOT = 64
MAX_BODY = {REVOCATION: 1 << 17, PASSWORD: 1 << 19, MEMORY: 1 << 22}
"""Maximum bytes in the body of a statement that lists members. For others, it is ``DEFAULT_MAX_BODY``."""

DEFAULT_MAX_BODY = 16 * 1024
MAX_BYTES, MAX_BYTES_EACH = 64 * 1024 * 1024, 8 * 1024 * 1024
"""Maximum bytes of the statements of all hosts, and of each host. A host's removals have a separate quota of
``MAX_BYTES_EACH``, because they are never deleted, and must not keep the host from admitting new hosts.
"""

_FORMAT = 1
_CONTEXT = b"tulle statement 1"
_MESSAGE_SIZE = 256 * 1024
_OVERHEAD = 200
"""Approximate bytes of a statement besides its body."""


class StatementId(NamedTuple):
    """A later statement with the same ID replaces the earlier one. ``slot``: what it is about."""

    kind: int
    signer: bytes
    slot: bytes


class Statement(msgspec.Struct, frozen=True, array_like=True):
    """One signed claim of the host ``signer``. ``body``: see ``statement_contents``."""

    kind: int
    signer: bytes
    slot: bytes
    version: int
    body: bytes
    signature: bytes = b""

    @property
    def id(self) -> StatementId:
        return StatementId(self.kind, self.signer, self.slot)

    @property
    def order(self) -> tuple[int, bytes]:
        """Of two statements with the same ``id``, the statement with the greater order is valid."""
        return self.version, self.body

    @property
    def size(self) -> int:
        """Its approximate size in bytes."""
        return len(self.body) + _OVERHEAD

    def is_genuine(self) -> bool:
        """Whether the signature is valid."""
        return verify(self.signer, _CONTEXT, _signed_part(self), self.signature)


def sign(key: HostKey, kind: int, slot: bytes, version: int, body: bytes) -> Statement:
    """Create a statement of the host with this key."""
    unsigned = Statement(kind, key.public, slot, version, body)
    return msgspec.structs.replace(unsigned, signature=key.sign(_CONTEXT, _signed_part(unsigned)))


def encode(statements: Iterable[Statement]) -> list[bytes]:
    """Encode statements to messages: a format byte, then a MessagePack array of arrays.

    A message has up to about ``_MESSAGE_SIZE`` bytes. A larger statement gets a message of its own.
    """
    pieces: list[list[Statement]] = []
    room = 0
    for statement in statements:
        size = statement.size
        if size > room or not pieces:
            pieces.append([])
            room = _MESSAGE_SIZE
        pieces[-1].append(statement)
        room -= size
    return [pack(_FORMAT, piece) for piece in pieces]


def decode(payload: bytes) -> list[Statement]:
    """Decode a message; empty if it has a later format. Raises BadMessage.

    Signatures are not checked here, because most received statements are known already.
    """
    statements: list[Statement] = unpack(payload, _FORMAT, list[Statement], "members") or []
    for statement in statements:
        _check(statement)
    return statements


class Statements:
    """Keeps the latest statement of each ``StatementId``, and counts each signer's bytes."""

    def __init__(self) -> None:
        self.all: dict[StatementId, Statement] = {}
        self._by_kind: dict[int, dict[StatementId, Statement]] = {}
        self.bytes_of: dict[bytes, int] = {}
        """The bytes of the statements of each signer."""
        self._removal_bytes_of: Counter[bytes] = Counter()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self.all)

    def of(self, kind: int) -> list[Statement]:
        return list(self._by_kind.get(kind, {}).values())

    def is_newer(self, statement: Statement) -> bool:
        """Whether this statement is later than the stored statement with its ID, or no such one is stored."""
        old = self.all.get(statement.id)
        return old is None or statement.order > old.order

    def quota_used(self, statement: Statement) -> int:
        """The bytes that the signer has used of the quota that applies to this statement.

        Each signer has one quota for its removals, and one for all its other statements.
        """
        removals = self._removal_bytes_of[statement.signer]
        return removals if statement.kind == REMOVAL else self.bytes_of.get(statement.signer, 0) - removals

    def without(self, statement_ids: Set[StatementId]) -> Statements:
        """A copy without the statements that have these IDs."""
        copy = Statements()
        for statement_id, statement in self.all.items():
            if statement_id not in statement_ids:
                copy.put(statement)
        return copy

    def put(self, statement: Statement) -> None:
        """Store a statement, in place of any statement with the same ID."""
        statement_id = statement.id
        self.drop(statement_id)
        self.all[statement_id] = self._by_kind.setdefault(statement_id.kind, {})[statement_id] = statement
        self._count(statement, statement.size)

    def drop(self, statement_id: StatementId) -> None:
        old = self.all.pop(statement_id, None)
        if old is not None:
            del self._by_kind[statement_id.kind][statement_id]
            self._count(old, -old.size)

    def _count(self, statement: Statement, size: int) -> None:
        """Add ``size`` to the byte counts. It is negative for a dropped statement."""
        self.bytes += size
        self.bytes_of[statement.signer] = self.bytes_of.get(statement.signer, 0) + size
        if statement.kind == REMOVAL:
            self._removal_bytes_of[statement.signer] += size
        if not self.bytes_of[statement.signer]:
            del self.bytes_of[statement.signer], self._removal_bytes_of[statement.signer]


def _signed_part(statement: Statement) -> bytes:
    parts = (statement.kind, statement.signer, statement.slot, statement.version, statement.body)
    return msgspec.msgpack.encode(parts)


def _check(statement: Statement) -> None:
    possible = (
        0 < statement.kind <= MAX_KIND
        and len(statement.signer) == PUBLIC_SIZE
        and len(statement.slot) <= MAX_SLOT
        and 0 <= statement.version <= MAX_VERSION
        and len(statement.body) <= MAX_BODY.get(statement.kind, DEFAULT_MAX_BODY)
    )
    if not possible:
        raise BadMessage("a message about members has an invalid statement")
