"""Keeps forwarding frames to hosts whose daemon is down, because their kernels still serve their containers.

An entry (``Outage``) keeps the host's last route and broadcast tree, so its containers stay reachable while
the daemon restarts. It expires at the earlier of two times:

- ``SILENCE`` (60 s) after the last echo reply from the host's kernel.
- ``RESTART`` (10 s) after the host has become *unexpected*: its kernel replies, but the mesh expects no
  connection to it any more, for example after a failed handshake. That is enough time for a restart.

Entries come from three sources: a peer becomes unreachable, another host reports an outage, or this daemon
starts and finds the host in the previous daemon's tables. Those tables have only short ids, so such an entry
has no ``name``, which is the peer ID. It is *unnamed*. A host that was not our neighbour has no ``direct``
hop, and is *distant*.
"""

import math
from collections.abc import Callable, Container, Mapping

import msgspec

from tulle.datapath.tables import SHORT_IDS, Hop, ShortId, Tables, Tree
from tulle.mesh.outages import RESTART, SILENCE
from tulle.mesh.peer_addresses import Address
from tulle.mesh.peername import PeerName

_STALL = 1.0
"""A daemon that misses a deadline by this many seconds has stalled."""


class Outage(msgspec.Struct):
    """The last known state of a host without a daemon: its neighbours, and our route and tree for it."""

    short_id: ShortId
    name: PeerName | None
    """None if the host is only known from an earlier daemon's tables."""
    heard: float
    """The time from which ``SILENCE`` runs: its last echo reply if ``has_replied`` is set, and otherwise the
    start of the wait for a reply."""
    neighbours: frozenset[PeerName] = frozenset()
    direct: Hop | None = None
    """The tunnel straight to that host, if we were its neighbour."""
    route: Hop | None = None
    """Our next hop for frames to that host, which may be a relay."""
    tree: Tree | None = None
    """Our position in that host's broadcast tree."""
    fed: frozenset[ShortId] = frozenset()
    """For an unnamed host: the sources whose broadcasts the earlier daemon's tables copied to it."""
    has_replied: bool = False
    """Whether its kernel has replied to any echo since the wait began. It may have stopped by now."""
    reported: bool = False
    """Whether we have told the other hosts that its kernel answers."""
    address: Address | None = None
    """Where other hosts have reached its daemon, if they have told us."""
    unexpected: float = math.inf
    """Since when its kernel has replied although the mesh expects no connection to it; otherwise infinity."""

    @property
    def expiry(self) -> float:
        """When it is forgotten. An echo reply postpones that, unless the host is unexpected."""
        return min(self.heard + SILENCE, self.unexpected + RESTART)


