"""Remembers, across restarts of the daemon, at which start the API proxy last attached each container.

The proxy attaches a container only once per start. Otherwise any process in a detached container could run
the wait helper again, and so attach the container again.
"""

from collections.abc import Callable, Iterable

from tulle.events import Save
from tulle.host.state.store import Record

KIND = "docker-proxy"
"""The kind of the stored records. The key is a container ID, and the value Docker's time of that start."""


class ProxyMemory:
    """The records of ``KIND``. ``keep`` queues a change for the state file."""

    def __init__(self, records: Iterable[Record], keep: Callable[[Save], None]) -> None:
        self._keep = keep
        self.values = {key: value for kind, key, value in records if kind == KIND}

    def put(self, key: str, value: bytes | None) -> None:
        """Store a container's record. The value None deletes it."""
        if self.values.pop(key, None) != value:
            self._keep(Save(KIND, key, value))
        if value is not None:
            self.values[key] = value
