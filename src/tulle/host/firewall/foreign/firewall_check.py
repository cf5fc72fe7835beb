"""Runs the firewall check: whether containers' traffic really passes this host's other firewalls.

The check counts packets before and after the other firewalls' chains. ``checkpoints`` builds the nftables
tables with the counters, this module writes and reads them, and ``outcome`` finds losses in the counts.

The tables slow every packet. So they are removed when the daemon stops, and the check *pauses* when the host
is busy and no traffic is being lost. ``outcome`` decides that: its ``is_counting`` is false during a pause.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from tulle.host.firewall import tables
from tulle.host.firewall.default_gateway import Gateway, Routed
from tulle.host.firewall.foreign import checkpoints
from tulle.host.firewall.foreign.outcome import Counts, Outcome
from tulle.host.firewall.tables import OwnTables
from tulle.host.nftables.owned_table import OwnedTable

log = logging.getLogger(__name__)

_STATISTICS = Path("/proc/thread-self/net")

_Networks = tuple[Routed, Sequence[IPv4Network]]
"""The networks whose gateway the host is, and the subnets on which it is exposed."""


class FirewallCheck:
    """Reconciles the counting tables, and feeds ``outcome``. It does nothing until ``start``."""

    def __init__(self, own_tables: OwnTables) -> None:
        self.outcome, self._own_tables = Outcome(), own_tables
        self._written: list[OwnedTable] = []  # one for each IP version; empty during a pause
        self._lock = asyncio.Lock()
        self._gateway: Gateway | None = None  # None before ``start`` and after ``stop``
        self._networks: _Networks | None = None  # for which the tables were last written

    def start(self, gateway: Gateway) -> None:
        self._gateway = gateway

    def resume(self) -> None:
        """End a pause, as when a user looks for a problem. The next ``count`` writes the tables again."""
        self.outcome.resume(asyncio.get_running_loop().time())

    async def count(self, networks: _Networks, other_rules: object) -> Counts:
        """Read the counters, and then write or remove the tables as needed. Raises OSError.

        Returns the counts; empty if there are no tables. ``other_rules``: any value that changes when the
        rules of the other firewalls do.
        """
        async with self._lock:
            if self._gateway is None:
                return {}
            has_new_networks = networks != self._networks
            if has_new_networks:
                self.resume()
            counts, all_packets = await asyncio.to_thread(lambda: (self._read(), _all_packets()))
            self.outcome.record(counts, other_rules, asyncio.get_running_loop().time(), all_packets)
            if not self.outcome.is_counting:
                await asyncio.to_thread(self._remove)
            elif has_new_networks or not counts:  # without counts, the tables are missing or damaged
                await asyncio.to_thread(self._write, self._gateway, networks)
                counts = await asyncio.to_thread(self._read)
                self.outcome.counters_reset()
            return counts

    async def stop(self) -> None:
        async with self._lock:
            self._gateway = None
            try:
                await asyncio.to_thread(self._remove)
            except OSError as error:
                log.warning("the tables of the firewall check stay until the next start: %s", error)

    def _read(self) -> Counts:
        """The counts; empty if the check has paused, or another process has changed or removed a table."""
        if any(table.difference() for table in self._written):
            return {}
        return {name: packets for table in self._written for name, packets in table.counters().items()}

    def _write(self, gateway: Gateway, networks: _Networks) -> None:
        self._written = [self._own_tables.own(table) for table in tables.CHECK.values()]
        for version, table in zip(tables.CHECK, self._written, strict=True):
            table.write(checkpoints.table(version, gateway, *networks))
        self._networks = networks

    def _remove(self) -> None:
        for table in self._written:
            table.remove()
        self._written = []


def _all_packets() -> int:
    """How many packets the IP stack has received and sent, to tell whether the host is busy.

    The number comes from /proc, because a counter in the tables would change the output of `nft list ruleset`
    all the time, even on an idle host.
    """
    names, values = (line.split() for line in (_STATISTICS / "snmp").read_text().splitlines()[:2])
    statistics = dict(zip(names, values, strict=True))
    with suppress(FileNotFoundError):  # the kernel has no IPv6
        words = (_STATISTICS / "snmp6").read_text().split()
        statistics |= dict(zip(words[::2], words[1::2], strict=True))
    directions = "InReceives", "OutRequests", "Ip6InReceives", "Ip6OutRequests"
    return sum(int(statistics.get(name, 0)) for name in directions)
