"""The feature's records in the state file, with which a daemon starts while the API server is unreachable."""

from collections.abc import Iterable

import msgspec

from tulle.events import Save
from tulle.host.state.store import Record
from tulle.node.records import saved_values

_KIND = "kubernetes"
PEERS = "peers"
"""The addresses of the other nodes."""
PASSWORD = "password"
"""The password in the Secret; "" for an unencrypted cluster."""
KNOWN_PASSWORDS = "known-passwords"
"""Digests of the passwords that were in force on this host, oldest first."""
LAST_ADDRESS = "last-address"
"""The address of the newest pod, as a number."""
FAMILIES = "families"
"""The address families that the installation began with; without this record, both."""
DISCARD = "discard"
"""Why the next start must discard all state."""
REGISTRATION = "registration"
"""The Node to which the state belongs: a ``registry.Registration``."""


def record(key: str, value: object) -> Save:
    return Save(_KIND, key, msgspec.json.encode(value))


def read[T](records: Iterable[Record], key: str, kind: type[T]) -> T | None:
    """None if there is no valid record."""
    try:
        return msgspec.json.decode(next(saved_values(records, _KIND, key), b""), type=kind)
    except msgspec.MsgspecError:
        return None
