"""Keeps other firewalls open for the traffic that tulle's main table accepts.

tulle adds accept rules to those of their chains that drop by default. That is impossible in a *protected*
table, which only the process that made it can change. If firewalld protects its table, tulle configures
firewalld through D-Bus instead.

An administrator may allow the mesh port only for some sources, or allow containers only some destinations.
tulle adds no accept rule that would defeat such an *allowlist*.

A ``ChainPlan`` has the ``actual`` rules of one foreign chain, and the ``rules`` that it should have.
"""

import asyncio
import errno
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

import msgspec

from tulle.errors import UserError
from tulle.host.firewall.foreign import firewalld, firewalld_api, protected_tables
from tulle.host.firewall.foreign.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.foreign.allowlists import Allowlists
from tulle.host.firewall.foreign.chain_policy import ChainPlan
from tulle.host.firewall.foreign.firewalld_state import FirewalldState, port_options
from tulle.host.firewall.foreign.foreign_rules import ForeignRule
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.firewall.foreign.protected_tables import ProtectedTable
from tulle.host.firewall.host_layout import HostLayout
from tulle.host.firewall.main_table import MainTable
from tulle.host.firewall.ruleset import FirewallConfig, Wanted
from tulle.host.nftables.nfnetlink import FAMILIES
from tulle.host.reconcile.reconciler import Difference

_NO_EXPRESSION = frozenset({errno.ENOENT, errno.EOPNOTSUPP, errno.EINVAL})
"""The errors of a kernel that does not know an expression of a rule."""


class Missing(msgspec.Struct, frozen=True):
    """What other firewalls lack: tulle's accept ``rules`` in their chains, and settings of firewalld."""

    rules: list[Difference]
    in_output_chain: bool  # one of the rules is for an output chain, and needs a mark from the main table
    firewalld_settings: list[Difference]


