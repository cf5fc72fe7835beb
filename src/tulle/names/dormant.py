"""Names of other hosts that do not resolve now, but may again.

A host without a daemon cannot announce its names. If this host loses them meanwhile, because its own daemon
crashes or the link is down for a while, no peer sends them again, and policies stop allowing these
containers. So they wait here until the kernel of their host replies.
"""

from collections.abc import Iterable

from tulle.instant import Instant
from tulle.mesh.outages import SEARCH, Kept
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry, Key


class DormantNames:
    """The last known live entries of each host, for ``SEARCH`` seconds."""

    def __init__(self) -> None:
        self._by_host = Kept[dict[Key, Entry]](SEARCH)

    def add(self, entries: Iterable[Entry], now: Instant) -> None:
        self._by_host.expire(now.mono)
        for entry in entries:
            known = self._by_host.values.get(entry.key.origin, {})
            known[entry.key] = entry
            self._by_host.put(entry.key.origin, known, now.mono)

    def take(self, host: PeerName) -> list[Entry]:
        """Remove and return the entries of a host."""
        return list((self._by_host.drop(host) or {}).values())

    def entries(self) -> list[Entry]:
        return [entry for entries in self._by_host.values.values() for entry in entries.values()]
