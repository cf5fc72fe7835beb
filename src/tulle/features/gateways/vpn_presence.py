"""Admits VPN clients on their VPN endpoints (gateways), and routes to them from every host.

A VPN endpoint configures a WireGuard peer and registers a DNS name for each of its clients. A client has one
address, whichever endpoint it uses. The endpoint that receives its packets gossips that
(``gateway_reports``), and every host writes it to its eBPF map. The eBPF programs also learn it from the
client's packets, which needs no daemon.

A client's ``holder`` is the ID under which its address, its DNS name and the reports about it are kept.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import msgspec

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
REMOVAL_WAIT = 2.0
"""Seconds for the gossip about a removal to arrive here and to take effect, if a host asks about it."""


class _Heard(NamedTuple):
    """The WireGuard state of a client, and when it last changed."""

    peer: Peer
    since: float


class VpnPresence:
    def __init__(
        self, node: Node, hosts: GatewayHosts, reports: GatewayReports, tunnels: ClientTunnels
    ) -> None:
        self._node = node
        self._hosts = hosts
        self._reports = reports
        self._tunnels = tunnels
        self._heard: Mapping[bytes, _Heard] | None = None
        """None before the first check, whose counters are only a baseline."""
        self._applied: Mapping[ClientAddress, Report | None] = {}
        self._admitted: set[str] | None = None
        """The holders of the clients that WireGuard has; None while it has the previous daemon's clients."""
        self._changed = asyncio.Event()

    async def is_revoked(self, body: object) -> bool:
        """Whether WireGuard has none of the clients with these holders any more."""
        holders = msgspec.convert(body, list[str])
        with suppress(TimeoutError):  # the response says so
            async with asyncio.timeout(REMOVAL_WAIT):
                while self._admitted is None or not self._admitted.isdisjoint(holders):
                    self._changed.clear()
                    await self._changed.wait()
                return True
        return False

    async def admit(self, clients: Mapping[Client, Network]) -> None:
        """Make this host a VPN endpoint for exactly these clients. Raises OSError and UserError."""
        await self._tunnels.use(
            [
                Tunnel(client.key, client.interface.ip, self._segment(client, on))
                for client, on in clients.items()
            ]
        )
        self._admitted = {client.holder for client in clients}
        self._changed.set()
        self._name(clients)
        peers = await asyncio.to_thread(self._tunnels.peers) if clients else {}
        self._heard = {
            client.key: self._report(client, peers[client.key]) for client in clients if client.key in peers
        }

    def _segment(self, client: Client, network: Network) -> Segment:
        """Networks can overlap, and this host reaches its containers on all of them."""
        subnet, networks = client.interface.network, self._node.networks
        isolated = networks.live.values() if networks is not None else ()
        others = {
            other_network.range
            for other_network in isolated
            if other_network.id != network.id and other_network.range.overlaps(subnet)
        }
        return Segment(number_of(self._node, network), subnet, tuple(sorted(others)))

    def _name(self, clients: Mapping[Client, Network]) -> None:
        """Register the clients' DNS names. Each endpoint does, so a name outlasts any single endpoint."""
        names = self._node.names
        if names is None:
            return
        holders = {vpn_client.holder for vpn_client in clients}
        for holder in [
            container
            for container in names.containers()
            if holder_kind(container) is HolderKind.VPN_CLIENT and container not in holders
        ]:
            names.container_gone(holder, now())
        for client, network in clients.items():
            if not names.records_of(client.holder):
                name = f"{client.name}.{zone_of(network.name)}" if network.isolated else client.name
                names.add(client.holder, of_container(name, names.domain), client.interface.ip, now())

    def _report(self, client: Client, peer: Peer) -> _Heard:
        """Gossip that a client is here if its received bytes have grown, or that it is not connected after
        ``SILENCE``. Returns the state for the next comparison.

        Each handshake is reported again, as the client may have been at a gateway without a daemon meanwhile.
        """
        mono, me, told = now().mono, self._hosts.me, self._reports.about(client.holder)
        if self._heard is None:
            return _Heard(peer, mono)
        before = self._heard.get(client.key) or _Heard(Peer(peer.key, peer.address, None), mono)
        is_here = told is not None and (told.host, told.problem) == (me, "")
        if peer.received != before.peer.received:
            if not is_here or peer.handshake != before.peer.handshake:
                self._reports.tell(client.holder, me, "")
            return _Heard(peer, mono)
        if is_here and mono > before.since + SILENCE:
            self._reports.tell(client.holder, me, "it is not connected")
        return before

    def route_to(self, clients: Mapping[Client, Network], path: KernelPath) -> None:
        """Write the current endpoint of each of these clients to the eBPF map. Raises OSError."""
        known = {
            ClientAddress(number_of(self._node, on), client.interface.ip): client
            for client, on in clients.items()
        }
        reports = {at: self._reports.about(client.holder) for at, client in known.items()}
        written = path.container_maps.egress.clients.written
        wanted = {
            at: self._gateway(client, reports[at], written.get(at, NOBODY)) for at, client in known.items()
        }
        path.container_maps.egress.clients.apply(
            wanted, {at for at, report in reports.items() if report != self._applied.get(at)}
        )
        self._applied = reports

    def _gateway(self, client: Client, report: Report | None, before: ShortId) -> ShortId:
        """Without a report, the previous daemon's gateway stays; failing that, the first gateway is used."""
        if report is not None and report.host in client.hosts:
            found = self._hosts.id_of(PeerName(report.host))
        else:
            found = self._hosts.id_of(PeerName(client.hosts[0])) if before == NOBODY else None
        return before if found is None else found
