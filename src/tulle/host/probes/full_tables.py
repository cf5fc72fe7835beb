"""Detects full kernel tables, which cause packet loss: neighbours (ARP), conntrack, and tulle's connections.

The neighbour tables are shared by all containers of a machine, so many containers can fill them.
"""

import logging
from collections import Counter
from pathlib import Path

import msgspec

from tulle.host.maps.connections import MAX_CONNECTIONS
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

SHOWN_FOR = 60.0
"""Seconds that a problem is reported after the last lost packet, unless the limit is raised."""


class _Table(msgspec.Struct, frozen=True):
    """A kernel table that can overflow, and where the kernel counts that."""

    name: str  # for messages
    statistics: str  # its file in /proc/net/stat
    column: str  # the counter of lost packets in that file
    limit: str  # the sysctl for its size


_TABLES = (
    _Table("neighbour table", "arp_cache", "table_fulls", "net.ipv4.neigh.default.gc_thresh3"),
    _Table("neighbour table of IPv6", "ndisc_cache", "table_fulls", "net.ipv6.neigh.default.gc_thresh3"),
    _Table("connection tracking table", "nf_conntrack", "drop", "net.netfilter.nf_conntrack_max"),
)
_CONNECTIONS_FULL = Problem(
    Code.KERNEL_TABLE_FULL,
    f"tulle's connection table is full ({MAX_CONNECTIONS} open connections), so containers here refuse new"
    " connections through other hosts",
    "run replicas on more hosts",
)


class FullTables:
    """Detects table overflows by comparing the kernel's drop counters with their values at the last
    ``check``.

    An overflow is logged once, and stays in ``problems`` for ``SHOWN_FOR`` seconds.
    """

    def __init__(self, directory: Path = Path("/proc/net/stat"), sysctls: Path = Path("/proc/sys")) -> None:
        self._sysctls = sysctls
        self._limit_when_full: dict[_Table, int] = {}  # to notice when the user raises the limit
        self._directory = directory
        self._lost_packets = {table: self._read_lost(table) for table in _TABLES}
        self._shown_until: dict[Problem, float] = {}  # the current problems, each with its expiry
        self._refused: int | None = None  # at the last ``check``; None before the first

    def check(self, now: float, refused: int = 0) -> None:
        """Look for new overflows. Call this every few seconds.

        ``refused``: the eBPF counter of the connections for which tulle's own table (``bpf/connections.h``)
        had no room.
        """
        has_refused_more = self._refused is not None and refused > self._refused
        full = [_CONNECTIONS_FULL] if has_refused_more else []
        self._refused = refused
        for table, before in self._lost_packets.items():
            problem = _problem_of(table)
            count = self._lost_packets[table] = self._read_lost(table)
            if count > before:
                full.append(problem)
                self._limit_when_full.setdefault(table, self._limit(table))
            elif problem not in self._shown_until:  # the table was never full, or its problem has expired
                self._limit_when_full.pop(table, None)
            elif self._limit(table) > self._limit_when_full[table]:  # the user has raised the limit
                del self._shown_until[problem]
                del self._limit_when_full[table]
        for problem in full:
            if problem not in self._shown_until:
                log.error("%s", problem)
            self._shown_until[problem] = now + SHOWN_FOR
        self._shown_until = {problem: until for problem, until in self._shown_until.items() if until > now}

    def problems(self) -> list[Problem]:
        """One line for each table that was full within the last minute, with the remedy."""
        return list(self._shown_until)

    def has_overflow(self) -> bool:
        """Whether ``problems`` has a kernel table, not only tulle's own.

        Any probe may fail for that reason.
        """
        return any(problem != _CONNECTIONS_FULL for problem in self._shown_until)

    def _limit(self, table: _Table) -> int:
        """The table's maximum size; 0 if this namespace does not show the sysctl."""
        try:
            return int((self._sysctls / table.limit.replace(".", "/")).read_text())
        except OSError:
            return 0

    def _read_lost(self, table: _Table) -> int:
        """The table's lost packets, summed over all CPUs; 0 if this kernel or namespace has no statistics."""
        try:
            header, *rows = (self._directory / table.statistics).read_text().splitlines()
        except OSError, ValueError:
            return 0
        totals = Counter[str]()
        for row in rows:
            totals.update(dict(zip(header.split(), (int(count, 16) for count in row.split()), strict=False)))
        # conntrack also drops a packet that loses the race for a new entry, which is not an overflow. It
        # counts that packet in both "drop" and "insert_failed" (``nf_ct_resolve_clash``).
        return totals[table.column] - totals["insert_failed"]


def _problem_of(table: _Table) -> Problem:
    return Problem(
        Code.KERNEL_TABLE_FULL,
        f"the kernel's {table.name} is full, so packets are lost",
        f"raise its limit: sysctl -w {table.limit}=NUMBER, and a file in /etc/sysctl.d for the next boot",
    )
