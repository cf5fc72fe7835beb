"""Stores a copy of other hosts' DNS names in the state file. After a restart, the daemon needs it for the
hosts whose daemons are down and so cannot gossip their names.
"""

import math
from collections.abc import Iterable, Mapping
from typing import Annotated, Self

import msgspec

from tulle.events import Save
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry, Key

KIND = "host-names"
Address = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]

_PAUSE, _PAUSE_PER_NAME = 1.0, 0.005
"""The pause between two updates, in seconds: a fixed part, and a part for each name. An update reads all
names, so large clusters save less often.
"""


class SavedHost(msgspec.Struct, omit_defaults=True):
    """The stored DNS records of one remote host.

    ``stopped`` and ``failed`` are set only if the local daemon stops cleanly while these names resolve. If
    the next daemon starts soon after ``stopped``, it resolves the names immediately. If the host had
    ``failed``, that daemon keeps preferring containers on other hosts.
    """

    names: list[tuple[str, str, Address, int]]  # name, container id, IPv4 address, version
    ipv6: frozenset[int] = frozenset()  # the IPv4 addresses whose containers also have IPv6
    stopped: float | None = None  # the local wall clock when the local daemon stopped
    failed: bool = False  # frames did not reach the remote host at that time

    @classmethod
    def of(cls, entries: Iterable[Entry], ipv6: frozenset[int]) -> Self:
        rows = (
            (entry.key.hostname, entry.key.container, entry.key.address, entry.version) for entry in entries
        )
        return cls(sorted(rows), ipv6)

    def entries(self, peer: PeerName) -> dict[Key, Entry]:
        versions = {Key(name, peer, ident, address): version for name, ident, address, version in self.names}
        return {key: Entry(key, version, tombstone=0) for key, version in versions.items()}


def decode(records: Iterable[tuple[str, str, bytes]]) -> dict[PeerName, SavedHost]:
    """The stored names of each host. Raises ValueError if they are damaged."""
    return {PeerName(int(key)): msgspec.json.decode(value, type=SavedHost) for _, key, value in records}


class Snapshot:
    """Decides when to save the names, and writes only the hosts that have changed.

    ``generation`` is the nameserver's counter of changes: while it stays the same, there is nothing to save.
    """

    def __init__(self, records: Iterable[tuple[str, str, bytes]]) -> None:
        self.is_enabled = False
        """Whether to save. The daemon sets it at its start. It is cleared after the update at the daemon's
        stop, so that no later update overwrites ``SavedHost.stopped``.
        """
        self._on_disk = {(kind, key): value for kind, key, value in records}
        self._generation, self._paused_until = -1, -math.inf

    def next_update(self, generation: int) -> float:
        """When to call ``update``, on the monotonic clock."""
        return self._paused_until if self.is_enabled and generation != self._generation else math.inf

    def update(self, hosts: Mapping[PeerName, SavedHost], generation: int, now: float) -> list[Save]:
        """The writes and deletions that make the state file contain exactly these hosts."""
        self._generation = generation
        self._paused_until = now + _PAUSE + _PAUSE_PER_NAME * sum(len(host.names) for host in hosts.values())
        new = {(KIND, str(peer)): msgspec.json.encode(host) for peer, host in hosts.items()}
        old, self._on_disk = self._on_disk, new
        changed = [key for key in old | new if old.get(key) != new.get(key)]
        return [Save(*key, new.get(key)) for key in changed]  # the value None deletes a record
