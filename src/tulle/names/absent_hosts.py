"""Keeps resolving the last known DNS names of *absent* hosts, whose daemons are unreachable.

Such a host's containers may still run, but no daemon announces their names. So these names leave the *table*
of gossiped records, and this module keeps them in the *directory*, the index from which queries are answered.
They resolve while the host's kernel replies to echoes, and until ``RESTART`` seconds after its last reply.
After that, the names are *dormant*:

- A *permanent* host keeps its addresses while it is unreachable. Its dormant names are the *last resort*
  until it returns or is removed: they resolve if no other container has the name. That avoids NXDOMAIN, after
  which a client would append its search domain, and a wildcard record there could send it to an unrelated
  server.
- The addresses of any other host may be reused. Its dormant names do not resolve, and are forgotten after
  ``SEARCH`` seconds.

The time limits are in ``mesh.outages``: ``RESTART`` outlasts the restart of a daemon, ``SILENCE`` a short
underlay outage, and ``SEARCH`` nearly every outage. ``topology`` has the peers whose daemons are in the mesh.
"""

import math
from collections.abc import Container, Iterable, Mapping
from enum import Enum, auto

import msgspec

from tulle.instant import Instant
from tulle.mesh.outages import RESTART, SEARCH, SILENCE
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry, Key
from tulle.names.record_table import RecordTable
from tulle.names.snapshot import SavedHost


class State(Enum):
    """The state of an absent host, which decides whether its names resolve."""

    RESTORED = auto()
    """Read from disk. The first tick makes it RESOLVING if this daemon has restarted quickly and cleanly, and
    otherwise DORMANT.
    """
    RESOLVING = auto()
    """Its names resolve. It becomes DORMANT unless its kernel keeps replying."""
    DORMANT = auto()
    """Its names are at most the last resort, unless its kernel replies again."""
    REPLYING = auto()
    """Still dormant, but its kernel replies again. ``revive`` makes it RESOLVING, and is delayed while newer
    names may still arrive by gossip.
    """
    RETURNED = auto()
    """Its daemon is back. The kept names still resolve for ``RESTART`` seconds, in which that daemon
    announces its current names and IPv6 addresses. Then the host is forgotten here.
    """

    @property
    def resolves(self) -> bool:
        return self in (State.RESOLVING, State.RETURNED)


class AbsentHost(msgspec.Struct):
    """``ipv6``: the IPv4 addresses whose names have AAAA records. ``until``: when ``state`` ends."""

    entries: dict[Key, Entry] = {}
    ipv6: frozenset[int] = frozenset()
    state: State = State.RESTORED
    until: float = -math.inf
    last_resort: tuple[Entry, ...] = ()  # its entries that are currently in ``Directory.last_resort``


