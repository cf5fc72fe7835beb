"""Converts the membership state (signed statements, password keys and join times) to and from records in the
state file.

A record is (kind, key, value), and the event ``Save`` writes one. There are four kinds:

- ``STATEMENT``: a signed statement. The record's key is the statement's ID.
- ``PASSWORD_KEY``: the key that decrypts a gossiped password.
- ``RECEIVED``: when a join token arrived. The record's key is the token's public key.
- ``JOINED``: when a host joined, and some single values.

A parameter ``invitation`` is a join token's public key. The functions ``restored_*`` read what an earlier run
has saved.
"""

import re
from collections.abc import Iterable, Iterator

import msgspec

from tulle.events import Save
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.membership.sealing import KEY_SIZE
from tulle.membership.statement import PASSWORD, REVOCATION, Statement, StatementId
from tulle.membership.statement_contents import IDENT_SIZE, MARK_SIZE

STATEMENT, PASSWORD_KEY = "host-keys", "password-key"
RECEIVED = "invitation"
JOINED = "joined"
"""This record kind has two uses. For a time, the record's key is hexadecimal: a host key, or the shorter id
of a revocation or removal. For a single value, the key is a word such as "token".
"""
_MAX_WORD_LENGTH = 9
"""Distinguishes the words from the hexadecimal keys, which are all longer. A list of the words would not do,
because a later version may have stored a new word.
"""
_REVOCATION_KEY = re.compile(rf"{REVOCATION}/([0-9a-f]{{64}})/([0-9a-f]{{64}})")
"""The key of a revocation's record: the statement's kind, the revoker's host key, and the revoked key."""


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
    """The join times in Unix milliseconds, from the (key, value) pairs of the ``JOINED`` records."""
    for key, value in saved:
        if value.isdigit() and len(key) in (2 * PUBLIC_SIZE, 2 * MARK_SIZE):
            yield bytes.fromhex(key), int(value)


def is_valid_joined(record: tuple[str, str, bytes]) -> bool:
    """Whether a ``JOINED`` record is valid. Raises ValueError if its key is not hexadecimal.

    Single values always pass, because their readers check them.
    """
    _, key, value = record
    is_single_value = len(key) <= _MAX_WORD_LENGTH
    return is_single_value or any(restored_joined([(key, value)]))  # that yields nothing for an invalid time


def restored_statements(records: Iterable[tuple[str, str, bytes]]) -> Iterator[Statement]:
    """The stored statements that can be decoded. Their signatures are not checked here."""
    for kind, _, value in records:
        if kind == STATEMENT:
            try:
                yield msgspec.msgpack.decode(value, type=Statement)
            except msgspec.MsgspecError:
                continue


def restored_password_keys(records: Iterable[tuple[str, str, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """The stored keys of passwords, as (the password's ID, its key)."""
    for kind, hex_id, password_key in records:
        if kind == PASSWORD_KEY and len(password_key) == KEY_SIZE and len(hex_id) == 2 * IDENT_SIZE:
            yield bytes.fromhex(hex_id), password_key


def was_encrypted(records: Iterable[tuple[str, str, bytes]]) -> bool:
    """Whether this host was in an encrypted cluster in an earlier run, and needs no password at launch."""
    saved = list(records)
    # Decided by the record keys alone, so that a damaged value cannot turn encryption off.
    if any((kind, key) == (FOLLOWING.kind, FOLLOWING.key) for kind, key, _ in saved):
        return True
    # Otherwise, there must be a statement with a gossiped password.
    return any(kind == STATEMENT and key.startswith(f"{PASSWORD}/") for kind, key, _ in saved)


def stored_revocations(records: Iterable[tuple[str, str, bytes]]) -> Iterator[StatementId]:
    """The IDs of the stored revocations, which say which host revoked which.

    They are read from the record keys, so that records with damaged values are included.
    """
    for kind, key, _ in records:
        if kind == STATEMENT and (match := _REVOCATION_KEY.fullmatch(key)):
            yield StatementId(REVOCATION, bytes.fromhex(match[1]), bytes.fromhex(match[2]))


def restored_received(records: Iterable[tuple[str, str, bytes]]) -> Iterator[tuple[bytes, float]]:
    """The stored times at which join tokens were received."""
    for kind, invitation, wall in records:
        if kind == RECEIVED and wall.isdigit() and len(invitation) == 2 * PUBLIC_SIZE:
            yield bytes.fromhex(invitation), float(wall)
