"""Leads containers of this host to addresses outside through other hosts: ``tulle gateway``.

What users set holds on all hosts (``SettingsChannel``). Each host chooses among the gateways that it reaches,
and tells the kernel (``host/maps/egress.py``). The chosen host treats these packets like those of its own
containers.
"""

import asyncio
import secrets
from collections.abc import Collection, Sequence
from ipaddress import IPv4Network

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.node.runner import NodeRunner
from tulle.datapath.tables import ShortId
from tulle.errors import UserError
from tulle.features.gateways.hosts import GatewayHosts, number_of, subnet_of
from tulle.host.maps.egress import NOBODY, Destination
from tulle.host.netlink import interfaces
from tulle.host.probes.ways_out import attached_subnets
from tulle.host.vxlan.device import KernelPath
from tulle.mesh.peername import PeerName
from tulle.networks.network import SHARED, Network
from tulle.resources.channel import ID_SIZE, Gateway, check
from tulle.resources.egress import INTERNET, Subnet, contains, parse_check, parse_outside, shown
from tulle.resources.gateway_reports import GatewayReports

MAX_GATEWAYS = 256
"""Subnets with gateways, on all networks together."""


class GatewayReport(msgspec.Struct, frozen=True):
    """A gateway, for the HTTP API. ``through``: the host that leads there now; "" if none is reachable.

    ``problems``: what is wrong with the others, by host.
    """

    subnet: str
    network: str
    hosts: list[str]
    check: str
    through: str
    problems: dict[str, str]


