"""Loads and updates tulle's nftables table, and adapts it to the host's other firewalls.

``Wanted`` is the input of tulle's own table. A change of rules replaces the whole table, and a change of
addresses only updates its sets.

*Foreign* tables belong to other firewalls. tulle adds accept rules to their chains that drop by default, and
only reports the explicit rules that block it (*obstacles*). If firewalld protects its table, it is configured
through D-Bus instead. The firewall ``check`` counts packets, to notice losses that the rules do not reveal.
"""

import asyncio
import errno
import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network, IPv6Address, collapse_addresses, ip_address
from typing import Any

from tulle.errors import UserError
from tulle.host.firewall import mss_clamping, tables
from tulle.host.firewall import ruleset as rules
from tulle.host.firewall.bridge_kinds import machine_bridges
from tulle.host.firewall.default_gateway import EGRESS_SETS, NO_EGRESS_SETS, Routed
from tulle.host.firewall.foreign import (
    firewalld,
    firewalld_api,
    legacy_iptables,
    outcome,
    protected_tables,
    reverse_path,
)
from tulle.host.firewall.foreign.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.foreign.allowlists import Allowlists
from tulle.host.firewall.foreign.blocked_traffic import Obstacle, Obstacles
from tulle.host.firewall.foreign.chain_policy import ChainPlan
from tulle.host.firewall.foreign.checkpoints import Traffic
from tulle.host.firewall.foreign.firewall_check import FirewallCheck
from tulle.host.firewall.foreign.firewalld_state import FirewalldState, port_options
from tulle.host.firewall.foreign.foreign_rules import ForeignRule
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.firewall.foreign.protected_tables import ProtectedTable
from tulle.host.firewall.host_access_rules import ADMITTED, MACHINES
from tulle.host.firewall.other_bridges import concerns_bridges, forget_other_bridges, route_to_other_bridges
from tulle.host.firewall.resolver_port import PrivatePorts, parse_ports
from tulle.host.firewall.ruleset import ATTACHED, PEERS, Exposed, FirewallConfig, OtherHosts, Wanted
from tulle.host.firewall.tables import OwnTables
from tulle.host.netlink import sysctl
from tulle.host.netlink.notifications import IPV6_ROUTES, ROUTES, ROUTING, Notifications
from tulle.host.netlink.route_conflicts import host_routes
from tulle.host.nftables import nft
from tulle.host.nftables.nfnetlink import FAMILIES, key_of
from tulle.host.nftables.nft import parse_networks
from tulle.host.reconcile.reconciler import Difference
from tulle.problems import Problem

log = logging.getLogger(__name__)

_KIND = "firewall"
_NO_EXPRESSION = frozenset({errno.ENOENT, errno.EOPNOTSUPP, errno.EINVAL})
"""The errors of a kernel that does not know an expression of a rule."""