class AcceptRules:
    """Keeps tulle's accept rules in the other firewalls. ``Firewall`` serializes the calls.

    ``read`` takes a snapshot of the other firewalls. ``add_missing`` then adds the missing rules directly,
    while ``compare`` returns them as differences for the reconciler. Methods that ask the kernel raise
    OSError.
    """

    def __init__(self, main: MainTable, layout: HostLayout) -> None:
        self._main, self._config, self._layout = main, main.config, layout
        self.foreign = OtherFirewalls(main.config.bridge)
        self.firewalld = FirewalldState()
        self.strict_forward_ports: list[range] | None = None
        """With StrictForwardPorts=yes, the only ports whose DNAT firewalld accepts; otherwise None."""
        self.docker_ports = False  # Docker's ``ports`` need an accept rule (``accepted_traffic``)
        self.allowlists: Allowlists | None = None  # None until the first ``read``
        self._allowlist_inputs: object = None  # what ``allowlists`` was computed from
        self._written: dict[str, list[ForeignRule]] = {}
        """The rules that tulle last wrote to each foreign chain. Adding a rule is reported as a repair only
        if it is one of these, because then another process has removed it.
        """

    async def take_over(self) -> None:
        """Find the rules that a previous daemon has written."""
        await asyncio.to_thread(self.foreign.saved.search)  # for damaged rule files in /etc
        for chain in await self._chains_with_own_rules():
            self._written[str(chain)] = [rule for rule in chain.actual if rule.is_ours]

    async def remove(self) -> None:
        """Remove tulle's rules from all other firewalls."""
        # This waits for the lock of legacy iptables.
        await asyncio.to_thread(self.foreign.apply_to_legacy, accepted=None)
        for chain in await self._chains_with_own_rules():
            with suppress(PermissionError):
                await asyncio.to_thread(self.foreign.apply, chain, accepted=None)
        await asyncio.to_thread(firewalld_api.remove, self._config.bridge)

    async def _chains_with_own_rules(self) -> list[ChainPlan]:
        """The chains that have rules of tulle: those that must change if no traffic is to be accepted."""
        await asyncio.to_thread(self.foreign.read)
        return await asyncio.to_thread(self.foreign.changes, accepted=None)

    def accepted(self, wanted: Wanted | None = None) -> AcceptedTraffic:
        """The traffic that other firewalls must accept now, or if the main table's inputs were ``wanted``."""
        accepted = AcceptedTraffic.of(self._config, wanted or self._main.wanted)
        if (lists := self.allowlists) is not None:
            accepted = replace(accepted, has_port_list=bool(lists.mesh_port), egress_lists=lists.egress)
        return replace(accepted, docker_ports=self.docker_ports)

    async def read(self) -> None:
        """Read the other firewalls, and find their allowlists."""
        await asyncio.to_thread(self._read)

    def _read(self) -> None:
        self.foreign.read()
        wanted = self._main.wanted
        networks = wanted.routed.networks | {exposed.address.network for exposed in wanted.exposed}
        inputs = self.foreign.fingerprint, networks
        if inputs != self._allowlist_inputs or self._layout.routes_changed:
            self.allowlists = Allowlists(self.foreign.tables, self._config, networks)
            self._allowlist_inputs = inputs

    async def add_missing(self) -> None:
        """Add the rules that were missing at the last ``read``."""
        for chain in await self._incomplete_chains():
            with suppress(UserError, OSError):  # ``compare`` finds it again, and the reconciler reports it
                await self._accept_in(chain)

    async def compare(self) -> Missing:
        """What was missing at the last ``read``, with the repairs."""
        self.strict_forward_ports = await asyncio.to_thread(firewalld.strict_forward_ports)
        protected = await asyncio.to_thread(protected_tables.read_all)
        settings = await self.firewalld.differences(
            protected.get(firewalld.TABLE),
            self.foreign,
            self._config,
            has_peers=bool(self._main.peers.addresses),
        )
        chains = [
            each for each in await self._incomplete_chains() if not self._is_left_to_owner(each, protected)
        ]
        in_output = any(chain.hook == "output" and chain.table.family != "bridge" for chain in chains)
        return Missing([self._difference(chain) for chain in chains], in_output, settings)

    async def _incomplete_chains(self) -> list[ChainPlan]:
        return await asyncio.to_thread(self.foreign.changes, self.accepted())

    def _difference(self, chain: ChainPlan) -> Difference:
        what, restore = f"the rule for tulle in the chain {chain}", partial(self._accept_in, chain)
        # No repair is reported if normal operation explains the difference, such as a new rule of fail2ban.
        expected = chain.is_routine(self._written.get(str(chain), ()))
        return Difference("firewall", what, "was missing", restore, expected)

    def _is_left_to_owner(
        self, chain: ChainPlan, protected: Mapping[tuple[int, str], ProtectedTable]
    ) -> bool:
        """Whether the chain is in a protected table whose owner handles tulle's traffic.

        That holds if tulle configures firewalld by D-Bus, or if the table has rules for tulle's bridge and,
        in input and output chains, for the mesh port.
        """
        is_firewalld = chain.table.name.startswith("firewalld")  # it has a second table during a reload
        if is_firewalld and self.firewalld.settings is not None:  # they were read by D-Bus
            return True
        table = protected.get((FAMILIES[chain.table.family], chain.table.name))
        if table is None:
            return False
        needs_mesh_port = chain.hook not in ("prerouting", "forward")
        if needs_mesh_port and not table.has_rule_for(self._config.port, "tcp"):
            return False
        return protected_tables.includes(table.interfaces, self._config.bridge)

    async def _accept_in(self, chain: ChainPlan) -> None:
        try:
            await asyncio.to_thread(self.foreign.apply, chain, self.accepted())
            self._written[str(chain)] = [rule for rule in chain.rules if rule.is_ours]
        except PermissionError:
            remedy = _remedy(chain, self._config)
            raise UserError(f"only the process that made this table may change it; {remedy}") from None
        except OSError as error:
            if chain.table.family != "bridge" or error.errno not in _NO_EXPRESSION:
                raise
            remedy = _remedy(chain, self._config)
            raise UserError(f"this kernel cannot match bridges by name; {remedy}") from None


def _remedy(chain: ChainPlan, config: FirewallConfig) -> str:
    """What the user can do if the kernel does not allow changes to this chain."""
    bridge, port = config.bridge, config.port
    if chain.table.name == "firewalld":
        links = " ".join(f"--add-interface={name}" for name in (bridge, config.wireguard) if name)
        return (
            f"run `firewall-cmd --permanent --zone=trusted {links}`,"
            f" `firewall-cmd --permanent {port_options(port)}` and `firewall-cmd --reload`"
        )
    if chain.hook in ("prerouting", "forward") or chain.table.family == "bridge":
        return f"let it accept traffic from and to {bridge}"
    if chain.hook == "output":
        return f"let it accept TCP port {port}, UDP ports {port} to {port + 1}, and traffic to {bridge}"
    return f"let it accept TCP port {port} and UDP ports {port} to {port + 1}, and port 53 from {bridge}"