class AbsentHosts:
    """Adds absent hosts' names to the directory of ``table``, and removes them. No key is both here and in
    the table. ``saved`` are the names that the previous daemon has stored.
    """

    def __init__(self, table: RecordTable, saved: Mapping[PeerName, SavedHost]) -> None:
        self._table, self._directory = table, table.directory
        self._hosts = {peer: AbsentHost(host.entries(peer), host.ipv6) for peer, host in saved.items()}
        # For the hosts whose names resolved when the previous daemon stopped cleanly: the time of that stop.
        self._stopped = {peer: host.stopped for peer, host in saved.items() if host.stopped is not None}
        # Queries keep preferring other hosts to those that had failed at that time.
        self._directory.set_failed(frozenset(peer for peer, host in saved.items() if host.failed))
        self._permanent: Container[PeerName] = frozenset()
        self._is_learning = False

    def set_permanent(self, hosts: Container[PeerName]) -> None:
        """Set the hosts whose addresses stay reserved while they are unreachable."""
        self._permanent = hosts
        self._update_last_resort(self._hosts)

    def set_learning(self, is_learning: bool) -> None:
        """While a new daemon is learning the cluster's names, there is no last resort: the dormant names may
        be outdated, so queries wait for gossip instead.
        """
        self._is_learning = is_learning
        self._update_last_resort(self._hosts)

    def is_restored(self, peer: PeerName) -> bool:
        return peer in self._hosts and self._hosts[peer].state is State.RESTORED

    def resolves(self, peer: PeerName) -> bool:
        return peer in self._hosts and self._hosts[peer].state.resolves

    def entries(self) -> list[Entry]:
        """The entries that resolve, sorted by name."""
        hosts = (host for host in self._hosts.values() if host.state.resolves)
        return sorted(
            (entry for host in hosts for entry in host.entries.values()), key=lambda entry: entry.key
        )

    def hostnames(self) -> set[str]:
        """All names, even if they do not resolve."""
        return {key.hostname for host in self._hosts.values() for key in host.entries}

    def has_ipv6(self, key: Key) -> bool:
        return key.origin in self._hosts and key.address in self._hosts[key.origin].ipv6

    def keep(self, peer: PeerName, entries: Iterable[Entry], now: Instant) -> None:
        """Resolve these entries of a host without a daemon. They replace its dormant entries.

        ``entries`` may be a view of those dormant entries, so their dict is replaced instead of cleared.
        """
        host = self._hosts.setdefault(peer, AbsentHost())
        if not host.state.resolves:
            host.entries = {}
        for entry in entries:
            if entry.live and entry.key not in self._table.entries:
                host.entries[entry.key] = entry
                self._directory.add(entry)
                host.until = now.mono + RESTART
        host.state, host.ipv6 = State.RESOLVING, self._with_ipv6(host.entries)
        self._update_last_resort([peer])
        if not host.entries:
            del self._hosts[peer]

    def kernel_replied(self, peer: PeerName, now: Instant) -> None:
        host = self._hosts.get(peer)
        if host is not None and host.state is State.RESOLVING:
            host.until = now.mono + RESTART
        elif host is not None and host.state is State.DORMANT:
            host.state = State.REPLYING

    def revive(self, topology: Container[PeerName], now: Instant) -> None:
        """Resolve the names of the hosts that reply, unless their daemons announce them."""
        for peer, host in list(self._hosts.items()):
            if host.state is State.REPLYING and peer not in topology:
                self.keep(peer, host.entries.values(), now)

    def announced(self, key: Key, now: Instant) -> None:
        """This key has entered the table, so its host has a daemon again. Stop keeping the key here."""
        if (host := self._hosts.get(key.origin)) is None:
            return
        host.entries.pop(key, None)
        if not host.state.resolves:
            host.entries = {}  # drop the dormant names, which would resolve in the state RETURNED
        if host.state is not State.RETURNED:
            host.state, host.until = State.RETURNED, now.mono + RESTART
            self._update_last_resort([key.origin])

    def forget(self, peer: PeerName) -> None:
        if peer in self._hosts:
            host = self._hosts.pop(peer)
            self._set_last_resort(host, ())
            self._stop_resolving(host)

    def clear(self) -> None:
        for peer in list(self._hosts):
            self.forget(peer)

    def tick(self, topology: Container[PeerName], now: Instant) -> None:
        for peer, host in self._hosts.items():
            # A daemon that returns without any names never causes ``announced``, so limit the last resort.
            if host.last_resort and peer in topology:
                host.until = min(host.until, now.mono + RESTART)
        expired = [(peer, host) for peer, host in self._hosts.items() if host.until <= now.mono]
        for peer, host in expired:
            stopped_at = self._stopped.pop(peer, None) if host.state is State.RESTORED else None
            is_quick_restart = stopped_at is not None and abs(now.wall - stopped_at) <= SILENCE
            if is_quick_restart:  # resolve what the previous daemon resolved
                self.keep(peer, host.entries.values(), now)
            elif host.state in (State.RESTORED, State.RESOLVING):
                self._stop_resolving(host)
                host.state, host.until = State.DORMANT, now.mono + SEARCH
                self._update_last_resort([peer])
            elif host.last_resort and peer not in topology:
                host.until = now.mono + SEARCH  # a last resort stays until its host returns
            else:  # it has returned, or its dormant names are not the last resort
                self.forget(peer)

    def next_deadline(self) -> float:
        return min(host.until for host in self._hosts.values()) if self._hosts else math.inf

    def to_save(self, topology: Container[PeerName], stopped: float | None) -> dict[PeerName, SavedHost]:
        """The names of all other hosts, absent or not, for the next daemon.

        ``stopped`` is the wall clock time if this daemon is stopping, and otherwise None.
        """
        saved = {}
        for peer in {*self._hosts, *self._table.origins()} - {self._table.peer}:
            entries = [entry for entry in self._table.of_origin(peer) if entry.live]
            is_dormant = not entries and not self.resolves(peer)
            # Dormant names are outdated if their host's daemon is back, and announces none.
            is_outdated = is_dormant and peer in topology
            if peer in self._hosts and not is_outdated:
                entries += self._hosts[peer].entries.values()
            if entries:
                host = saved[peer] = SavedHost.of(entries, self._with_ipv6(entry.key for entry in entries))
                if stopped is not None and not is_dormant:  # a quick restart resolves these names again
                    host.stopped, host.failed = stopped, peer in self._directory.failed
        return saved

    def _with_ipv6(self, keys: Iterable[Key]) -> frozenset[int]:
        """The keys' IPv4 addresses whose containers also have IPv6.

        The directory knows that from the host's advertisements, which end with its daemon. So the result is
        kept with the names.
        """
        return frozenset(
            key.address for key in keys if self.has_ipv6(key) or self._directory.has_ipv6(key.ip)
        )

    def _stop_resolving(self, host: AbsentHost) -> None:
        for key in host.entries:
            self._directory.discard(key)
        if host.ipv6:  # cached answers may have these AAAA records
            self._directory.ipv6_changed()

    def _update_last_resort(self, peers: Iterable[PeerName]) -> None:
        for peer in peers:
            host = self._hosts[peer]
            is_dormant = host.state in (State.DORMANT, State.REPLYING)
            is_wanted = is_dormant and peer in self._permanent and not self._is_learning
            if is_wanted != bool(host.last_resort):
                self._set_last_resort(host, tuple(host.entries.values()) if is_wanted else ())

    def _set_last_resort(self, host: AbsentHost, entries: tuple[Entry, ...]) -> None:
        for entry in host.last_resort:
            self._directory.set_last_resort(entry, False)
        host.last_resort = entries
        for entry in entries:
            self._directory.set_last_resort(entry, True)
