"""Gives systemd-resolved a DNS server address that the host's firewall permits.

The bridge's address is best, because its socket outlives a restart of the daemon. But the images of Oracle
Cloud reject 169.254.0.0/16, except for Oracle's own services (their iptables chain ``InstanceServices``). The
fallback is a loopback address. If both are blocked, systemd-resolved gets no server, so that lookups fail
instead of hanging.
"""

import asyncio
from functools import partial
from ipaddress import IPv4Address

from tulle.host.dns import resolved
from tulle.host.dns.udp import PORT
from tulle.host.firewall.foreign.blocked_traffic import Obstacles
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.firewall.resolver_port import FOR_HOST
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.reconcile.reconciler import Difference
from tulle.problems import Code, Problem

_LOOPBACK = IPv4Address(FOR_HOST)  # 127.0.53.53; the bridge's address is ``DEFAULT_RESOLVER``


class ResolvedServer:
    """Chooses the server address again whenever the firewall may have changed. A ``reconciler.Part``.

    ``has_loopback``: the DNS server also has its loopback address.
    """

    def __init__(self, settings: resolved.Resolved, firewalls: OtherFirewalls, has_loopback: bool) -> None:
        self._settings, self._firewalls = settings, firewalls
        self._has_loopback = has_loopback
        self._evaluated: Obstacles | None = None  # the firewall rules from which ``_wanted`` was chosen
        self._wanted: IPv4Address | None = DEFAULT_RESOLVER  # None: no address is permitted
        self._blocking_rule = ""  # the rule to report while ``_wanted`` is None

    async def differences(self, _complete: bool) -> list[Difference]:
        """The change for the reconciler to make if systemd-resolved has the wrong address.

        The list is empty until systemd-resolved has received tulle's other settings (``is_told``).
        """
        if not self._settings.is_told:
            return []
        if (obstacles := self._firewalls.obstacles) is not self._evaluated:
            self._wanted, self._blocking_rule = await asyncio.to_thread(self._choose, obstacles)
            self._evaluated = obstacles
        if self._wanted == self._settings.server:
            return []
        what, change = "tulle's DNS server in systemd-resolved", partial(self._settings.use, self._wanted)
        reason = f"was not {self._wanted}" if self._wanted else "was blocked"
        # ``expected``: this is normal operation, so it is neither counted nor logged as a repair.
        return [Difference(kind="link", what=what, wrong=reason, restore=change, expected=True)]

    def _choose(self, obstacles: Obstacles) -> tuple[IPv4Address | None, str]:
        """The first permitted address; or None, and the firewall rule that blocks the bridge's address."""
        blocking_rule = obstacles.to_local_server(DEFAULT_RESOLVER, PORT)
        if not blocking_rule:
            return DEFAULT_RESOLVER, ""
        has_alternative = self._has_loopback and not obstacles.to_local_server(_LOOPBACK, PORT)
        if has_alternative and resolved.can_ask_loopback():
            return _LOOPBACK, ""
        return None, blocking_rule

    def problems(self) -> list[Problem]:
        if not self._blocking_rule or not self._settings.is_told:
            return []
        facts = f"{self._blocking_rule} blocks this host's lookups of container names at {DEFAULT_RESOLVER}"
        example = f"iptables -I OUTPUT -o lo -d {DEFAULT_RESOLVER} -j ACCEPT"
        remedy = f"accept them before it, as with `{example}`, and add that rule to the saved firewall"
        return [Problem(Code.FIREWALL_RULE_BLOCKS, facts, remedy)]
