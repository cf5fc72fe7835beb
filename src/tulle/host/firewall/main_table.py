"""Holds the inputs of tulle's main nftables table, ``inet tulle``, and writes the table to the kernel.

``ruleset`` turns the inputs into rules. At the start, some inputs are read back from the previous daemon's
table, so that a restart interrupts no traffic.
"""

import asyncio
from collections.abc import Mapping
from ipaddress import ip_address

import msgspec

from tulle.host.firewall import mss_clamping, ruleset, tables
from tulle.host.firewall.default_gateway import EGRESS_SETS, NO_EGRESS_SETS, Routed
from tulle.host.firewall.host_access_rules import ADMITTED, MACHINES
from tulle.host.firewall.resolver_port import parse_ports
from tulle.host.firewall.ruleset import ATTACHED, PEERS, FirewallConfig, Wanted
from tulle.host.firewall.tables import OwnTables
from tulle.host.nftables import nft
from tulle.host.nftables.nfnetlink import key_of


class AddressSet(msgspec.Struct):
    """A set of IP addresses in the main table. It can be updated without replacing the table's rules."""

    names: Mapping[int, str]  # of the nftables sets, by IP version
    addresses: frozenset[str] = frozenset()

    def read(self) -> None:
        """Take the addresses from the kernel. Blocking."""
        members = (member for name in self.names.values() for member in tables.MAIN.members(name))
        self.addresses = frozenset(str(ip_address(key_of(member))) for member in members)


class MainTable:
    """The desired state of the main table. ``Firewall`` changes it, and serializes all calls.

    All methods raise OSError.
    """

    def __init__(self, config: FirewallConfig, own_tables: OwnTables) -> None:
        self.config = config
        self.in_kernel = own_tables.own(tables.MAIN)
        self.wanted = Wanted()  # the inputs of the rules
        self.peers = AddressSet(PEERS)  # hosts from which tunnelled packets are accepted
        self.attached = AddressSet(ATTACHED)  # containers that reach only DNS and ping on this host
        self.admitted = AddressSet({4: ADMITTED})  # containers that reach this host at their default gateway

    async def take_over(self) -> bool:
        """Adopt the addresses, networks and DNS ports in a previous daemon's table, and probe which optional
        nftables expressions the kernel has.

        Returns whether the kernel has named counters, which the firewall check needs.
        """
        routed = await asyncio.to_thread(self._read_sets)
        # Concurrently, because each trial waits about 12 ms for an RCU grace period.
        can_reject, can_clamp, can_rewrite, can_find_sockets, can_count = await asyncio.gather(
            asyncio.to_thread(nft.can_reject),
            asyncio.to_thread(mss_clamping.is_supported),
            asyncio.to_thread(nft.can_rewrite),
            asyncio.to_thread(nft.can_find_sockets),
            asyncio.to_thread(nft.can_count),
        )
        # The previous daemon's DNS ports are in the comments of its rules.
        comments = await asyncio.to_thread(self.in_kernel.comments) if self.config.resolver else ()
        self.wanted = Wanted(
            routed=routed,
            can_reject=can_reject,
            can_clamp=can_clamp,
            can_rewrite=can_rewrite,
            can_find_sockets=can_find_sockets,
            resolver_ports=parse_ports(comments),
        )
        return can_count

    def _read_sets(self) -> Routed:
        """Fill the address sets from the kernel, and return the networks whose gateway the host was."""
        for each in (self.peers, self.attached, self.admitted):
            each.read()
        networks = nft.parse_networks(tables.MAIN.members(EGRESS_SETS["ip"]))
        without_egress = nft.parse_networks(tables.MAIN.members(NO_EGRESS_SETS["ip"]))
        return Routed(networks, without_egress)

    async def change_addresses(self, changed: AddressSet, before: frozenset[str]) -> None:
        """Update a set that had the addresses ``before``."""
        after = changed.addresses
        added = list(map(ip_address, after - before))
        removed = list(map(ip_address, before - after))
        await asyncio.to_thread(self.in_kernel.change_addresses, changed.names, added, removed)

    async def write(self) -> None:
        """Replace the whole table, but keep the entries of the set ``MACHINES``.

        The table's own rules fill that set, with other machines' addresses in the containers' range.
        """
        await asyncio.to_thread(self._write)

    def _write(self) -> None:
        machines = {key_of(member): member for member in tables.MAIN.members(MACHINES)}
        commands = ruleset.whole_table(
            self.config,
            self.peers.addresses,
            self.wanted,
            self.attached.addresses,
            self.admitted.addresses,
            list(map(nft.expiring_address, machines.values())),
        )
        self.in_kernel.write(commands)
