"""Turns on IP forwarding for containers, without making the host a router between its other networks.

tulle never changes the global setting ``net.ipv4.ip_forward``, because Docker sets its forward policy to drop
only if it turns that setting on itself. If the setting is already on, Docker before 28 leaves containers'
unpublished ports open (``setupIPForwarding`` in moby 27's bridge driver).

``Forwarding`` turns forwarding on for each interface instead. That alone would also let the host route
between, say, two LANs. So the nftables table ``tulle-no-router`` drops packets between the interfaces that
did not forward before. The table's set of these interfaces also tells ``turn_off`` what to undo. Once another
process turns the global setting on, ``NoRouter`` removes the table.

IPv6 has only one setting for all interfaces. So if tulle turns it on, a second such table lists all of the
host's other interfaces.

A "link" here is a network interface, and a ``version`` is an IP version.
"""

import asyncio
import os
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address, IPv6Network
from typing import ClassVar

from tulle.host.firewall.bridge_kinds import local_bridges
from tulle.host.firewall.tables import NO_ROUTER, OwnTables
from tulle.host.netlink import interfaces, ipv6_forwarding, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.own_interfaces import is_container_veth
from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import DROP, match, meta
from tulle.host.nftables.nfnetlink import key_of, text_of
from tulle.host.reconcile.reconciler import Difference

_LINKS = "links"
_GLOBAL = "ipv4/ip_forward"
_INTERNET_ADDRESS = IPv4Address("192.0.2.1")  # any outside address, to find the default route


@dataclass(frozen=True, slots=True)
class Forwarding:
    """The sysctls that let this host forward between one of tulle's interfaces and all other interfaces.

    That interface is ``link``, or tulle's ``bridge`` if ``link`` is empty. This is a ``KernelObject``.
    """

    bridge: str
    link: str = ""
    kind: ClassVar[str] = "sysctl"

    def __str__(self) -> str:
        return f"forwarding from and to {self.link or self.bridge}"

    def difference(self, rtnl: Rtnl) -> str:
        settings = [*map(_sysctl_of, self._needed(rtnl)), ipv6_forwarding.SETTING]
        off = [setting for setting in settings if sysctl.read(setting) == "0"]
        return f"was turned off (net/{off[0]})" if off else ""

    def restore(self, rtnl: Rtnl) -> None:
        """Turn forwarding on for all links, or on a router only for the needed links."""
        links = self._needed(rtnl)
        lacks_ipv6 = sysctl.read(ipv6_forwarding.SETTING) == "0"  # one setting for all links
        if not is_router():  # otherwise another process owns the settings of the other links
            links = [link for link in os.listdir("/proc/sys/net/ipv4/conf") if link != "all"]
            # Block forwarding between the host's other links first, and only then turn their sysctls on.
            others = list(filter(self._is_foreign, links))
            _add_to_table(4, [link for link in others if sysctl.read(_sysctl_of(link)) == "0"])
            _add_to_table(6, others if lacks_ipv6 else ())
        sysctl.write({setting: "1" for setting in map(_sysctl_of, links) if sysctl.read(setting) == "0"})
        if lacks_ipv6:
            ipv6_forwarding.turn_on()

    def _needed(self, rtnl: Rtnl) -> list[str]:
        """The links that must forward: tulle's own, and the link of the default route."""
        route = rtnl.get(netlink.find_route(_INTERNET_ADDRESS))
        uplink = interfaces.name_of(route.link) if route is not None else None
        return list(dict.fromkeys(filter(None, (self.link or self.bridge, uplink))))

    def _is_foreign(self, link: str) -> bool:
        """Whether this is a link that tulle does not own. "default" is the template for new links."""
        is_own_device = link == self.bridge or link.startswith(f"{self.bridge}-")  # such as tulle-wg
        return not (is_own_device or is_container_veth(link) or link == "default")


class NoRouter:
    """Restores the tables that stop forwarding between the host's other interfaces. A ``reconciler.Part``.

    It removes the tables once another process makes this host a router.
    """

    def __init__(self, own_tables: OwnTables) -> None:
        self._tables = {version: own_tables.own(table) for version, table in NO_ROUTER.items()}
        self._known: dict[int, set[str]] = {version: set() for version in NO_ROUTER}
        """The links that were seen in the table of each IP version."""

    async def differences(self, complete: bool) -> list[Difference]:
        if not complete:  # there was no notification since the last check
            return []
        found = []
        for version, table in self._tables.items():
            if wrong := await asyncio.to_thread(self._difference, version):
                write_table = partial(_add_to_table, version, self._known[version], write=table.write)
                restore = partial(asyncio.to_thread, write_table)
                found.append(Difference("firewall", str(table), wrong, restore))
        return found

    def _difference(self, version: int) -> str:
        """Update what the table should contain, or remove it. Returns how it differs from that, or ""."""
        table, known = self._tables[version], self._known[version]
        if is_router():
            table.remove()
            known.clear()
        elif added := _links_in_table(version) - known:
            # ``Forwarding`` has added these links, possibly in a previous daemon. Expect them from now on.
            known |= added
            table.expect(_commands(version, known))
        return table.difference()


def turn_off() -> None:
    """Undo ``Forwarding``, but leave the sysctls on if other software needs them by now.

    Blocking. Raises OSError and UserError.
    """
    for version, table in NO_ROUTER.items():
        if links := _links_in_table(version):
            settings = map(_sysctl_of, [*links, "default"]) if version == 4 else [ipv6_forwarding.SETTING]
            if not is_router():
                sysctl.write(dict.fromkeys(settings, "0"))
            table.remove()
    # Even without a table, IPv6 forwarding may still be on only because of tulle.
    if ipv6_forwarding.is_only_ours() and not _has_ipv6_bridge():
        sysctl.write({ipv6_forwarding.SETTING: "0"})


def _has_ipv6_bridge() -> bool:
    """Whether a local bridge has an IPv6 subnet.

    Its container engine may rely on the IPv6 forwarding that tulle turned on, without writing the sysctl.
    """
    subnets = (subnet for subnet in local_bridges() if isinstance(subnet, IPv6Network))
    return any(not (subnet.is_link_local or subnet.is_multicast) for subnet in subnets)


def is_router() -> bool:
    """Whether another process has turned ``net.ipv4.ip_forward`` on."""
    return sysctl.read(_GLOBAL) != "0"


def _sysctl_of(link: str) -> str:
    return f"ipv4/conf/{link}/forwarding"


def _links_in_table(version: int) -> set[str]:
    return {text_of(key_of(member)) for member in NO_ROUTER[version].members(_LINKS)}


def _add_to_table(
    version: int, more: Iterable[str], write: Callable[[list[nft.Command]], None] = nft.apply_here
) -> None:
    """Write the table again, with its current links and ``more``. Without any links, do nothing."""
    if links := _links_in_table(version).union(more):
        write(_commands(version, links))


def _commands(version: int, links: Collection[str]) -> list[nft.Command]:
    """The commands for a table that drops packets between any two different ``links``.

    A link is not blocked from itself: with ``br_netfilter``, frames within a bridge pass the table too, with
    that bridge as both the input and the output link.
    """
    chain = nft.Chain("forward", "forward")  # its name and its hook
    out = meta("oifname")
    rules = []
    for link in sorted(links):
        between = [match(meta("iifname"), link), match(out, link, "!="), match(out, f"@{_LINKS}"), DROP]
        rules.append((chain.name, "until net.ipv4.ip_forward is 1", between))
    return NO_ROUTER[version].commands([chain], rules, [nft.Set(_LINKS, "ifname", sorted(links))])