class Firewall:
    """The daemon's handle on the host firewall.

    Changes are executed in the order of the calls.
    """

    def __init__(self, config: FirewallConfig) -> None:
        self.config = config
        self.tables = OwnTables()
        self._lock = asyncio.Lock()
        # The firewall starts before the objects that know these: see the ``follow_*`` methods.
        self._others: Callable[[], OtherHosts] = OtherHosts
        self._needed_hosts: Callable[[], list[str]] = list
        self._has_ipv6_containers: Callable[[], bool] = lambda: True

        # tulle's own table
        self._table = self.tables.own(tables.MAIN)
        self._wanted = Wanted()
        self._peers: frozenset[str] = frozenset()  # the addresses from which tunnelled packets are accepted
        self._attached: frozenset[str] = frozenset()  # containers that reach only DNS and ping on this host
        self.admitted: frozenset[str] = frozenset()  # see ``set_admitted``
        self._is_outdated = False  # the kernel has refused the last change of the table
        self._routes: Notifications | None = None
        self._routes_changed = False
        """A route has changed since the last comparison, and with it maybe the uplinks or subnets."""

        # Accept rules in other firewalls
        self.foreign = OtherFirewalls(config.bridge)
        self._firewalld = FirewalldState()
        self._allowlists: Allowlists | None = None  # None until the first ``_read_foreign``
        self._allowlist_inputs: object = None
        self._docker_ports = False  # see ``set_docker_ports``
        self._written_accepts: dict[str, list[ForeignRule]] = {}
        """tulle's last rules in each foreign chain. Only the loss of one of these is reported as a repair."""
        self._last_clean: Obstacles | None = None
        """``foreign.obstacles`` at the last comparison without differences. Any change of a table replaces
        that object, so while it is the same, nothing needs to be compared. None forces a comparison."""

        # What only an administrator can permit
        self.check = FirewallCheck(self.tables)
        self.strict_forward_ports: list[range] | None = None
        """With StrictForwardPorts=yes, the only ports whose DNAT firewalld accepts; otherwise None."""
        self.blocked_by: Sequence[str] = ()
        """The chains that drop all packets between containers, including legacy iptables chains."""
        self._obstacle_inputs: object = None
        """The inputs from which ``_find_obstacles`` has computed the next three lists."""
        self._bridge_drops: list[Obstacle] = []  # the rules that drop packets between containers
        self._blocked_traffic: list[Problem] = []  # the other obstacles
        self._allowlist_problems: list[Problem] = []

    async def start(self, exposed: Sequence[Exposed] = ()) -> None:
        """Load the table. Addresses and networks in a previous daemon's sets are kept.

        Raises UserError if the kernel has no nftables or rejects it.
        """
        async with self._lock:
            with _as_user_error():
                self._peers, self._attached, routed = await asyncio.to_thread(self._read_sets)
                await asyncio.to_thread(self.foreign.saved.search)  # for damaged rule files in /etc
                await asyncio.to_thread(self.foreign.read)
                # With None as the accepted traffic, the changes are all chains that have rules of tulle.
                for chain in await asyncio.to_thread(self.foreign.changes, None):
                    self._written_accepts[str(chain)] = [rule for rule in chain.actual if rule.is_ours]
                # Concurrently, because each trial waits about 12 ms for an RCU grace period.
                can_reject, can_clamp, can_rewrite, can_find_sockets, can_count = await asyncio.gather(
                    asyncio.to_thread(nft.can_reject),
                    asyncio.to_thread(mss_clamping.is_supported),
                    asyncio.to_thread(nft.can_rewrite),
                    asyncio.to_thread(nft.can_find_sockets),
                    asyncio.to_thread(nft.can_count),
                )
                admitted = await asyncio.to_thread(tables.MAIN.members, ADMITTED)
                self.admitted = frozenset(str(ip_address(key_of(member))) for member in admitted)
                comments = await asyncio.to_thread(self._table.comments) if self.config.resolver else ()
            self._docker_ports = await asyncio.to_thread(tables.DOCKER_PORTS[4].exists)
            self._wanted = Wanted(
                tuple(exposed),
                routed,
                publishes=await asyncio.to_thread(tables.PUBLISHED.exists),
                has_clients=await asyncio.to_thread(tables.CLIENTS.exists),
                can_reject=can_reject,
                can_clamp=can_clamp,
                can_rewrite=can_rewrite,
                can_find_sockets=can_find_sockets,
                resolver_ports=parse_ports(comments),
            )
            await self._load()
        if can_count and self.config.gateway is not None and not self.config.has_pods:
            self.check.start(self.config.gateway)
        routes = (ROUTES, IPV6_ROUTES)
        self._routes = Notifications(ROUTING, routes, self._route_notified, self._notifications_lost)

    async def stop(self) -> None:
        """Stop, and leave the table in place."""
        if self._routes is not None:
            self._routes.close()
        await self.check.stop()

    async def remove(self) -> None:
        """Remove the table, and tulle's rules in chains of other processes."""
        await self.stop()
        async with self._lock:
            with _as_user_error():
                await asyncio.to_thread(self._table.remove)
                await asyncio.to_thread(self.foreign.apply_to_legacy, None)  # waits for their lock
                await asyncio.to_thread(self.foreign.read)
                for plan in await asyncio.to_thread(self.foreign.changes, None):
                    with suppress(PermissionError):
                        await asyncio.to_thread(self.foreign.apply, plan, None)
                await asyncio.to_thread(firewalld_api.remove, self.config.bridge)
                await asyncio.to_thread(forget_other_bridges)

    # The inputs that the comparisons poll

    def follow_other_hosts(self, others: Callable[[], OtherHosts]) -> None:
        """Block these hosts' ports for containers."""
        self._others = others

    def follow_needed_hosts(self, addresses: Callable[[], list[str]]) -> None:
        """Report other firewalls' rules that block these hosts, of which the most important comes first."""
        self._needed_hosts = addresses

    def follow_ipv6_use(self, has_ipv6_containers: Callable[[], bool]) -> None:
        """Report rules that drop IPv6 between containers only while a container has it."""
        self._has_ipv6_containers = has_ipv6_containers

    # The inputs of tulle's table

    async def set_peers(self, addresses: Collection[str]) -> None:
        """Accept tunnelled packets from exactly these IP addresses. Raises ValueError for an invalid one."""
        wanted = frozenset(_plain(address) for address in addresses)
        async with self._lock:
            before, self._peers = self._peers, wanted
            await self._change_sets(PEERS, before, wanted)

    async def set_attached(self, addresses: Collection[str]) -> None:
        """Let exactly these addresses of containers reach only DNS and ping on this host."""
        async with self._lock:
            before, self._attached = self._attached, frozenset(addresses)
            await self._change_sets(ATTACHED, before, self._attached)

    async def set_admitted(self, addresses: Collection[str]) -> None:
        """Let exactly these IPv4 addresses of containers reach this host at their default gateway."""
        async with self._lock:
            before, self.admitted = self.admitted, frozenset(addresses)
            await self._change_sets({4: ADMITTED}, before, self.admitted)

    async def set_resolver_ports(self, ports: PrivatePorts) -> None:
        """Rewrite port 53 of these addresses: see ``resolver_port``."""
        async with self._lock:
            self._wanted = replace(self._wanted, resolver_ports=ports)
            is_outdated, self._is_outdated = self._is_outdated, True
            with _as_user_error():
                await asyncio.to_thread(self._write)
            self._is_outdated = is_outdated

    async def _change_sets(
        self, names: Mapping[int, str], before: frozenset[str], after: frozenset[str]
    ) -> None:
        if before == after:
            return
        added, removed = (list(map(ip_address, ips)) for ips in (after - before, before - after))
        try:
            await asyncio.to_thread(self._table.change_addresses, names, added, removed)
        except OSError:
            await self._load()  # writes the whole table, with its sets

    async def set_exposed(self, exposed: Sequence[Exposed]) -> None:
        """Set the host's addresses on the container network."""
        await self._change_wanted(exposed=tuple(exposed))

    async def set_publishes(self, publishes: bool) -> None:
        """Forward connections to published ports of this host to containers on any host."""
        await self._change_wanted(publishes=publishes)

    async def set_has_clients(self, has_clients: bool) -> None:
        """Forward between VPN clients and their networks."""
        await self._change_wanted(has_clients=has_clients)

    async def set_docker_ports(self, docker_ports: bool) -> None:
        """Accept the packets for Docker's ``ports``, whose addresses ``docker_user`` replaces."""
        async with self._lock:
            if docker_ports != self._docker_ports or self._is_outdated:
                self._docker_ports, self._last_clean = docker_ports, None
                await self._load()

    async def _change_wanted(self, **changes: Any) -> None:
        async with self._lock:
            before, self._wanted = self._wanted, replace(self._wanted, **changes)
            if self._is_outdated or not self._has_same_rules(before):
                await self._load()

    def _has_same_rules(self, before: Wanted) -> bool:
        """Whether the change needs no other rules, for example for another address of the same subnet."""
        if before == self._wanted:
            return True
        old_rules, new_rules = (rules.all_rules(self.config, state) for state in (before, self._wanted))
        return old_rules == new_rules and self._accepted(before) == self._accepted()

    async def set_routed(self, routed: Routed) -> None:
        """Make the host the gateway of exactly these networks. After a UserError nothing has changed."""
        async with self._lock:
            before = self._wanted
            if routed == before.routed:
                return
            self._wanted = replace(before, routed=routed)
            try:
                await self._load()
            except UserError:
                self._wanted = before
                raise

    @property
    def routed(self) -> Routed:
        """The networks whose gateway this host is."""
        return self._wanted.routed

    @property
    def resolver_ports(self) -> PrivatePorts:
        """See ``set_resolver_ports``; at first, the previous daemon's ports."""
        return self._wanted.resolver_ports

    @property
    def uplinks(self) -> Sequence[str]:
        """The bridges that connect to the underlay."""
        return self._wanted.uplinks

    @property
    def forwards(self) -> bool:
        """Whether this host forwards packets of containers."""
        return bool(self._wanted.exposed or self.routed.networks or self._wanted.publishes)

    # Reports for the status

    async def default_denies(self) -> list[str]:
        """The chains of other processes that would refuse clients by default. Raises UserError."""
        async with self._lock:
            with _as_user_error():
                await asyncio.to_thread(self.foreign.read)
                return await asyncio.to_thread(self.foreign.default_denies, "input", "forward")

    async def admission(self, source: str) -> str:
        """See ``Allowlists.admission``. Raises OSError."""
        lists = self._allowlists
        return await asyncio.to_thread(lists.admission, source) if lists is not None else ""

    def problems(self) -> list[Problem]:
        """What only an administrator can permit."""
        bridge, is_gateway = self.config.bridge, self.routed.networks and not self.config.has_pods
        return [
            *self.foreign.saved.problems(),
            *self._blocked_traffic,
            *self._allowlist_problems,
            *(self._firewalld.blocked_host_services(bridge) if is_gateway else ()),
            *(
                self._firewalld.blocked_forwarding(bridge)
                if any(each.forward for each in self._wanted.exposed)
                else ()
            ),
        ]

    async def count(self) -> outcome.Counts:
        """Read the counters of the firewall check, for ``losses``. Raises OSError."""
        exposed = sorted({exposure.address.network for exposure in self._wanted.exposed})
        return await self.check.count((self.routed, exposed), self.foreign.fingerprint)

    def losses(
        self, *traffic: Traffic, seen: Sequence[outcome.Loss] = (), versions: Collection[int] = (4, 6)
    ) -> list[Problem]:
        """Where this traffic has not passed lately, or was just ``seen`` to stop."""
        tables, found = self.foreign.tables, []
        for path, loss in {loss.path: loss for loss in (*seen, *self.check.outcome.losses())}.items():
            if path.traffic in traffic and path.version in versions:
                checks = reverse_path.without_exemption(tables, self._accepted().sources, path.version)
                found.append(outcome.describe(loss, tables, self.config.bridge, next(checks, "")))
        return list(dict.fromkeys(found))  # two paths can have the same description

    # Comparisons for the reconciler

    async def differences(self, complete: bool) -> list[Difference]:
        """What the reconciler must repair or report. Unless ``complete``, nftables may not be reread."""
        if self.foreign.saved.files:
            await asyncio.to_thread(self.foreign.saved.search)
        found = await self._rule_differences(complete)
        await self._find_obstacles()
        await self.count()
        return [*found, *self._bridge_differences()]

    async def _find_obstacles(self) -> None:
        obstacles, is_gateway = self.foreign.obstacles, bool(self.routed.networks)
        lists = self._allowlists
        hosts = self._needed_hosts() if obstacles.has_drop_rules or (lists and lists.mesh_port) else []
        has_ipv6 = obstacles.has_drop_rules and self._has_ipv6_containers()
        if (state := (obstacles, lists, hosts, is_gateway, has_ipv6)) != self._obstacle_inputs:
            self._bridge_drops = await asyncio.to_thread(obstacles.between_containers, self.config, has_ipv6)
            self._blocked_traffic = await asyncio.to_thread(
                obstacles.problems, self.config, hosts, is_gateway and not self._bridge_drops
            )
            self._allowlist_problems = await asyncio.to_thread(lists.problems, hosts) if lists else []
            self._obstacle_inputs = state

    def _bridge_differences(self) -> list[Difference]:
        """The chains that drop packets between containers before tulle's rule accepts them."""
        setting = "bridge/bridge-nf-call-ip{}tables"
        # Forward chains see packets between containers only if they are routed, or with br_netfilter.
        is_filtered = self.forwards or "1" in (sysctl.read(setting.format(family)) for family in ("", "6"))
        blocking = self._bridge_drops if is_filtered else []
        self.blocked_by = [obstacle.chain for obstacle in blocking]

        async def refuse(rule: str) -> None:
            raise UserError(f"remove {rule}, or accept traffic from and to the bridge before it")

        what = "the path between containers"
        return [
            Difference(_KIND, what, f"is blocked by a rule in {chain}", partial(refuse, rule))
            for chain, rule in blocking
        ]

    async def _rule_differences(self, complete: bool) -> list[Difference]:
        """What is wrong with tulle's table, its accept rules in foreign chains, and firewalld's settings."""
        async with self._lock:
            if self._is_outdated:
                return [Difference(_KIND, str(self._table), "lacked a change", self._reload, expected=True)]
            # No setter reports a change of the other hosts, or of the bridges to a LAN or to VMs.
            hosts_changed = self.forwards and self._others() != self._wanted.others
            if hosts_changed or await self._machine_bridges(self.uplinks) != self._wanted.machine_bridges:
                await self._load()
            elif self._last_clean and not (complete or self._routes_changed or legacy_iptables.in_use()):
                return []  # nftables has sent no notification; legacy iptables never sends one
            with _as_user_error():
                await asyncio.to_thread(self._read_foreign)
                if self.foreign.obstacles is self._last_clean and not self._routes_changed:
                    return []  # no nftables table and no route has changed
                found = await self._compare()
                self._last_clean = self.foreign.obstacles if self.foreign.is_current and not found else None
                return found

    async def _compare(self) -> list[Difference]:
        # 1. tulle's table. ``wrong`` says why it must be loaded again, such as "was removed"; "" if not.
        wrong = await asyncio.to_thread(self._table.difference)
        is_intact = not wrong  # if an intact table is loaded again below, that does not count as a repair
        if not wrong and self._routes_changed:
            self._routes_changed = False
            now = await self._uplinks(), await asyncio.to_thread(self._host_subnets)
            wrong = "" if now == (self._wanted.uplinks, self._wanted.host_subnets) else "was for other routes"
        # 2. firewalld, and other *protected* tables, which only their owner may change.
        self.strict_forward_ports = await asyncio.to_thread(firewalld.strict_forward_ports)
        protected = await asyncio.to_thread(protected_tables.read_all)
        in_firewalld = await self._firewalld.differences(
            protected.get(firewalld.TABLE), self.foreign, self.config, has_peers=bool(self._peers)
        )
        # 3. The accept rules in foreign chains. Those for output chains may need a change of tulle's table.
        accepts = await self._missing_accepts()
        missing = [(chain, rule) for chain, rule in accepts if not self._is_left_to_owner(chain, protected)]
        drops_output = any(chain.hook == "output" and chain.table.family != "bridge" for chain, _ in missing)
        if not wrong and drops_output and not self._wanted.drops_output:
            wrong = "did not mark what an output chain drops"
        if not wrong and bool(self._accepted().egress_lists) != self._wanted.has_egress_list:
            wrong = "was for another allowlist"
        table = Difference(_KIND, str(self._table), wrong, self._reload, expected=is_intact)
        # The table is last: its reload also adds the missing rules, and their plans would add them again.
        return [*(rule for _, rule in missing), *([table] if wrong else []), *in_firewalld]

    # Accept rules in foreign chains

    def _accepted(self, wanted: Wanted | None = None) -> AcceptedTraffic:
        accepted = AcceptedTraffic.of(self.config, wanted or self._wanted)
        if (lists := self._allowlists) is not None:
            accepted = replace(accepted, has_port_list=bool(lists.mesh_port), egress_lists=lists.egress)
        return replace(accepted, docker_ports=self._docker_ports)

    def _read_foreign(self) -> None:
        """Read the other firewalls, and find their allowlists. Blocking."""
        self.foreign.read()
        networks = self.routed.networks | {exposed.address.network for exposed in self._wanted.exposed}
        inputs = self.foreign.fingerprint, networks, self.config
        if inputs != self._allowlist_inputs or self._routes_changed:
            self._allowlists = Allowlists(self.foreign.tables, self.config, networks)
            self._allowlist_inputs = inputs

    async def _missing_accepts(self) -> list[tuple[ChainPlan, Difference]]:
        """The missing accept rules in chains of other processes."""
        missing = []
        for chain in await asyncio.to_thread(self.foreign.changes, self._accepted()):
            what, restore = f"the rule for tulle in the chain {chain}", partial(self._accept_in, chain)
            expected = chain.is_routine(self._written_accepts.get(str(chain), ()))  # then it is no repair
            missing.append((chain, Difference(_KIND, what, "was missing", restore, expected)))
        return missing

    def _is_left_to_owner(self, chain: ChainPlan, protected: dict[tuple[int, str], ProtectedTable]) -> bool:
        """Whether a chain is in a protected table, whose owner has rules for tulle's traffic."""
        is_firewalld = chain.table.name.startswith("firewalld")  # it has a second table during a reload
        if is_firewalld and self._firewalld.settings is not None:
            return True
        table = protected.get((FAMILIES[chain.table.family], chain.table.name))
        if table is None:
            return False
        has_ports = chain.hook in ("prerouting", "forward") or table.has_rule_for(self.config.port, "tcp")
        return has_ports and protected_tables.includes(table.interfaces, self.config.bridge)

    async def _accept_in(self, chain: ChainPlan) -> None:
        try:
            await asyncio.to_thread(self.foreign.apply, chain, self._accepted())
            self._written_accepts[str(chain)] = [rule for rule in chain.rules if rule.is_ours]
        except PermissionError:
            raise UserError(
                f"only the process that made this table may change it; {self._command_for(chain)}"
            ) from None
        except OSError as error:
            if chain.table.family != "bridge" or error.errno not in _NO_EXPRESSION:
                raise
            raise UserError(f"this kernel cannot match bridges by name; {self._command_for(chain)}") from None

    def _command_for(self, chain: ChainPlan) -> str:
        """What the user can do if the kernel does not allow changes to this chain."""
        bridge, port = self.config.bridge, self.config.port
        if chain.table.name == "firewalld":
            links = " ".join(f"--add-interface={name}" for name in (bridge, self.config.wireguard) if name)
            return (
                f"run `firewall-cmd --permanent --zone=trusted {links}`,"
                f" `firewall-cmd --permanent {port_options(port)}` and `firewall-cmd --reload`"
            )
        if chain.hook in ("prerouting", "forward") or chain.table.family == "bridge":
            return f"let it accept traffic from and to {bridge}"
        if chain.hook == "output":
            return f"let it accept TCP port {port}, UDP ports {port} to {port + 1}, and traffic to {bridge}"
        return f"let it accept TCP port {port} and UDP ports {port} to {port + 1}, and port 53 from {bridge}"

    # Loading tulle's table

    async def _reload(self) -> None:
        async with self._lock:
            await self._load()

    def _read_sets(self) -> tuple[frozenset[str], frozenset[str], Routed]:
        """The peers, attached containers and networks in the kernel."""
        members = tables.MAIN.members
        peers, attached = (
            frozenset(str(ip_address(key_of(member))) for name in names.values() for member in members(name))
            for names in (PEERS, ATTACHED)
        )
        networks, without = (parse_networks(members(sets["ip"])) for sets in (EGRESS_SETS, NO_EGRESS_SETS))
        return peers, attached, Routed(networks, without)

    async def _load(self) -> None:
        """Complete ``_wanted`` from the host's state, add missing accept rules to foreign chains, and replace
        tulle's table. The caller holds the lock. After an error, ``_is_outdated`` makes the reconciler retry.
        """
        self._is_outdated = True
        with _as_user_error():
            await asyncio.to_thread(self._read_foreign)
            uplinks = await self._uplinks()
            self._wanted = replace(
                self._wanted,
                uplinks=uplinks,
                machine_bridges=await self._machine_bridges(uplinks),
                host_subnets=await asyncio.to_thread(self._host_subnets),
                others=self._others(),
                has_egress_list=bool(self._accepted().egress_lists),
                drops_output=bool(await asyncio.to_thread(self.foreign.default_denies, "output")),
            )
            for _, missing in await self._missing_accepts():  # first, so that no packet is dropped meanwhile
                with suppress(UserError, OSError):  # the reconciler reports it
                    await missing.restore()
            await asyncio.to_thread(self._write)
        self._is_outdated = False

    def _write(self) -> None:
        machines = {key_of(member): member for member in tables.MAIN.members(MACHINES)}
        sets = self._attached, self.admitted, list(map(nft.expiring_address, machines.values()))
        self._table.write(rules.whole_table(self.config, self._peers, self._wanted, *sets))

    async def _uplinks(self) -> Sequence[str]:
        """The bridges that connect to the underlay; none if nothing is routed. It also copies the routes to
        other bridges, which DNS over TCP needs in any case."""
        uplinks = await asyncio.to_thread(route_to_other_bridges, self.config.bridge)
        return uplinks if self._wanted.routed.networks or self._wanted.exposed else ()

    def _host_subnets(self) -> Sequence[IPv4Network]:
        """See ``after_dnat.HOST_SUBNETS``. Blocking."""
        networks, own = self.routed.networks, (self.config.bridge, self.config.wireguard)
        routes = (route for route in (host_routes() if networks else ()) if route.device not in own)
        hiding = (route for route in routes if any(map(route.hides_part_of, networks)))
        return tuple(collapse_addresses(route.network for route in hiding))

    async def _machine_bridges(self, uplinks: Sequence[str]) -> Sequence[str]:
        return tuple(sorted(await asyncio.to_thread(machine_bridges, self.config.bridge, uplinks)))

    def _route_notified(self, data: bytes) -> None:
        self._routes_changed = self._routes_changed or concerns_bridges(data)

    def _notifications_lost(self) -> None:
        self._routes_changed = True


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
