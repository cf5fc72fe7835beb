"""The targets that an operator has configured: their IP addresses, and which of these are preferred.

Each address has a *preference*. Of two connections to one peer, both ends keep the connection whose address
has the higher preference. It is 0 for a discovered public address, 1 for a discovered private address, and 2
or more for a configured target.

The latest configuration must win, even if the current link was configured on the other host. So a new target
ranks above the earlier targets, and above ``seen``, the highest preference that any link of this host has
had. For example, after a link with preference 4, ``host connect a b`` gives ``a`` 6 and ``b`` 5.

Repeating a command must not replace a link. So if a link already uses a target's address, the connector
usually lowers the target to that link's preference again (``keep_link_preference`` in ``target_table``). But
a DNS name that is specified again may resolve to a new address by now, which must replace the link to the old
address. That takes three steps:

1. ``add`` keeps the old addresses, and saves the new, high preference as ``preference_if_moved``.
2. ``resolved`` finds a new address, restores that preference, and sets ``may_outrank_link``.
3. The connector checks for a link with a lower preference, and clears that flag.
"""

import math
from collections.abc import Iterator, Mapping, Sequence, Set

from tulle.errors import UserError
from tulle.mesh.dialing.sites import is_private
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import Target, is_ipv6, parse_target, without_zone

BOTH_FAMILIES = frozenset((False, True))  # IP versions are written as the result of ``is_ipv6``

_PUBLIC, _PRIVATE = 0, 1
"""The preference of addresses that no operator has configured."""
MIN_CONFIGURED_PREFERENCE = _PRIVATE + 1


class ConfiguredTarget:
    """One target. If it is a DNS name, it is first resolved at the monotonic time ``due``."""

    def __init__(self, target: Target, due: float, preference: int = 0) -> None:
        self.target = target
        self.preference = preference
        self.ips: tuple[str, ...] = (target.host,) if target.is_literal else ()
        """For a DNS name, its last successful lookup."""
        self.error: str | None = None
        self.resolve_at = math.inf if target.is_literal else due
        self.is_seed = False
        """Whether it only served to find the cluster. ``host add`` and ``host invite`` pick such targets."""
        self.may_outrank_link = False
        """Whether the connector still has to check for a link with a lower preference."""
        self.preference_if_moved: int | None = None
        """The preference that applies if the next lookup finds a new address. None after that lookup."""

    @property
    def hosts(self) -> int:
        """How many hosts are behind this target. An IPv4 and an IPv6 address count as one dual-stack host."""
        if len(self.ips) < 2:
            return len(self.ips)
        over_ipv6 = sum(map(is_ipv6, self.ips))
        return max(over_ipv6, len(self.ips) - over_ipv6)


class ConfiguredTargets:
    """The list of configured targets, the most preferred first, with the results of resolving their names.
    ``port`` is the default for targets without a port."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._by_text: dict[str, ConfiguredTarget] = {}
        self.own_families: Set[bool] = BOTH_FAMILIES
        """The IP versions of this host's addresses: False stands for IPv4, True for IPv6."""

    def __iter__(self) -> Iterator[ConfiguredTarget]:
        return iter(self._by_text.values())

    def add(self, texts: Sequence[str], replace: bool, seen: int, now: float) -> list[ConfiguredTarget]:
        """Add targets above all others and above the preference ``seen``, and return them.

        If a target is invalid, raises UserError and changes nothing.
        """
        targets = [parse_target(text) for text in texts]
        previous = self._by_text
        if replace:
            self._by_text = {}
        best = max([_PRIVATE, *(configured.preference for configured in self), seen])
        added = {
            target.text: ConfiguredTarget(target, due=now, preference=best + len(targets) - number)
            for number, target in enumerate(targets)
        }
        for text, configured in added.items():
            if text in previous and not configured.target.is_literal:  # a DNS name that is specified again
                configured.ips = previous[text].ips
                configured.preference_if_moved = configured.preference
        self._by_text = added | {text: kept for text, kept in self._by_text.items() if text not in added}
        return list(added.values())

    def restore_preferences(self, saved: Mapping[str, int | None], seen: int) -> None:
        """Give the targets their preferences from the previous run. Other hosts compare these numbers with
        their own, so restoring the order alone does not suffice.

        Targets without a saved preference keep their order, and move above all others and above ``seen``.
        """
        best = max(_PRIVATE, seen, *filter(None, saved.values()))
        shift = best - _PRIVATE  # ``add`` has numbered the targets upwards from ``_PRIVATE``
        for text, configured in self._by_text.items():
            configured.preference = saved.get(text) or (configured.preference + shift)

    def remove(self, text: str) -> list[Address]:
        """Remove all spellings of a target, such as ``10.0.0.7`` and ``10.0.0.7:6783``.

        Returns the target's address if it is an IP address, even if it was not configured.
        """
        try:
            target = parse_target(text)
        except UserError:
            return []  # ``add`` has refused it, too
        self._by_text = {
            name: kept
            for name, kept in self._by_text.items()
            if self._host_and_port(kept.target) != self._host_and_port(target)
        }
        return self.addresses_of(ConfiguredTarget(target, due=math.inf))

    def resolved(self, host: str, ips: Sequence[str]) -> None:
        """Process the result of a DNS lookup; ``ips`` is empty if it failed."""
        for configured in self:
            if configured.target.host == host and not configured.target.is_literal:
                configured.error = None if ips else f"the name {host} does not resolve"
                has_new_address = not set(ips) <= set(configured.ips)
                if configured.preference_if_moved and has_new_address:
                    configured.preference = configured.preference_if_moved
                    configured.may_outrank_link = True
                configured.preference_if_moved = None
                if ips:  # a failed lookup keeps the old addresses
                    configured.ips = tuple(dict.fromkeys(ips))

    def addresses(self) -> list[Address]:
        return [address for configured in self for address in self.addresses_of(configured)]

    def addresses_of(self, configured: ConfiguredTarget) -> list[Address]:
        """A target's addresses in the IP versions that this host has. If none has such a version, all of
        them."""
        usable = [ip for ip in configured.ips if is_ipv6(ip) in self.own_families] or configured.ips
        return [(ip, configured.target.port or self._port) for ip in usable]

    def preference(self, address: Address) -> int:
        matches = [configured.preference for configured in self if address in self.addresses_of(configured)]
        return max(matches, default=_PRIVATE if is_private(without_zone(address[0])) else _PUBLIC)

    def _host_and_port(self, target: Target) -> Address:
        return target.host, target.port or self._port
