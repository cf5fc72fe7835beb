"""Connects VPN clients to their networks, through the WireGuard device that the hosts use among themselves.

Sharing that device has two advantages: clients need no further port, and the key of each VPN endpoint is
already signed and revoked together with its host. Peers, routes and rules stay when the daemon stops.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import ClassVar, NamedTuple

from tulle.host.containers.bridge import RESOLVER_TABLE
from tulle.host.firewall import vpn as rules
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.firewall.table import Firewall
from tulle.host.firewall.tables import CLIENTS
from tulle.host.firewall.vpn import Segment
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.own_interfaces import device_name
from tulle.host.netlink.requests import MAIN_TABLE, Request, Rtnl
from tulle.host.netlink.reserved_subnets import METRIC
from tulle.host.netlink.values import Route
from tulle.host.reconcile.objects import KernelObject, differences, restore
from tulle.host.reconcile.reconciler import Difference
from tulle.host.wireguard.netlink import Peer, WireguardSocket
from tulle.networks.ipv6 import with_prefix

_Address = IPv4Address | IPv6Address


class Tunnel(NamedTuple):
    """A VPN client: its public key, its address, and the subnet of a container network that it may reach."""

    key: bytes
    address: IPv4Address
    segment: Segment


class ClientTunnels:
    """Keeps the WireGuard peers, routes and firewall rules of the VPN clients that connect to this host.

    It is also a ``Part`` of the kernel's reconciler, which calls ``differences`` to find what needs repair.
    """

    def __init__(self, firewall: Firewall, bridge: str) -> None:
        self.dns: tuple[str, int] | None = None
        """The address and port of this host's DNS server; None without one."""
        self._firewall = firewall
        self._bridge, self._device = bridge, device_name(bridge)
        self._tunnels: Sequence[Tunnel] | None = None
        """None until the first ``use``: the kernel still has the previous daemon's tunnels."""
        self._table = firewall.tables.own(CLIENTS)
        self._lock = asyncio.Lock()

    async def use(self, tunnels: Sequence[Tunnel]) -> None:
        """Admit exactly these VPN clients. Raises OSError and UserError."""
        async with self._lock:
            if tunnels != self._tunnels:
                await self._apply(tunnels)
                self._tunnels = tunnels

    def has_ipv6(self) -> bool:
        """Whether this host can forward IPv6 between clients and containers."""
        links = (self._bridge, self._device)
        return all(sysctl.read(f"ipv6/conf/{link}/disable_ipv6") == "0" for link in links)

    def peers(self) -> Mapping[bytes, Peer]:
        """What the kernel knows of the clients, by key. Blocking. Raises OSError."""
        return _client_peers(self._device)

    async def differences(self, complete: bool) -> list[Difference]:
        async with self._lock:
            if not (tunnels := self._tunnels):
                return []
            if await asyncio.to_thread(lambda: differences(self._describe(tunnels))):
                return [Difference("route", "the routes to VPN clients", "were changed", self._restore)]
            return []

    async def _restore(self) -> None:
        async with self._lock:
            await self._apply(self._tunnels or ())

    async def _apply(self, tunnels: Sequence[Tunnel]) -> None:
        clients: dict[Segment, list[IPv4Address]] = {}
        for tunnel in tunnels:
            clients.setdefault(tunnel.segment, []).append(tunnel.address)
        await self._table.want(rules.table(clients, self._device, self._bridge, self.dns))
        await self._firewall.set_has_clients(bool(tunnels))
        await asyncio.to_thread(restore, self._describe(tunnels))

    def _describe(self, tunnels: Sequence[Tunnel]) -> list[KernelObject]:
        """The desired kernel objects: the peers, the routes to each client, and forwarding.

        Each route is in two tables. ``RESOLVER_TABLE`` routes marked packets and DNS answers, and the
        kernel's checks of addresses use the main table.
        """
        if interfaces.index_of(self._device) is None:
            return []
        addresses = {4: frozenset[_Address](tunnel.address for tunnel in tunnels)}
        if self.has_ipv6():
            addresses[6] = frozenset(with_prefix(tunnel.address) for tunnel in tunnels)
        objects: list[KernelObject] = [
            _Peers(self._device, {tunnel.key: str(tunnel.address) for tunnel in tunnels})
        ]
        for version, ips in addresses.items():
            objects += [_Routes(self._device, version, ips, table) for table in (RESOLVER_TABLE, MAIN_TABLE)]
        if tunnels:  # turn forwarding on for the bridge, and for the WireGuard device
            objects += [Forwarding(self._bridge), Forwarding(self._bridge, link=self._device)]
        return objects


def _client_peers(device: str) -> dict[bytes, Peer]:
    if interfaces.index_of(device) is None:
        return {}
    with WireguardSocket() as wireguard:
        found = wireguard.read(device)
    return {key: peer for key, peer in found.peers.items() if peer.is_client} if found else {}


@dataclass(frozen=True, slots=True)
class _Peers:
    """A ``KernelObject``: the device has exactly these VPN clients. ``addresses`` is by public key.

    Each client is also allowed the IPv6 address that is derived from its address (``Peer.has_ipv6``).
    """

    device: str
    addresses: Mapping[bytes, str]
    kind: ClassVar[str] = "link"

    def difference(self, rtnl: Rtnl) -> str:
        peers = _client_peers(self.device)
        has_addresses = {key: peer.address for key, peer in peers.items()} == self.addresses
        return "" if has_addresses and all(peer.has_ipv6 for peer in peers.values()) else "were changed"

    def restore(self, rtnl: Rtnl) -> None:
        gone = _client_peers(self.device).keys() - self.addresses.keys()
        wanted = [Peer(key, address, endpoint=None, has_ipv6=True) for key, address in self.addresses.items()]
        with WireguardSocket() as wireguard:
            wireguard.change_peers(self.device, wanted, gone)


@dataclass(frozen=True, slots=True)
class _Routes:
    """A ``KernelObject``: the table has routes to exactly these VPN clients, for one IP ``version``."""

    device: str
    version: int
    addresses: frozenset[_Address]
    table: int
    kind: ClassVar[str] = "route"

    def difference(self, rtnl: Rtnl) -> str:
        return "" if self._in_kernel(rtnl).keys() == self.addresses else "were changed"

    def restore(self, rtnl: Rtnl) -> None:
        present = self._in_kernel(rtnl)
        rtnl.send([netlink.delete_route(present[address]) for address in present.keys() - self.addresses])
        rtnl.send([self._addition(address) for address in self.addresses - present.keys()])

    def _in_kernel(self, rtnl: Rtnl) -> dict[_Address, Route]:
        index = interfaces.index_of(self.device) or 0
        found = rtnl.dump(netlink.list_routes(self.table, index, netlink.FAMILY[self.version]))
        ours = [route for route in found if route.metric == METRIC]  # the metric marks tulle's routes
        return {ip_address(route.destination): route for route in ours}

    def _addition(self, address: _Address) -> Request:
        index = interfaces.index_of(self.device) or 0
        route = netlink.on_link_route(index, ip_network(address), table=self.table)
        return netlink.extend_route(route, metric=METRIC)
