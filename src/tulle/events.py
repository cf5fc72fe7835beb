"""Events that the pure state machines return instead of doing I/O: records to store, and log lines."""

import msgspec


class Save(msgspec.Struct, frozen=True):
    """Write this record to disk, or delete it if the value is None.

    All ``Save`` events in one batch of a node's events are committed in one transaction.
    """

    kind: str
    key: str
    value: bytes | None


class Log(msgspec.Struct, frozen=True):
    """A log line; ``level`` is "debug", "info", "warning" or "error"."""

    level: str
    text: str
