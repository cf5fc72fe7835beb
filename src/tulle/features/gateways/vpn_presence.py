"""Admits VPN clients on their VPN endpoints, and routes to the clients from every host.

A VPN endpoint, also called a gateway, configures a WireGuard peer and registers a DNS name for each of its
clients (``admit``). A client has several VPN endpoints to choose from, but only one address, so all hosts
must know which one it uses. The VPN endpoint that receives the client's packets gossips a report
(``gateway_reports``), and every host writes that VPN endpoint to its eBPF map (``route_to``). The eBPF
programs also learn the VPN endpoint from the client's packets, which works without a daemon.

A client's ``holder`` is the ID under which its address, its DNS name and the reports about it are kept.
"""

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

from tulle.core.node.rpc import await_gossip
from tulle.core.node.runner import now
from tulle.datapath.tables import ShortId
from tulle.features.gateways.hosts import GatewayHosts, number_of
from tulle.host.firewall.vpn import Segment
from tulle.host.maps.egress import NOBODY, ClientAddress
from tulle.host.vxlan.device import KernelPath
from tulle.host.wireguard.netlink import Peer
from tulle.host.wireguard.vpn import ClientTunnels, Tunnel
from tulle.mesh.peername import PeerName
from tulle.names.catalog import HolderKind, holder_kind
from tulle.names.hostname import of_container
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.node.node import Node
from tulle.resources.gateway_reports import GatewayReports, Report
from tulle.resources.vpn import Client

SILENCE = 60.0
"""Seconds without a packet after which a client is disconnected. A connected client sends more often."""


class _Activity(NamedTuple):
    """The WireGuard state of a client, and when it last changed."""

    peer: Peer  # the client as a WireGuard peer, with its received bytes and its last handshake
    since: float  # on the monotonic clock


class VpnPresence:
    """Call ``admit`` and ``route_to`` periodically: they also notice which clients are connected."""

    def __init__(
        self, node: Node, hosts: GatewayHosts, reports: GatewayReports, tunnels: ClientTunnels
    ) -> None:
        self._node = node
        self._hosts = hosts
        self._reports = reports
        self._tunnels = tunnels
        self._activity: Mapping[bytes, _Activity] | None = None
        """By the client's key. None before the first check, whose counters are only a baseline."""
        self._applied: Mapping[ClientAddress, Report | None] = {}
        """The reports that the eBPF map was last written from."""
        self._admitted: set[str] | None = None
        """The holders of the clients that WireGuard has; None while it has the previous daemon's clients."""

    async def is_revoked(self, holders: list[str]) -> bool:
        """The RPC handler that tells whether WireGuard has dropped all clients with these holders.

        It waits briefly, because the request can overtake the gossip that removes the clients.
        """
        return await await_gossip(lambda: self._admitted is not None and self._admitted.isdisjoint(holders))

    async def admit(self, clients: Mapping[Client, Network]) -> None:
        """Make this host a VPN endpoint for exactly these clients. Raises OSError and UserError."""
        await self._tunnels.use([self._tunnel(client, network) for client, network in clients.items()])
        self._admitted = {client.holder for client in clients}
        self._register_names(clients)
        peers = await asyncio.to_thread(self._tunnels.peers) if clients else {}
        self._activity = {
            client.key: self._report_activity(client, peers[client.key])
            for client in clients
            if client.key in peers
        }

    def _tunnel(self, client: Client, network: Network) -> Tunnel:
        """A client's tunnel. It lists the other networks that overlap the client's subnet, which the firewall
        must block: this host has routes to them too.
        """
        subnet, networks = client.interface.network, self._node.networks
        isolated = networks.live.values() if networks is not None else ()
        others = {
            other.range for other in isolated if other.id != network.id and other.range.overlaps(subnet)
        }
        segment = Segment(number_of(self._node, network), subnet, tuple(sorted(others)))
        return Tunnel(client.key, client.interface.ip, segment)

    def _register_names(self, clients: Mapping[Client, Network]) -> None:
        """Register the clients' DNS names. Each endpoint does, so a name outlasts any single endpoint."""
        names = self._node.names
        if names is None:
            return
        current = {client.holder for client in clients}
        for holder in list(names.containers()):  # all holders of names on this host
            if holder_kind(holder) is HolderKind.VPN_CLIENT and holder not in current:
                names.container_gone(holder, now())
        for client, network in clients.items():
            if not names.records_of(client.holder):
                name = f"{client.name}.{zone_of(network.name)}" if network.isolated else client.name
                names.add(client.holder, of_container(name, names.domain), client.interface.ip, now())

    def _report_activity(self, client: Client, peer: Peer) -> _Activity:
        """Gossip whether a client is connected here, and return its state for the next comparison.

        A client is connected when its count of received bytes grows, and disconnected after ``SILENCE``. Each
        new handshake is reported again, because the client may meanwhile have used another VPN endpoint,
        which could not report that if its daemon was down.
        """
        mono, me = now().mono, self._hosts.me
        reported = self._reports.about(client.holder)
        if self._activity is None:  # the first check: the counters may be old
            return _Activity(peer, mono)
        # A new client is compared with a peer that has received nothing yet.
        before = self._activity.get(client.key) or _Activity(
            Peer(peer.key, peer.address, endpoint=None), since=mono
        )
        is_reported_here = reported is not None and reported.host == me and not reported.problem
        if peer.received != before.peer.received:
            if not is_reported_here or peer.handshake != before.peer.handshake:
                self._reports.publish(client.holder, me, problem="")
            return _Activity(peer, mono)
        if is_reported_here and mono > before.since + SILENCE:
            self._reports.publish(client.holder, me, problem="it is not connected")
        return before

    def route_to(self, clients: Mapping[Client, Network], path: KernelPath) -> None:
        """Write the current endpoint of each of these clients to the eBPF map. Raises OSError."""
        table = path.container_maps.egress.clients
        reports: dict[ClientAddress, Report | None] = {}
        wanted: dict[ClientAddress, ShortId] = {}
        for client, network in clients.items():
            address = ClientAddress(number_of(self._node, network), client.interface.ip)
            reports[address] = self._reports.about(client.holder)
            wanted[address] = self._gateway(client, reports[address], table.written.get(address, NOBODY))
        # A new report also overwrites what the eBPF programs have learned from the client's packets.
        reported_anew = {
            address for address, report in reports.items() if report != self._applied.get(address)
        }
        table.apply(wanted, again=reported_anew)
        self._applied = reports

    def _gateway(self, client: Client, report: Report | None, before: ShortId) -> ShortId:
        """The short id of the VPN endpoint to which a client's packets go.

        That is the host in the ``report``. Without a usable report, it is ``before``: the entry that the eBPF
        map has now, perhaps from the previous daemon, or ``NOBODY`` if it has none. Without either, it is the
        first of the client's VPN endpoints (``client.hosts``).
        """
        if report is not None and report.host in client.hosts:
            found = self._hosts.id_of(PeerName(report.host))
        elif before == NOBODY:
            found = self._hosts.id_of(PeerName(client.hosts[0]))
        else:
            return before
        return before if found is None else found  # None: that host's short id is not known
