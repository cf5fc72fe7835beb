"""Decides which network an address belongs to on this host, where isolated networks have overlapping subnets.

The host's IP stack can give an address to only one network, its *winner*. An ``AddressUse`` says that a
network needs an address here, and the first use wins (``Winners.used``). The order of uses is: local
containers, containers whose egress gateway this host is, and backends of published ports. An unused address
belongs to the default winner of its subnet (``Winners.defaults``): the first network for which this host is
an egress gateway or has VPN clients.

When an address gets a new winner, it is *moving*: nftables blocks it until nothing in the kernel refers to
its former winner. ``_reconcile`` has the steps.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv4Network

from tulle import remedies
from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.errors import UserError
from tulle.features.gateways.feature import Gateways
from tulle.features.published_ports.feature import PublishedPorts
from tulle.host.concurrency.checks import Check
from tulle.host.firewall import overlaps, tables
from tulle.host.firewall.default_gateway import Routed
from tulle.networks.endpoints import Change
from tulle.networks.network import Network
from tulle.networks.overlaps import AddressUse, Overlaps, OverlapState, Winners
from tulle.networks.zones import zone_of
from tulle.problems import Code, Problem, limited

INTERVAL = 2.0
"""Seconds between two checks while networks overlap."""
PACE = 0.05
"""The minimum seconds between two checks that changes have requested."""
CONNECT_TIMEOUT = 20.0
"""Seconds for which a new container waits for its address."""
_MAX_SHOWN = 5


class OverlappingNetworks(Feature):
    """Chooses the winners, and makes nftables, the published ports and the gateways follow them.

    ``address in self._overlaps`` tests whether an address is in the subnets of several networks.
    """

    def __init__(self, core: Core, ports: PublishedPorts, gateways: Gateways, state: OverlapState) -> None:
        self._core, self._kernel, self._node = core, core.kernel, core.runner.node
        self._ports, self._gateways = ports, gateways
        self._overlaps, self._winners = Overlaps(), Winners()
        self._shared = state
        """Read by ports and gateways. It gets new winners only after the moving addresses are blocked."""
        self._connecting: list[AddressUse] = []  # the addresses of local containers that have no endpoint yet
        self._moving: set[IPv4Address] = set()
        """The addresses with a new winner, which are blocked until the former winner's entries are gone."""
        self._table = self._kernel.tables.own(tables.OVERLAPS)
        self._was_overlapping = False  # at the last check
        self._is_started = False
        """False while a starting daemon adopts existing containers: the check does not run yet."""
        self._check = Check("the separation of overlapping networks", self._reconcile, pace=PACE)
        self._kernel.routed.narrow_by(self._egress)  # for overlapping subnets, the firewall asks this feature

    async def prepare(self) -> None:
        self.networks_changed()

    async def start(self) -> None:
        self._core.runner.spawn(self._check.run())
        self._is_started = True

    def networks_changed(self) -> None:
        before, channel = self._overlaps, self._node.networks
        self._overlaps = Overlaps(channel.overlapping_networks() if channel is not None else ())
        self._shared.overlaps = self._overlaps
        if before.networks or self._overlaps.networks:
            self._check.request()

    def shared_state_changed(self) -> None:
        if self._overlaps.networks:
            self._check.request()

    def endpoint_changed(self, change: Change) -> None:
        self.shared_state_changed()

    @asynccontextmanager
    async def reserve_addresses(
        self, network: Network, addresses: Sequence[IPv4Address]
    ) -> AsyncIterator[None]:
        """Take these addresses from other networks before a local container gets them. Raises UserError."""
        uses = [AddressUse(address, network) for address in addresses if address in self._overlaps]
        self._connecting += uses
        try:
            if uses and self._is_started and (reason := await self._catch_up()):
                raise UserError(
                    f"the network {network.name} overlaps another network, and this host cannot keep them"
                    f" apart: {reason}; try again, or {remedies.OVERLAP}",
                    503,
                )
            yield
        finally:
            for use in uses:
                self._connecting.remove(use)

    async def _catch_up(self) -> str:
        """Reconcile now, and wait for that. Returns why it has failed; "" if the kernel is up to date."""
        try:
            succeeded = await asyncio.wait_for(self._check.catch_up(), CONNECT_TIMEOUT)
        except TimeoutError:
            return "timed out"
        return "" if succeeded else self._check.error or "the daemon is not ready"

    # -- desired state

    def _local_uses(self) -> list[AddressUse]:
        """The addresses in overlapping subnets that this host's containers have, or are about to get."""
        connected = [
            AddressUse(address.ip, network)
            for network in self._overlaps.networks
            for endpoint in self._kernel.veths.endpoints.on(network)
            for address in endpoint.addresses
            if address.ip in self._overlaps
        ]
        return [use for use in self._connecting if use.network.isolated] + connected

    def _named_on(self, network: Network) -> Iterator[AddressUse]:
        """The addresses of the network's containers on all hosts, from their DNS records.

        Records have no network ID, so they are matched by the network's DNS zone. The records of
        ``foreign_hosts`` are skipped, because those hosts have containers only on another network with the
        same subnet.
        """
        if (names := self._node.names) is None:
            return
        zone = f".{zone_of(network.name)}.{names.domain.lower().rstrip('.')}."
        foreign_hosts, (first, last) = self._core.networks.channel.foreign_hosts(network), network.bounds
        for number in names.directory.named_addresses():
            keys = names.directory.at(number) if first <= number <= last else ()
            if any(key.hostname.lower().endswith(zone) and key.origin not in foreign_hosts for key in keys):
                yield AddressUse(IPv4Address(number), network)

    def _egress(self) -> Routed:
        """Which addresses in overlapping subnets may reach external networks through this host.

        That is each overlapping subnet of a network with egress (``routed``), except for the addresses that
        networks without egress use in it.
        """
        networks = self._overlaps.networks
        routed = [network for network in networks if network.routed]
        blocked = [use.address for use in self._local_uses() if not use.network.routed]
        blocked += [ip for network in networks if not network.routed for ip in network.shared_addresses]
        subnets = (subnet for network in routed for subnet in self._overlaps.subnets_of(network))
        return Routed.of(subnets, map(IPv4Network, blocked))

    def _sources(self, network: Network) -> overlaps.Sources:
        """The source addresses that this network may, and may not, use towards the host."""
        used, defaults = self._winners.used, self._winners.defaults
        own = {address for address, winner in used.items() if winner == network}
        foreign = {address for address in used.keys() - own if address in network.range}
        foreign_subnets = []
        # An unused address belongs to the first default that contains it. So this network must not use the
        # subnets that come before its own entry.
        for subnet, winner in defaults.items():
            if winner == network:
                break
            if subnet.overlaps(network.range):
                foreign_subnets.append(subnet)
        number = self._core.networks.channel.number(network)
        return overlaps.Sources(network=number, own=own, foreign=foreign, foreign_subnets=foreign_subnets)

    # -- the kernel

    async def _reconcile(self) -> float | None:
        bridge, is_overlapping = self._kernel.bridge.name, bool(self._overlaps.networks)
        neighbours = await asyncio.to_thread(overlaps.neighbours, bridge) if is_overlapping else set()
        # 1. Choose the winners, and block the addresses that move to another network.
        has_remote_containers = self._choose_winners(neighbours)
        sources = list(map(self._sources, self._overlaps.networks)) if has_remote_containers else []
        await self._write(sources)
        # 2. Let published ports and gateways follow the winners.
        self._shared.winners = self._winners
        self._ports.controller.changed()
        self._gateways.write_served()  # tells eBPF the network of each address that a gateway serves
        # 3. Delete the former winners' conntrack and neighbour entries, and unblock the addresses.
        # The published ports must have followed first, or they would create such entries again.
        if self._moving and await self._ports.controller.catch_up():
            backends = self._kernel.published.neighbours
            await asyncio.to_thread(overlaps.forget_former, bridge, self._moving, backends)
            self._moving.clear()
            await self._write(sources)
        # 4. Update which addresses have egress.
        if is_overlapping or self._was_overlapping:
            await self._kernel.routed.reconcile()
        self._was_overlapping = is_overlapping
        return INTERVAL if is_overlapping or self._moving else None

    def _choose_winners(self, neighbours: set[tuple[IPv4Address, int]]) -> bool:
        """Update ``_winners`` and ``_moving``.

        ``neighbours``: the bridge's neighbour entries, each as its address and network number. Returns
        whether this host forwards packets for other hosts' containers on overlapping networks.
        """
        has_rivals = self._overlaps.rivals_of  # true for a network whose subnet overlaps another
        local = self._local_uses()
        # The overlapping networks whose egress gateway this host is, and their containers on all hosts.
        gateway_networks = list(filter(has_rivals, self._gateways.gateways.own_networks()))
        gateway_users = [use for network in gateway_networks for use in self._named_on(network)]
        backends = self._ports.planner.uses()
        uses = [use for use in (*local, *gateway_users, *backends) if use.address in self._overlaps]
        before = self._winners
        default_winners = filter(has_rivals, self._gateways.served())  # with a gateway or VPN clients here
        winners = self._winners = Winners(uses, default_winners)
        for address in {*before.used, *winners.used}:
            former, winner = before.of(address), winners.of(address)
            if former is not None and winner is not None and winner != former:
                self._moving.add(address)
        # An address also moves if its neighbour entry is for another network than the winner. Such an entry
        # may date from before the overlap, or from a previous daemon.
        for address, number in neighbours:
            winner = winners.of(address) if address in self._overlaps else None
            if winner is not None and self._core.networks.channel.number(winner) != number:
                self._moving.add(address)
        return bool(gateway_networks) or any(use not in local for use in backends)

    async def _write(self, sources: Sequence[overlaps.Sources]) -> None:
        bridge = self._kernel.bridge
        await self._table.want(overlaps.table(bridge.name, bridge.mac, sources, self._moving))

    def problems(self) -> list[Problem]:
        """A problem for each use that has lost its address to another network's earlier use."""
        found = (
            Problem(
                Code.NETWORKS_OVERLAP,
                f"this host serves neither published ports nor an egress gateway for {address} on the network"
                f" {network.name}, because a container on {self._winners.used[address].name} has that"
                " address too",
                remedies.OVERLAP,
            )
            for address, network in self._winners.refused
        )
        return limited(found, _MAX_SHOWN, "containers have an address of another network", remedies.OVERLAP)
