"""Lets this host's own processes connect to containers, and some containers connect to their host.

A plain route to the containers' address range would have side effects. The host could no longer reach other
machines in that range, would reply to their connections on the bridge, and would choose another source
address for its replies to containers. So the firewall instead marks new connections to exactly the addresses
that containers have. ``host_access_rules`` builds the chains and sets named below, and ``HostAccessTable``
keeps the sets up to date.

From the host to a container:

1. The chain ``chosen`` gives a connection the mark ``OF_HOST`` if its destination is in the set
   ``containers``.
2. The chain ``sent`` gives each of its packets the mark ``ROUTED``, so the kernel reroutes it to the bridge.
3. The chain ``source`` applies SNAT. For TCP, the new source is a link-local address that differs between
   hosts, because two hosts that choose the same source port would otherwise break each other's connections.
   For other protocols, it is the containers' default gateway, the only address outside their subnet to which
   all containers have a route.
4. Replies return like the replies to any external client (``host/bpf/gateway.h``). The chain ``marked`` gives
   them ``ROUTED``, so that reverse-path filters find the route back to the container.

The firewall only sees packets that have some route, and a host may have no default route. So container
addresses get a *route of last resort*, in a routing table that is consulted after all others. One route
covers the cluster's address range (``describe``), and addresses on isolated networks get one each
(``route``).

From a container to the host: applications expect their host at their default gateway. If a container is in
the set ``admitted``, the chain ``marked`` gives its connections to that address ``ROUTED``, and ``input``
then lets them reach the host's services. Other containers get only DNS and ping there.

The set ``machines`` remembers other machines in the containers' range that have replied to this host, so that
`status` can report a container that takes the address of such a machine.
"""

import asyncio
from collections.abc import Iterable, Set
from ipaddress import IPv4Address, IPv6Address

from tulle.host.firewall import host_access_rules
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.firewall.host_access_rules import CONTAINERS, MACHINES
from tulle.host.firewall.table import Firewall
from tulle.host.firewall.tables import HOST_ACCESS, MAIN
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.reserved_subnets import change_routes, set_routes
from tulle.host.nftables.nfnetlink import key_of
from tulle.host.nftables.owned_table import Table
from tulle.host.reconcile.objects import KernelObject, Route
from tulle.host.reconcile.reconciler import Difference
from tulle.host.reconcile.routing_rules import RoutingRules, Rule
from tulle.networks.ipv6 import with_prefix

_ROUTING_TABLE = 6786
_LAST_RESORT = RoutingRules((Rule(_ROUTING_TABLE, incoming="lo"),), priority=32768, first=False)
"""The `ip rule` for that table. It follows the kernel's rules for ``main`` and ``default`` (32766 and 32767),
and "lo" selects the packets that this host sends itself."""


class HostAccessTable:
    """Owns the table ``tulle-host``, which works while no daemon runs. A ``reconciler.Part``.

    IPv4 addresses are passed as integers. Each container's IPv6 address is derived from its IPv4 address.
    """

    def __init__(self, firewall: Firewall, gateway: Gateway) -> None:
        self._firewall, self._gateway = firewall, gateway
        self._table = firewall.tables.own(HOST_ACCESS)
        self._lock = asyncio.Lock()
        self.addresses: set[int] = set()
        """The IPv4 addresses of the containers that this host reaches."""
        self.admitted = {int(IPv4Address(address)) for address in firewall.admitted}
        """The containers that may reach this host's services: see ``admit``."""

    async def start(self) -> None:
        """Load the table, with the addresses that a previous daemon left. Raises OSError."""
        self.addresses = await asyncio.to_thread(_members, HOST_ACCESS, CONTAINERS[4])  # the IPv4 set
        await self._load()

    async def shadowed_machines(self) -> list[IPv4Address]:
        """The container addresses from which another machine has recently replied. Raises OSError."""
        machines = await asyncio.to_thread(_members, MAIN, MACHINES) if self.addresses else set()
        return sorted(map(IPv4Address, machines & self.addresses))

    async def change(self, reached: Set[int], gone: Set[int]) -> None:
        """Add the container addresses in ``reached``, and remove those in ``gone``. Raises OSError."""
        async with self._lock:
            added, removed = reached - self.addresses, gone & self.addresses
            self.addresses |= added
            self.addresses -= removed
            if added or removed:
                new, old = _with_ipv6(added), _with_ipv6(removed)
                try:
                    await asyncio.to_thread(self._table.change_addresses, CONTAINERS, new, old)
                except OSError:  # another process has removed the table, or changed it
                    await asyncio.to_thread(self._replace)

    async def admit(self, addresses: set[int]) -> None:
        """Let exactly these containers reach this host at their default gateway. Raises UserError."""
        self.admitted = addresses
        await self._firewall.set_admitted([str(IPv4Address(address)) for address in addresses])

    async def route(self, addresses: Iterable[int]) -> None:
        """Give exactly these addresses a route of last resort. Raises OSError, UserError."""
        wanted = set(map(IPv4Address, addresses))
        await asyncio.to_thread(set_routes, bridge_index(self._gateway.bridge), _ROUTING_TABLE, wanted)

    async def change_routes(self, added: Iterable[int], removed: Iterable[int]) -> None:
        """Add and remove some routes of last resort, and keep all others."""
        changes = set(map(IPv4Address, added)), set(map(IPv4Address, removed))
        await asyncio.to_thread(change_routes, bridge_index(self._gateway.bridge), _ROUTING_TABLE, *changes)

    async def _load(self) -> None:
        async with self._lock:
            await asyncio.to_thread(self._replace)

    def _replace(self) -> None:
        port = self._firewall.config.port
        self._table.write(host_access_rules.table(self._gateway, port, _with_ipv6(self.addresses)))

    def describe(self) -> list[KernelObject]:
        """For the reconciler: the route of last resort for the whole range, and its `ip rule`."""
        bridge, whole_range = self._gateway.bridge, self._gateway.inside
        return [Route(bridge, whole_range, _ROUTING_TABLE), _LAST_RESORT] if whole_range is not None else []

    async def differences(self, complete: bool) -> list[Difference]:
        return await self._table.differences(complete, self._load)


def remove_routing_rule() -> None:
    """Remove the `ip rule` for the routes of last resort. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        _LAST_RESORT.remove(rtnl)


def _with_ipv6(addresses: Iterable[int]) -> list[IPv4Address | IPv6Address]:
    return [address for ipv4 in map(IPv4Address, addresses) for address in (ipv4, with_prefix(ipv4))]


def _members(table: Table, name: str) -> set[int]:
    return {int.from_bytes(key_of(member), "big") for member in table.members(name)}
