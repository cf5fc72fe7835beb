"""A simulated disk: a commit survives a crash completely or not at all."""

from collections.abc import Sequence
from random import Random

from tulle.errors import StorageError
from tulle.events import Save

Records = dict[tuple[str, str], bytes]  # by kind and key


class Disk:
    """One host's state file in memory, with faults: a full or slow disk, a lost write, a restored backup."""

    def __init__(self) -> None:
        self.records: Records = {}
        self.full = False
        """Whether every commit fails."""
        self.is_behind = False
        """Whether the daemon's last write is still under way, or has failed."""
        self.may_have_stale_records = False
        """Whether records may be outdated: a daemon has stopped while the disk was behind, or a backup was
        restored. A daemon cannot prevent that, so at its start it compares its records with the containers.
        """
        self.delay = 0.0
        """Seconds for each commit."""
        self._snapshot: Records | None = None
        self._host_key = b""

    def lose_pending_write(self) -> None:
        """The daemon has ended. Note whether a write was still outstanding."""
        self.may_have_stale_records |= self.is_behind

    def commit(self, changes: Sequence[Save]) -> None:
        """Write these records, or raise StorageError and write nothing."""
        if self.full:
            raise StorageError("the disk is full")
        self.is_behind = False
        for change in changes:
            if change.value is None:
                self.records.pop((change.kind, change.key), None)
            else:
                self.records[change.kind, change.key] = change.value

    def load(self) -> list[tuple[str, str, bytes]]:
        return [(kind, key, value) for (kind, key), value in self.records.items()]

    def host_key(self, rng: Random) -> bytes:
        """The seed of the host's key, generated if there is none. It is kept apart from the records."""
        self._host_key = self._host_key or rng.randbytes(32)
        return self._host_key

    def snapshot(self) -> None:
        """Make the backup that ``roll_back`` restores."""
        self._snapshot = dict(self.records)

    def roll_back(self) -> None:
        """Restore the backup; without one the disk is empty."""
        self.may_have_stale_records = True
        self.records = dict(self._snapshot or {})

    def wipe(self) -> None:
        self.records = {}
        self._host_key = b""
