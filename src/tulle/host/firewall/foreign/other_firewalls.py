"""Reads the tables of the host's other firewalls, from nftables and legacy iptables, and applies tulle's
accept rules to them.
"""

from tulle.host.firewall.foreign import chain_policy, foreign_chains, legacy_iptables
from tulle.host.firewall.foreign.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.foreign.blocked_traffic import Obstacles
from tulle.host.firewall.foreign.chain_policy import ChainPlan
from tulle.host.firewall.foreign.foreign_rules import ForeignTable
from tulle.host.firewall.foreign.saved_rules import SavedRules
from tulle.host.nftables.nfnetlink import NftSocket


class OtherFirewalls:
    """A snapshot of all other firewalls' tables. ``bridge``: tulle's bridge.

    ``read`` updates the snapshot, ``changes`` finds the chains in which tulle's accept rules are wrong, and
    ``apply`` corrects one of them. All methods block, and raise OSError.
    """

    def __init__(self, bridge: str) -> None:
        self._bridge = bridge
        self._generation = b""  # the kernel's change counter of nftables, at the last ``read``
        self._nftables: list[foreign_chains.NftTable] = []
        self._legacy: list[legacy_iptables.LegacyTable] = []
        self.is_current = True
        """False if the legacy tables were locked at the last ``read``.

        ``tables`` then keeps their earlier contents, and ``changes`` leaves them out.
        """
        self.tables: list[ForeignTable] = []
        self.obstacles = Obstacles([])
        """Finds the rules in ``tables`` that drop a sample packet. It is a new object after each change of
        any table, including tulle's own.
        """
        self.fingerprint = 0
        """A hash of the rules in ``tables``. Changes of tulle's own tables do not affect it."""
        self.saved = SavedRules()  # finds saved firewall files that have a damaged accept rule of tulle

    def read(self) -> None:
        """Update the snapshot. nftables is read only if the kernel has counted a change."""
        with NftSocket() as kernel:
            generation = kernel.generation()
        legacy = legacy_iptables.read_unless_locked() if legacy_iptables.in_use() else []
        self.is_current = legacy is not None
        nftables_changed = generation != self._generation
        legacy_changed = legacy is not None and legacy != self._legacy  # None: they are locked
        if not (nftables_changed or legacy_changed):
            return
        if nftables_changed:
            self._nftables = foreign_chains.read_tables(self._bridge, self._nftables)
            self._generation = generation
        if legacy is not None:
            self._legacy = legacy
        self.tables = [*self._nftables, *self._legacy]
        self.obstacles = Obstacles(self.tables)
        self.fingerprint = hash(tuple(table.fingerprint() for table in self.tables))
        self.saved.notice(self.tables)

    def changes(self, accepted: AcceptedTraffic | None) -> list[ChainPlan]:
        """A plan for each chain in which tulle's accept rules differ from ``accepted``. With None, the plans
        remove all these rules.
        """
        tables = self.tables if self.is_current else self._nftables
        return [plan for table in tables for plan in chain_policy.plans(table, accepted) if plan.differs]

    def apply(self, plan: ChainPlan, accepted: AcceptedTraffic | None) -> None:
        """Correct the chain of this plan; for a legacy table, correct all legacy chains."""
        if not isinstance(plan.table, legacy_iptables.LegacyTable):
            foreign_chains.apply(plan, accepted, self._bridge)
        else:
            self.apply_to_legacy(accepted)

    def apply_to_legacy(self, accepted: AcceptedTraffic | None) -> None:
        """Bring all legacy chains up to date. They are read again, because legacy rules are addressed by
        numbers, which every change shifts.
        """
        for table in legacy_iptables.read_tables():
            for plan in chain_policy.plans(table, accepted):
                if plan.differs:
                    legacy_iptables.apply(plan)

    def default_denies(self, *hooks: str) -> list[str]:
        """The chains with these hooks that drop the IP packets that no rule accepts."""
        return [
            table.chain_name(base.name)
            for table in self.tables
            for base in table.base_chains
            if base.hook in hooks and table.family != "bridge" and chain_policy.needs_accepts(table, base)
        ]
