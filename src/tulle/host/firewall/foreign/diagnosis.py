"""Reports the traffic that other firewalls block, and that only an administrator can permit.

tulle never overrides an explicit rule that drops its traffic (an *obstacle*). It finds obstacles by reading
the rules. The firewall ``check`` also counts packets, to notice losses that the rules do not reveal.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial

import msgspec

from tulle.errors import UserError
from tulle.host.firewall.foreign import outcome, reverse_path
from tulle.host.firewall.foreign.accept_rules import AcceptRules
from tulle.host.firewall.foreign.blocked_traffic import Obstacle
from tulle.host.firewall.foreign.checkpoints import Traffic
from tulle.host.firewall.foreign.firewall_check import FirewallCheck
from tulle.host.firewall.main_table import MainTable
from tulle.host.firewall.tables import OwnTables
from tulle.host.netlink import sysctl
from tulle.host.reconcile.reconciler import Difference
from tulle.problems import Problem


class _Findings(msgspec.Struct, frozen=True):
    """The obstacles in the rules. The search is slow, so it is repeated only for other ``inputs``."""

    inputs: object = None
    between_containers: Sequence[Obstacle] = ()
    others: Sequence[Problem] = ()


class Diagnosis:
    def __init__(self, main: MainTable, accept_rules: AcceptRules, own_tables: OwnTables) -> None:
        self._main, self._config = main, main.config
        self._accept_rules, self._foreign = accept_rules, accept_rules.foreign
        self.check = FirewallCheck(own_tables)
        self.blocked_by: Sequence[str] = ()
        """The chains that drop all packets between containers, including legacy iptables chains."""
        self._findings = _Findings()
        # The firewall starts before the objects that know these: see the ``follow_*`` methods.
        self._needed_hosts: Callable[[], list[str]] = list
        self._has_ipv6_containers: Callable[[], bool] = lambda: True

    def follow_needed_hosts(self, addresses: Callable[[], list[str]]) -> None:
        """Report other firewalls' rules that block these hosts, of which the most important comes first."""
        self._needed_hosts = addresses

    def follow_ipv6_use(self, has_ipv6_containers: Callable[[], bool]) -> None:
        """Report rules that drop IPv6 between containers only while a container has it."""
        self._has_ipv6_containers = has_ipv6_containers

    async def update(self) -> list[Difference]:
        """Search the rules that were read last, and read the counters. Returns a difference for each chain
        that drops packets between containers before tulle's rule accepts them. Raises OSError."""
        await self._find_obstacles()
        await self.count()
        setting = "bridge/bridge-nf-call-ip{}tables"
        # Forward chains see packets between containers only if they are routed, or with br_netfilter.
        forwards = self._main.wanted.forwards
        is_filtered = forwards or "1" in (sysctl.read(setting.format(family)) for family in ("", "6"))
        blocking = self._findings.between_containers if is_filtered else ()
        self.blocked_by = [obstacle.chain for obstacle in blocking]
        what = "the path between containers"
        return [
            Difference("firewall", what, f"is blocked by a rule in {chain}", partial(_refuse, rule))
            for chain, rule in blocking
        ]

    # What the rules say

    async def _find_obstacles(self) -> None:
        obstacles, lists = self._foreign.obstacles, self._accept_rules.allowlists
        is_gateway = bool(self._main.wanted.routed.networks)
        hosts = self._needed_hosts() if obstacles.has_drop_rules or (lists and lists.mesh_port) else []
        has_ipv6 = obstacles.has_drop_rules and self._has_ipv6_containers()
        inputs = obstacles, lists, hosts, is_gateway, has_ipv6

        def search() -> _Findings:
            drops = obstacles.between_containers(self._config, has_ipv6)
            others = obstacles.problems(self._config, hosts, is_gateway and not drops)
            return _Findings(inputs, drops, [*others, *(lists.problems(hosts) if lists else ())])

        if inputs != self._findings.inputs:
            self._findings = await asyncio.to_thread(search)

    def problems(self) -> list[Problem]:
        wanted, firewalld = self._main.wanted, self._accept_rules.firewalld
        found = [*self._foreign.saved.problems(), *self._findings.others]
        if wanted.routed.networks and not self._config.has_pods:
            found += firewalld.blocked_host_services(self._config.bridge)
        if any(exposed.forward for exposed in wanted.exposed):
            found += firewalld.blocked_forwarding(self._config.bridge)
        return found

    async def admission(self, source: str) -> str:
        """See ``Allowlists.admission``. Raises OSError."""
        lists = self._accept_rules.allowlists
        return await asyncio.to_thread(lists.admission, source) if lists is not None else ""

    # What the counters say

    async def count(self) -> outcome.Counts:
        """Read the counters of the firewall check, for ``losses``. Raises OSError."""
        wanted = self._main.wanted
        exposed = sorted({exposure.address.network for exposure in wanted.exposed})
        return await self.check.count((wanted.routed, exposed), self._foreign.fingerprint)

    def losses(
        self, *traffic: Traffic, seen: Sequence[outcome.Loss] = (), versions: Collection[int] = (4, 6)
    ) -> list[Problem]:
        """Where this traffic has not passed lately, or was just ``seen`` to stop."""
        tables, found = self._foreign.tables, []
        for path, loss in {loss.path: loss for loss in (*seen, *self.check.outcome.losses())}.items():
            if path.traffic in traffic and path.version in versions:
                sources = self._accept_rules.accepted().sources
                checks = reverse_path.without_exemption(tables, sources, path.version)
                found.append(outcome.describe(loss, tables, self._config.bridge, next(checks, "")))
        return list(dict.fromkeys(found))  # two paths can have the same description


async def _refuse(rule: str) -> None:
    raise UserError(f"remove {rule}, or accept traffic from and to the bridge before it")
