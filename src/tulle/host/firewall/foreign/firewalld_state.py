"""Compares a running firewalld with what tulle needs, and returns the repairs and problems.

Since version 2.2, firewalld *protects* its nftables table from changes by other processes, unless it has
``NftablesTableOwner=no``. There are two cases:

- The table is protected. The module ``firewalld`` plans changes of firewalld's settings, and
  ``firewalld_api`` makes them.
- The table is unprotected. It gets tulle's accept rules like any other firewall's table, and this module only
  reports if the bridge has no zone.
"""

import asyncio
import logging

from tulle.errors import UserError
from tulle.host.firewall.foreign import firewalld, firewalld_api, protected_tables
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.firewall.foreign.protected_tables import ProtectedTable
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.nftables import nft
from tulle.host.reconcile.reconciler import Difference
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)


class FirewalldState:
    """What was last seen of firewalld. ``differences`` updates it, and the ``blocked_*`` methods read it."""

    def __init__(self) -> None:
        self.settings: firewalld.Settings | None = None
        """The cached settings; None unless they were read from a firewalld that protects its table."""
        self._table_of_settings: ProtectedTable | None = None
        """firewalld's table when ``settings`` were read. They are read again when it changes."""
        self._is_protected = False
        self._lacks_zone = False
        """Whether the bridge has no zone, and the default zone rejects containers' connections."""

    async def differences(
        self, table: ProtectedTable | None, foreign: OtherFirewalls, config: FirewallConfig, has_peers: bool
    ) -> list[Difference]:
        """The settings that firewalld lacks.

        ``table``: firewalld's table; None if that is unprotected, or does not exist. ``has_peers``: this host
        is connected to other hosts.

        The result is empty if firewalld's API is unreachable. The caller then reports firewalld's chains like
        any other firewall's.
        """
        self._is_protected = table is not None
        is_unprotected = table is None and await asyncio.to_thread(nft.exists, "firewalld")
        self._lacks_zone = is_unprotected and await asyncio.to_thread(
            firewalld.rejects_containers, config.bridge, foreign.default_denies("input")
        )
        if table is None:
            if is_unprotected:  # firewalld may have been switched to NftablesTableOwner=no
                self.settings = None
            return []
        if self.settings is None or self._table_of_settings != table:
            try:
                self.settings = await asyncio.to_thread(firewalld_api.read_settings)
                self._table_of_settings = table
            except UserError as error:
                log.debug("%s", error)
                self.settings = None
                return []
            current_tables = await asyncio.to_thread(protected_tables.read_all)
            if current_tables.get(firewalld.TABLE) != table:
                return []  # firewalld was reloading; that change causes another comparison
        # ``obstacle``: why tulle must leave the closed mesh port to the administrator; otherwise "".
        changes, obstacle = firewalld.plan(self.settings, table, config)

        async def apply() -> None:
            self.settings = None  # so that they are read again
            await asyncio.to_thread(firewalld_api.apply, changes)

        async def refuse() -> None:
            """A repair that always fails, with the commands that the administrator must run."""
            ports = port_options(config.port)
            raise UserError(
                f"{obstacle}, so you choose who may connect; with the zone of the other hosts, run"
                f" `firewall-cmd --permanent --zone=ZONE {ports}` and `firewall-cmd --reload`"
            )

        found = []
        if changes:  # ``expected``: this happens in normal operation, so the repair is not counted or logged
            found.append(Difference("firewall", "firewalld's settings", "lacked tulle", apply, expected=True))
        if obstacle and not has_peers:  # with connected peers, firewalld evidently accepts other hosts
            found.append(Difference("firewall", "firewalld's rule for tulle's ports", "is missing", refuse))
        return found

    def blocked_host_services(self, bridge: str) -> list[Problem]:
        if not self._lacks_zone:
            return []
        problem = Problem(
            Code.HOST_SERVICES_BLOCKED,
            "firewalld's default zone rejects connections from containers to services of this host",
            f"run `firewall-cmd --permanent --zone=trusted --add-interface={bridge}`"
            " (or another zone, to keep it so) and `firewall-cmd --reload`",
        )
        return [problem]

    def blocked_forwarding(self, bridge: str) -> list[Problem]:
        if (settings := self.settings) is None or not self._is_protected:
            return []
        if not (zone := firewalld.rejects_forwarding(settings, bridge)):
            return []
        policy = "firewall-cmd --permanent --policy=to-containers"
        problem = Problem(
            Code.FORWARDING_BLOCKED,
            "firewalld forwards no connections from other machines to the exposed container subnet",
            "run `firewall-cmd --permanent --new-policy=to-containers`,"
            f" `{policy} --add-ingress-zone={settings.default}`, `{policy} --add-egress-zone={zone}`,"
            f" `{policy} --set-target=ACCEPT` (or REJECT, to keep it so) and `firewall-cmd --reload`",
        )
        return [problem]


def port_options(port: int) -> str:
    """The options of `firewall-cmd` that open all of tulle's ports, for the mesh port ``port``."""
    return f"--add-port={port}/tcp --add-port={port}-{port + 1}/udp"
