"""Keeps the host's firewall in step with what the daemon needs.

``Firewall`` coordinates three parts:

- ``MainTable`` writes tulle's own table, ``inet tulle``.
- ``AcceptRules`` adds accept rules for the same traffic to the *foreign* tables, which other firewalls own.
- ``Diagnosis`` reports what the other firewalls still block.

The daemon calls the ``set_*`` methods. A change of rules replaces the whole main table, and a change of
addresses only updates its sets. The reconciler calls ``differences`` to repair what other processes change.

``Wanted`` has everything that the main table's rules depend on. The setters fill in a part of it, and
``_load`` reads the rest from the host, such as its bridges and subnets (``HostLayout``).

After a failed write (``_is_outdated``), ``differences`` asks for a reload without any comparison. Otherwise
it rereads the kernel's tables only if it has just reloaded the main table, or for one of these reasons:

- The reconciler asks for a ``complete`` comparison, as it does after a notification from nftables.
- ``HostLayout.routes_changed``: a route has changed, and with it perhaps the uplinks or the host's subnets.
- Legacy iptables is in use, which sends no notifications.
- ``_last_clean`` is None: no comparison has shown that the current tables are correct.

It then compares the tables, unless neither a table nor a route has changed since ``_last_clean``.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import IPv6Address, ip_address
from typing import Any

from tulle.errors import UserError
from tulle.host.firewall import ruleset, tables
from tulle.host.firewall.default_gateway import Routed
from tulle.host.firewall.foreign import legacy_iptables
from tulle.host.firewall.foreign.accept_rules import AcceptRules
from tulle.host.firewall.foreign.blocked_traffic import Obstacles
from tulle.host.firewall.foreign.diagnosis import Diagnosis
from tulle.host.firewall.host_layout import HostLayout
from tulle.host.firewall.main_table import AddressSet, MainTable
from tulle.host.firewall.other_bridges import forget_other_bridges
from tulle.host.firewall.resolver_port import PrivatePorts
from tulle.host.firewall.ruleset import Exposed, FirewallConfig, OtherHosts, Wanted
from tulle.host.firewall.tables import OwnTables
from tulle.host.reconcile.reconciler import Difference


class Firewall:
    """The daemon's handle on the host firewall. Changes are executed in the order of the calls."""

    def __init__(self, config: FirewallConfig) -> None:
        self.config = config
        self.tables = OwnTables()
        self._main, self._layout = MainTable(config, self.tables), HostLayout(config)
        self._accept_rules = AcceptRules(self._main, self._layout)
        self.foreign = self._accept_rules.foreign
        self.diagnosis = Diagnosis(self._main, self._accept_rules, self.tables)
        self._lock = asyncio.Lock()
        self._others: Callable[[], OtherHosts] = OtherHosts  # see ``follow_other_hosts``
        self._is_outdated = False  # the last ``_load`` or write has failed, so the table lacks a change
        self._last_clean: Obstacles | None = None
        """The value of ``foreign.obstacles`` at the last comparison that found no differences. It serves as a
        version number: reading the tables replaces that object whenever any table has changed. While it is
        the same object, the comparison can be skipped. None forces a comparison.
        """

    async def start(self, exposed: Sequence[Exposed] = ()) -> None:
        """Load the table. Addresses and networks in a previous daemon's sets are kept.

        Raises UserError if the kernel has no nftables or rejects it.
        """
        async with self._lock:
            with _as_user_error():
                await self._accept_rules.take_over()
                can_count = await self._main.take_over()
            # The features that call the setters start later. Until then, keep accepting the traffic of each
            # feature whose table the previous daemon has left.
            self._accept_rules.docker_ports = await asyncio.to_thread(tables.DOCKER_PORTS[4].exists)
            self._want(
                exposed=tuple(exposed),
                publishes=await asyncio.to_thread(tables.PUBLISHED.exists),
                has_clients=await asyncio.to_thread(tables.CLIENTS.exists),
            )
            await self._load()
        # The check of the other firewalls needs named counters, which not every kernel has.
        if can_count and self.config.gateway is not None and not self.config.has_pods:
            self.diagnosis.check.start(self.config.gateway)
        self._layout.watch()

    async def stop(self) -> None:
        """Stop, and leave the table in place."""
        self._layout.stop()
        await self.diagnosis.check.stop()

    async def remove(self) -> None:
        """Remove the table, and tulle's rules in chains of other processes."""
        await self.stop()
        async with self._lock:
            with _as_user_error():
                await asyncio.to_thread(self._main.in_kernel.remove)
                await self._accept_rules.remove()
                await asyncio.to_thread(forget_other_bridges)

    # Addresses

    async def set_peers(self, addresses: Collection[str]) -> None:
        """Accept tunnelled packets from exactly these IP addresses. Raises ValueError for an invalid one."""
        await self._set_addresses(self._main.peers, [_plain(address) for address in addresses])

    async def set_attached(self, addresses: Collection[str]) -> None:
        """Restrict exactly these addresses of containers: on this host, they reach only DNS and ping."""
        await self._set_addresses(self._main.attached, addresses)

    async def set_admitted(self, addresses: Collection[str]) -> None:
        """Let exactly these IPv4 addresses of containers reach this host at their default gateway."""
        await self._set_addresses(self._main.admitted, addresses)

    async def _set_addresses(self, changed: AddressSet, addresses: Collection[str]) -> None:
        async with self._lock:
            before, changed.addresses = changed.addresses, frozenset(addresses)
            if before == changed.addresses:
                return
            try:
                await self._main.change_addresses(changed, before)
            except OSError:
                await self._load()  # writes the whole table, with its sets

    # Rules

    def follow_other_hosts(self, others: Callable[[], OtherHosts]) -> None:
        """Set the callback that lists other hosts' ports to block for containers. Comparisons poll it."""
        self._others = others

    async def set_exposed(self, exposed: Sequence[Exposed]) -> None:
        """Set the host's addresses on the container network."""
        await self._change_rules(exposed=tuple(exposed))

    async def set_publishes(self, publishes: bool) -> None:
        """Forward connections to published ports of this host to containers on any host."""
        await self._change_rules(publishes=publishes)

    async def set_has_clients(self, has_clients: bool) -> None:
        """Forward between VPN clients and their networks."""
        await self._change_rules(has_clients=has_clients)

    async def set_routed(self, routed: Routed) -> None:
        """Make the host the gateway of exactly these networks. After a UserError nothing has changed."""
        async with self._lock:
            before = self._main.wanted
            if routed == before.routed:
                return
            self._want(routed=routed)
            try:
                await self._load()
            except UserError:
                self._main.wanted = before
                raise

    async def set_docker_ports(self, docker_ports: bool) -> None:
        """Add or remove the accept rule for Docker's ``ports`` in Docker's chains: see ``docker_user``."""
        async with self._lock:
            if docker_ports != self._accept_rules.docker_ports or self._is_outdated:
                self._accept_rules.docker_ports, self._last_clean = docker_ports, None
                await self._load()

    async def set_resolver_ports(self, ports: PrivatePorts) -> None:
        """Rewrite port 53 of each address to the private port that tulle's DNS server has bound there."""
        async with self._lock:
            self._want(resolver_ports=ports)
            was_outdated = self._is_outdated
            self._is_outdated = True  # it stays True if the write fails
            with _as_user_error():
                await self._main.write()
            self._is_outdated = was_outdated  # a write alone does not make up for a failed ``_load``

    def _want(self, **changes: Any) -> None:
        self._main.wanted = replace(self._main.wanted, **changes)

    async def _change_rules(self, **changes: Any) -> None:
        async with self._lock:
            before = self._main.wanted
            self._want(**changes)
            if self._is_outdated or not self._has_same_rules(before, self._main.wanted):
                await self._load()

    def _has_same_rules(self, before: Wanted, after: Wanted) -> bool:
        """Whether the change needs no other rules, for example for another address of the same subnet."""
        return before == after or (
            ruleset.all_rules(self.config, before) == ruleset.all_rules(self.config, after)
            and self._accept_rules.accepted(before) == self._accept_rules.accepted(after)
        )

    async def _load(self) -> None:
        """Complete ``Wanted`` from the host's state, add missing accept rules to foreign chains, and replace
        tulle's table. The caller holds the lock. After an error, ``_is_outdated`` makes the reconciler retry.
        """
        self._is_outdated = True
        with _as_user_error():
            await self._accept_rules.read()
            uplinks = await self._layout.uplinks(self._main.wanted)
            self._want(
                uplinks=uplinks,
                machine_bridges=await self._layout.machine_bridges(uplinks),
                host_subnets=await self._layout.host_subnets(self._main.wanted),
                others=self._others(),
                has_egress_list=bool(self._accept_rules.accepted().egress_lists),
                drops_output=bool(await asyncio.to_thread(self.foreign.default_denies, "output")),
            )
            await self._accept_rules.add_missing()  # first, so that no packet is dropped meanwhile
            await self._main.write()
        self._is_outdated = False

    # The current state. Right after the start, it comes from the previous daemon's table

    @property
    def admitted(self) -> frozenset[str]:
        return self._main.admitted.addresses

    @property
    def routed(self) -> Routed:
        return self._main.wanted.routed

    @property
    def resolver_ports(self) -> PrivatePorts:
        return self._main.wanted.resolver_ports

    @property
    def uplinks(self) -> Sequence[str]:
        """The bridges that connect to the underlay."""
        return self._main.wanted.uplinks

    @property
    def forwards(self) -> bool:
        """Whether this host forwards packets of containers."""
        return self._main.wanted.forwards

    @property
    def strict_forward_ports(self) -> list[range] | None:
        """With firewalld's StrictForwardPorts=yes, the only ports whose DNAT it accepts; otherwise None."""
        return self._accept_rules.strict_forward_ports

    async def default_denies(self) -> list[str]:
        """The chains of other processes that would refuse clients by default. Raises UserError."""
        async with self._lock:
            with _as_user_error():
                await asyncio.to_thread(self.foreign.read)
                return await asyncio.to_thread(self.foreign.default_denies, "input", "forward")

    # Comparisons for the reconciler

    async def differences(self, complete: bool) -> list[Difference]:
        """What the reconciler must repair or report. Without ``complete``, rereading nftables is optional."""
        if self.foreign.saved.files:  # search again for damaged rule files: the user may have fixed them
            await asyncio.to_thread(self.foreign.saved.search)
        async with self._lock:
            found = await self._compare_if_changed(complete)
        return [*found, *await self.diagnosis.update()]

    async def _compare_if_changed(self, complete: bool) -> list[Difference]:
        """``_compare``, unless nothing can have changed. This first applies unreported changes."""
        if self._is_outdated:
            return [self._needs_reload("lacked a change", expected=True)]
        wanted, layout = self._main.wanted, self._layout
        # No setter reports a change of the other hosts, or of the bridges to a LAN or to VMs.
        hosts_changed = wanted.forwards and self._others() != wanted.others
        if hosts_changed or await layout.machine_bridges(wanted.uplinks) != wanted.machine_bridges:
            await self._load()
        elif self._last_clean and not self._must_reread(complete):
            return []
        with _as_user_error():
            await self._accept_rules.read()
            if self.foreign.obstacles is self._last_clean and not layout.routes_changed:
                return []  # no nftables table and no route has changed
            found = await self._compare()
            # ``is_current`` is false if the tables of legacy iptables were locked, and could not be read.
            is_clean = self.foreign.is_current and not found
            self._last_clean = self.foreign.obstacles if is_clean else None
            return found

    def _must_reread(self, complete: bool) -> bool:
        """Whether the tables or routes may have changed since the last comparison."""
        return complete or self._layout.routes_changed or legacy_iptables.in_use()

    async def _compare(self) -> list[Difference]:
        """What is wrong with tulle's table, its accept rules in foreign chains, and firewalld's settings."""
        wanted = self._main.wanted
        damage = await asyncio.to_thread(self._main.in_kernel.difference)  # such as "was removed"
        has_other_routes = not damage and await self._has_other_routes()
        missing = await self._accept_rules.compare()
        table: list[Difference] = []
        if damage:
            table = [self._needs_reload(damage, expected=False)]
        elif has_other_routes:
            table = [self._needs_reload("was for other routes", expected=True)]
        elif missing.in_output_chain and not wanted.drops_output:
            # Another firewall has begun to drop outgoing packets, so tulle's table must mark its own.
            table = [self._needs_reload("did not mark what an output chain drops", expected=True)]
        elif bool(self._accept_rules.accepted().egress_lists) != wanted.has_egress_list:
            # Another firewall has begun or ceased to allow containers only some destinations.
            table = [self._needs_reload("was for another allowlist", expected=True)]
        # The accept rules come first. Reloading the table adds the missing ones too, so repairing them after
        # the reload would add them a second time.
        return [*missing.rules, *table, *missing.firewalld_settings]

    async def _has_other_routes(self) -> bool:
        """Whether routes have changed since the last call in a way that concerns the table."""
        if not self._layout.routes_changed:
            return False
        self._layout.routes_changed = False
        wanted = self._main.wanted
        now = await self._layout.uplinks(wanted), await self._layout.host_subnets(wanted)
        return now != (wanted.uplinks, wanted.host_subnets)

    def _needs_reload(self, reason: str, expected: bool) -> Difference:
        """A difference whose repair replaces the main table.

        ``expected``: no other process has damaged the table, so the reload is not reported as a repair.
        """
        return Difference("firewall", str(self._main.in_kernel), reason, self._reload, expected=expected)

    async def _reload(self) -> None:
        async with self._lock:
            await self._load()


def _plain(address: str) -> str:
    """The address in the format of nft: without a zone, and IPv4-mapped IPv6 addresses as IPv4."""
    parsed = ip_address(address.partition("%")[0])
    return str((parsed.ipv4_mapped if isinstance(parsed, IPv6Address) else None) or parsed)


@contextmanager
def _as_user_error() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise UserError(
            f"the firewall could not be set up: {error}; is nf_tables in this kernel?", 500
        ) from error
