"""What the API proxy stores in the state file, so that a restart of the daemon loosens none of its guards."""

from collections.abc import Callable, Iterable

from tulle.events import Save
from tulle.host.state.store import Record

KIND = "docker-proxy"
"""The keys are container IDs, with the time of the last start at which the proxy attached the container."""


class ProxyMemory:
    """The records of ``KIND``. ``keep`` queues a change for the state file."""

    def __init__(self, records: Iterable[Record], keep: Callable[[Save], None]) -> None:
        self._keep = keep
        self.values = {key: value for kind, key, value in records if kind == KIND}

    def put(self, key: str, value: bytes | None) -> None:
        """None deletes the record."""
        if self.values.pop(key, None) != value:
            self._keep(Save(KIND, key, value))
        if value is not None:
            self.values[key] = value