class Outages:
    """The hosts that have left the mesh but stay in the forwarding tables, by short id. Times are monotonic
    seconds.

    Each is forgotten when it expires, when a user removes it, or when another peer has its short id.
    """

    def __init__(self, tables: Tables, now: float) -> None:
        """Begin with the peers in the tables of an earlier daemon, which have no peer IDs yet."""
        ids = {*tables.routes, *tables.direct, *tables.trees} - {tables.self_id}
        fed: dict[ShortId, set[ShortId]] = {}
        for source, tree in tables.trees.items():
            for child, _ in tree.children:
                fed.setdefault(child, set()).add(source)
        self.known = {
            short_id: Outage(
                short_id=short_id,
                name=None,
                heard=now,
                direct=tables.direct.get(short_id),
                route=tables.routes.get(short_id),
                tree=tables.trees.get(short_id),
                fed=frozenset(fed.get(short_id, ())),
            )
            for short_id in ids
        }
        self._given_up: set[PeerName] = set()
        """Hosts that a user has removed, or that have expired as unexpected. Other hosts' reports about them
        are ignored until they are reachable again."""

    def add(self, host: Outage) -> None:
        """A host has left the mesh."""
        self.known.setdefault(host.short_id, host)

    def still_connected(self, name: PeerName) -> frozenset[PeerName]:
        """The hosts without a daemon that were neighbours of ``name``, whose kernels still send to it
        directly."""
        return frozenset(
            host.name for host in self.known.values() if host.name is not None and name in host.neighbours
        )

    def is_new(self, host: Outage) -> bool:
        """Whether an outage that another host has reported should be stored.

        A report replaces only the entry of an unnamed host that is reached over relays. The entry of an
        unnamed neighbour stays, because it shows what that neighbour's kernel expects.
        """
        known = self.known.get(host.short_id)
        is_missing_or_replaceable = known is None or _is_unnamed_distant(known)
        return is_missing_or_replaceable and host.name not in self._given_up

    def learn(self, host: Outage) -> bool:
        """Add an outage that another host has reported. Returns whether it is new."""
        if self.is_new(host):
            self.known[host.short_id] = host
            return True
        return False

    def answered(
        self, short_id: ShortId, now: float, expects: Callable[[str], bool] = lambda _: True
    ) -> Outage | None:
        """Record an echo reply from a peer's kernel. Returns its outage; None if it has none.

        ``expects`` tells whether the mesh still expects a connection with the host at an IP address. If not,
        the outage expires soon. Otherwise the kernel's replies would keep it for ever.
        """
        host = self.known.get(short_id)
        if host is None:
            return None
        host.heard, host.has_replied = now, True
        if host.direct is None or expects(host.direct.remote_ip):  # only neighbours can be unexpected
            host.unexpected = math.inf
        else:
            host.unexpected = min(host.unexpected, now)  # keep the time of the first such reply
        return host

    def answering_hops(self, silent: Container[ShortId]) -> set[Hop]:
        """The direct hops whose kernels have replied, except the ``silent`` hosts, which have missed their
        echoes since. The age of a reply proves nothing: a stalled daemon sends no echoes."""
        replied = (host for host in self.known.values() if host.has_replied and host.short_id not in silent)
        return {host.direct for host in replied if host.direct}

    def forget(self, name: PeerName, ip: str | None) -> bool:
        """A user has removed this host. Returns whether it had an outage.

        ``ip`` is its last address, if known. It identifies an outage that has no peer ID.
        """
        self._give_up(name)
        return bool(self._remove(lambda host: _matches(host, name, ip)))

    def close_tunnels(self, allowed: Callable[[str], bool]) -> None:
        """Forget hosts that are reached unencrypted at addresses that are not ``allowed``."""
        self._remove(lambda host: any(hop and not hop.may_pass(allowed) for hop in (host.direct, host.route)))

    def allow_for_stall(self, silent: Container[ShortId], now: float) -> None:
        """Restart the wait for hosts that would expire only because this daemon was stalled, and sent no
        echoes.

        The kernel may still be using their paths. ``silent`` are the hosts that have really missed echoes.
        """
        for short_id, host in self.known.items():
            overdue = now - (host.heard + SILENCE)
            # There are two signs of a stall. A running daemon would have removed the host on time.
            has_missed_deadline = overdue >= _STALL
            # And if a host is overdue without having missed an echo, this daemon has sent none.
            was_sent_no_echoes = overdue >= 0 and host.has_replied and short_id not in silent
            if has_missed_deadline or was_sent_no_echoes:
                host.heard, host.has_replied = now - RESTART, False  # it has SILENCE - RESTART to reply

    def expire(self, now: float) -> bool:
        """Forget the expired hosts. Returns whether there were any."""
        over = self._remove(lambda host: now >= host.expiry)
        for host in over:
            # The kernel of an unexpected host still replies, so other hosts' reports would add it again.
            if host.unexpected < math.inf and host.name is not None:
                self._give_up(host.name)
        return bool(over)

    def remove_returned(
        self, owners: Mapping[ShortId, PeerName], reachable: frozenset[PeerName]
    ) -> dict[PeerName, Hop]:
        """Forget hosts that are back, and hosts whose short id belongs to another peer now.

        ``owners`` has the current owner of each short id. Returns the direct hops of the forgotten outages,
        by peer ID.
        """
        self._given_up -= reachable
        over = self._remove(lambda host: _is_back_or_replaced(host, owners.get(host.short_id), reachable))
        # An unnamed host is taken to be the peer that has its short id now.
        return {host.name or owners[host.short_id]: host.direct for host in over if host.direct is not None}

    def remove_unnamed_distant(self) -> None:
        """Forget hosts without peer IDs that were reached over relays.

        The relays have new tables by now, so frames on our old route through them might loop. If such a host
        is still reachable, another host reports its outage to us.
        """
        self._remove(_is_unnamed_distant)

    def next_deadline(self) -> float:
        return min((host.expiry for host in self.known.values()), default=math.inf)

    def _give_up(self, name: PeerName) -> None:
        if len(self._given_up) >= SHORT_IDS:  # limit the memory, by dropping an arbitrary host
            self._given_up.pop()
        self._given_up.add(name)

    def _remove(self, is_over: Callable[[Outage], bool]) -> list[Outage]:
        return [self.known.pop(host.short_id) for host in list(self.known.values()) if is_over(host)]


def _is_unnamed_distant(host: Outage) -> bool:
    """Whether the host is known only by its short id, and was not our neighbour."""
    return host.name is None and host.direct is None


def _matches(host: Outage, name: PeerName, ip: str | None) -> bool:
    if host.name is not None:
        return host.name == name
    return host.direct is not None and host.direct.remote_ip == ip


def _is_back_or_replaced(host: Outage, owner: PeerName | None, reachable: frozenset[PeerName]) -> bool:
    """``owner`` is the peer that has the host's short id now; None if no peer has it."""
    if host.name in reachable or owner in reachable:
        return True
    return host.name is not None and owner is not None and owner != host.name  # its short id was reused
