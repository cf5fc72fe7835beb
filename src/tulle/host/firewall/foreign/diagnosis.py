"""Reports the traffic that other firewalls block, and that only an administrator can permit.

tulle never overrides an explicit rule that drops its traffic (an *obstacle*). It finds obstacles by reading
the rules. The firewall check (``firewall_check``) also counts packets, to notice losses that the rules do not
reveal.

An *allowlist* is a set of the administrator's rules that accept only some sources or destinations, such as
`ufw allow from PEER to any port 6783`. tulle adds no accept rule for that traffic, but reports what the list
lacks.

``main.wanted`` is the desired state of tulle's own table. Its ``routed.networks`` are the container subnets
that have egress through this host, and ``exposed`` the host's addresses from `tulle daemon expose`.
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
    """The cached result of the slow search for obstacles, which is repeated only if ``inputs`` change."""

    inputs: object = None
    between_containers: Sequence[Obstacle] = ()  # rules that drop all packets on tulle's bridge
    others: Sequence[Problem] = ()  # all other obstacles, and missing entries of allowlists


class Diagnosis:
    """``Firewall`` calls ``update`` in each check of the reconciler. `status` and `trace` read ``problems``
    and ``losses``.
    """

    def __init__(self, main: MainTable, accept_rules: AcceptRules, own_tables: OwnTables) -> None:
        self._main, self._config = main, main.config
        self._accept_rules, self._foreign = accept_rules, accept_rules.foreign
        self.check = FirewallCheck(own_tables)
        self.blocked_by: Sequence[str] = ()
        """The chains that drop all packets between containers, including legacy iptables chains."""
        self._findings = _Findings()
        # The ``follow_*`` methods set these callbacks later, because the firewall starts before their owners.
        self._needed_hosts: Callable[[], list[str]] = list
        self._has_ipv6_containers: Callable[[], bool] = lambda: True

    def follow_needed_hosts(self, addresses: Callable[[], list[str]]) -> None:
        """Set the callback that lists the hosts which no rule should block, the most important first."""
        self._needed_hosts = addresses

    def follow_ipv6_use(self, has_ipv6_containers: Callable[[], bool]) -> None:
        """Set the callback that tells whether any container has IPv6. Only then are IPv6 drops reported."""
        self._has_ipv6_containers = has_ipv6_containers

    async def update(self) -> list[Difference]:
        """Search the last snapshot of the rules for obstacles, and read the counters. Raises OSError.

        Returns a difference for each chain that drops packets between containers before tulle's rule accepts
        them. tulle cannot repair that, so the difference's ``restore`` only raises an error with the remedy.
        """
        await self._find_obstacles()
        await self.count()
        # Forward chains see packets between containers only if they are routed, or with br_netfilter.
        is_filtered = self._main.wanted.forwards or _has_br_netfilter()
        blocking = self._findings.between_containers if is_filtered else ()
        self.blocked_by = [obstacle.chain for obstacle in blocking]
        what = "the path between containers"
        return [
            Difference("firewall", what, f"is blocked by a rule in {chain}", partial(_refuse, rule))
            for chain, rule in blocking
        ]

    # What the rules say

    async def _find_obstacles(self) -> None:
        obstacles, allowlists = self._foreign.obstacles, self._accept_rules.allowlists
        has_egress = bool(self._main.wanted.routed.networks)
        # Leave out the inputs that cannot matter, so that their changes do not repeat the search.
        may_block_hosts = obstacles.has_drop_rules or (allowlists and allowlists.mesh_port)
        hosts = self._needed_hosts() if may_block_hosts else []
        has_ipv6 = obstacles.has_drop_rules and self._has_ipv6_containers()
        inputs = obstacles, allowlists, hosts, has_egress, has_ipv6

        def search() -> _Findings:
            drops = obstacles.between_containers(self._config, has_ipv6)
            checks_egress = has_egress and not drops
            others = obstacles.problems(self._config, hosts, routes=checks_egress)
            unlisted = allowlists.problems(hosts) if allowlists else ()
            return _Findings(inputs, drops, [*others, *unlisted])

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
        """The shell command that adds a source to the mesh port's allowlist, or "". Raises OSError."""
        lists = self._accept_rules.allowlists
        return await asyncio.to_thread(lists.admission, source) if lists is not None else ""

    # What the counters say

    async def count(self) -> outcome.Counts:
        """Read the counters of the firewall check, for ``losses``. Raises OSError."""
        wanted = self._main.wanted
        exposed = sorted({exposure.address.network for exposure in wanted.exposed})
        return await self.check.count(
            networks=(wanted.routed, exposed), other_rules=self._foreign.fingerprint
        )

    def losses(
        self, *traffic: Traffic, seen: Sequence[outcome.Loss] = (), versions: Collection[int] = (4, 6)
    ) -> list[Problem]:
        """A problem for each place where this traffic has recently been lost, for these IP ``versions``.

        ``seen``: further losses that the caller has just observed, as `trace` does for its probes.
        """
        tables, found = self._foreign.tables, []
        by_path = {loss.path: loss for loss in (*seen, *self.check.outcome.losses())}
        for path, loss in by_path.items():
            if path.traffic in traffic and path.version in versions:
                sources = self._accept_rules.accepted().sources
                # A likely cause: an anti-spoofing rule from which tulle could not exempt the containers.
                rule_name = next(reverse_path.without_exemption(tables, sources, path.version), "")
                found.append(outcome.describe(loss, tables, self._config.bridge, reverse_path_rule=rule_name))
        return list(dict.fromkeys(found))  # two paths can have the same description


def _has_br_netfilter() -> bool:
    settings = "bridge/bridge-nf-call-iptables", "bridge/bridge-nf-call-ip6tables"
    return any(sysctl.read(setting) == "1" for setting in settings)


async def _refuse(rule: str) -> None:
    raise UserError(f"remove {rule}, or accept traffic from and to the bridge before it")