class EgressGateways:
    """See the module."""

    def __init__(
        self, runner: NodeRunner, hosts: GatewayHosts, reports: GatewayReports, networks: IsolatedNetworks
    ) -> None:
        self._runner = runner
        self._node = runner.node
        self._hosts = hosts
        self._reports = reports
        self._networks = networks
        self._attached: Collection[Subnet] = ()
        """The subnets that this host reaches directly."""
        self._kept: Collection[Gateway] | None = None
        """Those with the choice of an earlier daemon; None before the first ``update``."""

    # -- settings of all hosts

    async def set(self, subnet: str, hosts: Sequence[str], network: str = "", machine: str = "") -> None:
        """Lead the containers of a network there through the first of these hosts that works.

        ``machine``: the address that shows whether one does. Raises UserError and StorageError.
        """
        outside = parse_outside(subnet)
        found = self._networks.get(network) if network else SHARED
        if not found.routed:
            why = "is internal" if found.internal else f"has the gateway {found.gateway}"
            raise UserError(f"the network {found.name} {why}, so its containers leave through no host")
        if (own := subnet_of(self._node, found)) is not None and contains(own, outside):
            raise UserError(f"{outside} is inside {own}, where the containers are; name a subnet outside")
        new = Gateway(
            str(outside),
            tuple(dict.fromkeys(map(self._able_host, hosts))),
            found.name,
            str(parse_check(machine, outside)) if machine else "",
        )
        check(new)
        former = self._settings_for(new.prefix, new.network)
        if not former and len(self.all()) >= MAX_GATEWAYS:
            raise UserError(f"{MAX_GATEWAYS} subnets have gateways; remove some, or name larger ones", 409)
        self._node.settings.add(secrets.token_bytes(ID_SIZE), new)
        for gateway in former:
            if gateway != new:
                self._node.settings.remove(gateway)
        await self._runner.saved()

    async def remove(self, subnet: str, network: str = "") -> None:
        """Let containers leave through their own hosts again. Raises UserError and StorageError."""
        outside = parse_outside(subnet)
        former = self._settings_for(str(outside), network)
        if not former:
            where = f"the network {network[:60]}" if network else "the shared network"
            raise UserError(f"{where} has no gateway to {shown(outside)}; `tulle gateway` lists all", 404)
        for gateway in former:
            self._node.settings.remove(gateway)
        await self._runner.saved()

    def _able_host(self, text: str) -> PeerName:
        host = self._node.mesh.find_peer(text)
        if self._hosts.is_able(host) is False:
            raise UserError(
                f"{self._hosts.name(host)} cannot be a gateway for other hosts: it runs a version before 0.6,"
                " or has no eBPF"
            )
        return host

    def _settings_for(self, prefix: str, network: str) -> list[Gateway]:
        found = self._node.settings.of_kind(Gateway)
        return [gateway for gateway in found if (gateway.prefix, gateway.network) == (prefix, network)]

    def all(self) -> list[Gateway]:
        """One for each subnet and network: the first if two sides of a partition set different ones."""
        found: dict[tuple[str, str], Gateway] = {}
        for gateway in self._node.settings.of_kind(Gateway):
            found.setdefault((gateway.prefix, gateway.network), gateway)
        return list(found.values())

    # -- this host

    def own(self) -> list[Gateway]:
        """Those that name this host."""
        return [gateway for gateway in self.all() if self._hosts.me in gateway.hosts]

    def own_networks(self) -> list[Network]:
        """The networks whose containers this host may lead out."""
        return [network for gateway in self.own() for network in self._networks_of(gateway)]

    def own_subnets(self) -> list[IPv4Network]:
        """The addresses of these containers."""
        return list(filter(None, (subnet_of(self._node, own_network) for own_network in self.own_networks())))

    async def update(self, path: KernelPath) -> None:
        """Tell the kernel which host leads to each subnet. Raises OSError.

        The choice of an earlier daemon stays until this one has heard of that host, it is gone, or a user
        names others.
        """
        self._attached = await asyncio.to_thread(_attached) if self.all() else ()
        here, kept = path.tables.self_id, set[Gateway]()
        chosen: dict[Destination, ShortId] = {}
        direct: dict[Destination, ShortId] = {}
        for gateway in self.all():
            near = [subnet for subnet in self._attached if contains(gateway.subnet, subnet)]
            for number in (number_of(self._node, network) for network in self._networks_of(gateway)):
                to = Destination(number, gateway.subnet)
                before = path.ways.gateways.written.get(to, NOBODY)
                is_old = self._kept is None or gateway in self._kept
                if is_old and before in path.tables.routes and self._hosts.is_unknown(before):
                    kept.add(gateway)
                chosen[to] = before if gateway in kept else self._id_for(gateway)
                direct |= {Destination(number, subnet): NOBODY if here is None else here for subnet in near}
        self._kept = kept
        path.ways.gateways.apply(direct | chosen)

    def _id_for(self, gateway: Gateway) -> ShortId:
        host = self._choose(gateway)
        found = None if host is None else self._hosts.id_of(host)
        return NOBODY if found is None else found

    def _choose(self, gateway: Gateway) -> PeerName | None:
        """The first reachable host whose way out works. If none does, the check itself may be at fault.

        A host that is attached to the subnet comes first for its own containers.
        """
        own = [self._hosts.me] if gateway.subnet in self._attached else []
        reachable = filter(self._hosts.is_reachable, [*own, *map(PeerName, gateway.hosts)])
        return min(reachable, key=lambda host: bool(self._problem(gateway, host)), default=None)

    def _problem(self, gateway: Gateway, host: PeerName) -> str:
        if self._hosts.is_able(host) is False:
            return "it needs version 0.6 and eBPF"
        if not self._hosts.is_reachable(host):
            return "it cannot be reached"
        report = self._reports.about(gateway.subject(host))
        return report.problem if report is not None else ""

    def _networks_of(self, gateway: Gateway) -> list[Network]:
        """Several can have its name after a partition, and none after `docker compose down`."""
        if not gateway.network:
            return [SHARED]
        live = self._node.networks.live.values() if self._node.networks is not None else ()
        return [network for network in live if network.name == gateway.network and network.routed]

    # -- for people

    def reports(self) -> list[GatewayReport]:
        """All gateways, for the HTTP API."""
        name = self._hosts.name
        return [
            GatewayReport(
                subnet="internet" if gateway.subnet == INTERNET else gateway.prefix,
                network=gateway.network,
                hosts=[name(PeerName(host)) for host in gateway.hosts],
                check=gateway.check,
                through=self._through(gateway),
                problems={
                    name(host): problem
                    for host in map(PeerName, gateway.hosts)
                    if (problem := self._problem(gateway, host))
                },
            )
            for gateway in self.all()
        ]

    def _through(self, gateway: Gateway) -> str:
        if gateway in (self._kept or ()):
            return "the same host as before"
        return "" if (chosen := self._choose(gateway)) is None else self._hosts.name(chosen)

    def problems(self) -> list[str]:
        """The gateways that do not work, a line for each subnet."""
        found = []
        for gateway, report in zip(self.all(), self.reports(), strict=True):
            reasons = "; ".join(f"{host}: {problem}" for host, problem in report.problems.items())
            if not report.through:
                found.append(f"packets {gateway.way} are dropped, as no gateway is left ({reasons})")
            elif reasons:
                found.append(f"packets {gateway.way} leave through {report.through} ({reasons})")
        return found


def _attached() -> set[Subnet]:
    """A link that is down keeps its addresses, but the default route gets its packets. Blocking."""
    return {subnet for subnet, link in attached_subnets().items() if interfaces.is_up(link)}
