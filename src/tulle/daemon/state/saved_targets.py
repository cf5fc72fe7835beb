"""Saves the peers that the user specified, for ``launch --resume``."""

from collections.abc import Iterable, Sequence

import msgspec

from tulle.host.store import Record
from tulle.node.records import saved_values

_KIND, _KEY = "daemon", "targets"


def targets_record(targets: Sequence[str]) -> Record:
    return Record(_KIND, _KEY, msgspec.json.encode(list(targets)))


def has_run(records: Iterable[tuple[str, str, bytes]]) -> bool:
    """Whether a daemon has started here before. One that refused to start has saved no targets."""
    return any(saved_values(records, _KIND, _KEY))


def restored_targets(records: Iterable[tuple[str, str, bytes]]) -> list[str]:
    """The targets of the last run; empty if there is no valid record."""
    try:
        return msgspec.json.decode(next(saved_values(records, _KIND, _KEY), b""), type=list[str])
    except msgspec.MsgspecError:
        return []
