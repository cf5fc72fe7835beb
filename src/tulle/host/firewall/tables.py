"""Declares all of tulle's nftables tables on the host, and restores and removes them.

A part of the daemon becomes the *owner* of a table with ``OwnTables.own``. A table is *stale* if it exists
although no owner wants it: a previous daemon had other options, or a saved ruleset has brought it back. Stale
tables are removed. They could, for example, forward ports that are no longer published, to addresses that
other containers have by now.

A table that the previous daemon has left is *inherited*. It may still carry traffic, so it does not become
stale before the new daemon's parts have had the chance to own it.
"""

import asyncio
from collections.abc import Collection
from enum import Enum, auto
from fnmatch import fnmatchcase
from functools import lru_cache, partial

from tulle.host.netlink.interfaces import index_of
from tulle.host.nftables import nft
from tulle.host.nftables.owned_table import OwnedTable, Table
from tulle.host.reconcile.reconciler import Difference
from tulle.networks import docker_subnets


class Lifetime(Enum):
    """When a table is removed."""

    WHILE_WANTED = auto()  # as soon as it is stale
    ALWAYS = auto()  # only by its owner or by ``remove_all``
    WITH_GWBRIDGE = auto()  # like ALWAYS, but ``remove_all`` leaves it while docker_gwbridge exists


DECLARED: dict[Table, Lifetime] = {}
"""All of tulle's tables. The prefix "tulle" does not identify them, because administrators may use it too."""


def _declare(family: str, name: str, lifetime: Lifetime = Lifetime.WHILE_WANTED) -> Table:
    DECLARED[Table(family, name)] = lifetime
    return Table(family, name)


def _per_version(name: str, lifetime: Lifetime = Lifetime.WHILE_WANTED) -> dict[int, Table]:
    return {4: _declare("ip", name, lifetime), 6: _declare("ip6", name, lifetime)}


MAIN = _declare("inet", "tulle", Lifetime.ALWAYS)
CHECK = _per_version("tulle-check")
CLIENTS = _declare("inet", "tulle-clients")
CONTAINER_PORTS = _per_version("tulle-ports-*")  # * is the name of a container's host-side veth
DOCKER_PORTS = _per_version("tulle-ports-docker")
GWBRIDGE = {family: _declare(family, "tulle-gwbridge", Lifetime.WITH_GWBRIDGE) for family in ("bridge", "ip")}
HOST_ACCESS = _declare("inet", "tulle-host")
MIGRATION = _declare("ip", "tulle-migration")
NO_ROUTER = _per_version("tulle-no-router", Lifetime.ALWAYS)
NODES = _declare("ip", "tulle-nodes")
OVERLAPS = _declare("inet", "tulle-overlaps")
PODS = {family: _declare(family, "tulle-pods", Lifetime.ALWAYS) for family in ("inet", "bridge")}
PUBLISHED = _declare("inet", "tulle-published")
RELAY = _per_version("tulle-relay")  # the family inet has no ``dup``
RESOLVER = _declare("inet", "tulle-resolver")
ROAMING = _declare("inet", "tulle-roaming")
UPLINKS = _declare("inet", "tulle-uplinks")


class OwnTables:
    """The tables that this daemon owns. A ``reconciler.Part``.

    It restores the contents that an owner has set with ``OwnedTable.want``, and removes stale tables.
    """

    def __init__(self) -> None:
        self._owned: dict[Table, OwnedTable] = {}
        self._inherited: set[Table] = set()  # of the previous daemon, and not written since

    def own(self, table: Table) -> OwnedTable:
        """Become the table's owner. If the table is inherited, it stays until it is written or removed."""
        return self._owned.setdefault(table, OwnedTable(table))

    async def release(self, table: Table) -> None:
        """Remove a table, and give up its ownership. Raises OSError."""
        await asyncio.to_thread(self.own(table).remove)
        del self._owned[table]

    async def start(self, takes_over: bool) -> None:
        """Remove the stale tables. Raises OSError.

        ``takes_over``: another daemon has run since the boot, so the existing tables are inherited.
        """
        if takes_over:
            self._inherited = await asyncio.to_thread(_present, [Lifetime.WHILE_WANTED])
        await asyncio.to_thread(self._remove_stale)

    async def owners_started(self) -> None:
        """Remove the inherited tables that have no owner. Raises OSError."""
        self._inherited = self._inherited & self._owned.keys()
        await asyncio.to_thread(self._remove_stale)

    async def changed(self, complete: bool) -> list[Difference]:
        """The tables that were set with ``OwnedTable.want``, and that another process has changed.

        This is the part of ``differences`` that ignores stale tables. An owner that has called ``write``
        instead of ``want`` restores its table itself.
        """
        found = []
        for owned in [owned for owned in self._owned.values() if owned.wanted]:
            found += await owned.differences(complete, partial(asyncio.to_thread, owned.restore))
        return found

    async def differences(self, complete: bool) -> list[Difference]:
        """The changed and the stale tables.

        Only a ``complete`` check reads the tables. That is enough, because the kernel announces each change.
        """
        found = await self.changed(complete)
        remove = partial(asyncio.to_thread, self._remove_stale)
        stale = await asyncio.to_thread(self._stale) if complete else ()
        return found + [Difference("firewall", str(table), "was no longer in use", remove) for table in stale]

    def _stale(self) -> set[Table]:
        needed_before = self._needed()  # an owner may create or remove its table during the listing
        return _present([Lifetime.WHILE_WANTED]) - needed_before - self._needed()

    def _needed(self) -> set[Table]:
        """The tables that are not stale: inherited tables, and those in which an owner expects rules.

        A table stops being inherited here, once its new owner has written or removed it.
        """
        owned = list(self._owned.values())
        self._inherited = self._inherited - {each.table for each in owned if each.was_written}
        return self._inherited | {each.table for each in owned if each.is_in_use()}

    def _remove_stale(self) -> None:
        for table in self._stale():
            # This runs in a thread. ``if_unused`` spares a table that its owner has written meanwhile.
            self._owned.get(table, OwnedTable(table)).remove(if_unused=True)


@lru_cache(256)  # this is called for each chain on the host
def lifetime_of(table: Table) -> Lifetime | None:
    """The declared lifetime of a table; None if the table is not tulle's."""
    same_family = (declared for declared in DECLARED if declared.family == table.family)
    return next((DECLARED[each] for each in same_family if fnmatchcase(table.name, each.name)), None)


def remove_all() -> None:
    """Remove the tables, even if a daemon in this process owns them. Blocking. Raises OSError."""
    kept = {Lifetime.WITH_GWBRIDGE} if index_of(docker_subnets.GWBRIDGE) is not None else set()
    for table in _present(set(Lifetime) - kept):
        table.remove()


def _present(lifetimes: Collection[Lifetime]) -> set[Table]:
    families = {table.family for table in DECLARED}
    listed = (Table(family, name) for family in families for name in nft.table_names(family))
    return {table for table in listed if lifetime_of(table) in lifetimes}
