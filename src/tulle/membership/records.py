"""Converts the membership state (signed statements, password keys and join times) to and from records in the
state file.

A record is (kind, key, value), and ``Save`` writes one. The record key of a statement is its ID.
``invitation`` is a join token's public key.
"""

import re
from collections.abc import Iterable, Iterator

import msgspec

from tulle.events import Save
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.membership.sealing import KEY_SIZE
from tulle.membership.statement import PASSWORD, REVOCATION, Statement, StatementId
from tulle.membership.statement_contents import IDENT_SIZE, MARK_SIZE

STATEMENT, PASSWORD_KEY = "host-keys", "password-key"  # record kinds, like the next two
RECEIVED = "invitation"
JOINED = "joined"
"""This record kind has two uses: join times, whose keys are host keys or their prefixes in hexadecimal, and
single values, whose keys are words such as "token".
"""
_MAX_WORD_LENGTH = 9
"""Tells the words from the hexadecimal keys, which are all longer. The words are not listed, because a later
version may have stored a new word.
"""
_REVOCATION_KEY = re.compile(rf"{REVOCATION}/([0-9a-f]{{64}})/([0-9a-f]{{64}})")


FOLLOWING = Save(JOINED, "following", b"")
"""The record that other hosts encrypted the cluster while this host was offline, so it may not know the
password yet.
"""


def statement_record(statement_id: StatementId, statement: Statement | None) -> Save:
    """The record of a statement; None deletes it."""
    key = f"{statement_id.kind}/{statement_id.signer.hex()}/{statement_id.slot.hex()}"
    return Save(STATEMENT, key, None if statement is None else msgspec.msgpack.encode(statement))


def password_key_record(ident: bytes, key: bytes) -> Save:
    """The record of a key that decrypts a password, received from another host."""
    return Save(PASSWORD_KEY, ident.hex(), key)


def received_record(invitation: bytes, wall: float | None) -> Save:
    """The record of the time at which a join token was received, by the wall clock; None deletes it."""
    return Save(RECEIVED, invitation.hex(), None if wall is None else str(int(wall)).encode())


def joined_record(key: str, value: bytes) -> Save:
    """The record of a host's join time, or of a single value."""
    return Save(JOINED, key, value)


def used_token_record(invitation: bytes) -> Save:
    """The record that this host was admitted with the join token that has this public key."""
    return Save(JOINED, "token", invitation)


def restored_joined(saved: Iterable[tuple[str, bytes]]) -> Iterator[tuple[bytes, int]]:
    """When each host joined, from the stored values by key."""
    for key, value in saved:
        if value.isdigit() and len(key) in (2 * PUBLIC_SIZE, 2 * MARK_SIZE):
            yield bytes.fromhex(key), int(value)


def is_valid_joined(record: tuple[str, str, bytes]) -> bool:
    """Checks a join time. Single values pass, because their readers check them. Raises ValueError."""
    _, key, value = record
    is_single_value = len(key) <= _MAX_WORD_LENGTH
    return is_single_value or any(restored_joined([(key, value)]))


def restored_statements(records: Iterable[tuple[str, str, bytes]]) -> Iterator[Statement]:
    """The stored statements that are valid."""
    for kind, _, value in records:
        if kind == STATEMENT:
            try:
                yield msgspec.msgpack.decode(value, type=Statement)
            except msgspec.MsgspecError:
                continue


def restored_password_keys(records: Iterable[tuple[str, str, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """The stored keys of passwords."""
    for kind, ident, key in records:
        if kind == PASSWORD_KEY and len(key) == KEY_SIZE and len(ident) == 2 * IDENT_SIZE:
            yield bytes.fromhex(ident), key


def was_encrypted(records: Iterable[tuple[str, str, bytes]]) -> bool:
    """Whether this host was in an encrypted cluster in an earlier run, and needs no password at launch."""
    saved = list(records)
    followed = any((kind, key) == (FOLLOWING.kind, FOLLOWING.key) for kind, key, _ in saved)
    # Decided by the record keys alone, so that a damaged value cannot turn encryption off.
    return followed or any(kind == STATEMENT and key.startswith(f"{PASSWORD}/") for kind, key, _ in saved)


def stored_revocations(records: Iterable[tuple[str, str, bytes]]) -> Iterator[StatementId]:
    """Which host revoked which, read from the record keys, so that records with damaged values are
    included."""
    for kind, key, _ in records:
        if kind == STATEMENT and (match := _REVOCATION_KEY.fullmatch(key)):
            yield StatementId(REVOCATION, bytes.fromhex(match[1]), bytes.fromhex(match[2]))


def restored_received(records: Iterable[tuple[str, str, bytes]]) -> Iterator[tuple[bytes, float]]:
    """The stored times at which join tokens were received."""
    for kind, invitation, wall in records:
        if kind == RECEIVED and wall.isdigit() and len(invitation) == 2 * PUBLIC_SIZE:
            yield bytes.fromhex(invitation), float(wall)
