"""Opens the cluster's published ports on this host: reconciles its nftables DNAT rules and conntrack entries
with the plans of ``planner``.

It runs after changes of names and settings, and every few seconds, because a local process may have taken a
port meanwhile, or a firewall rule may restrict one. The kernel picks the backend of each connection: see
``resources/balancing.py``.

A previous daemon's table (``adopted``) stays unchanged until this host has learned the cluster's names.

A ``Port`` can be a range, of which this host may open only some parts. A *draining* backend keeps its
connections, but gets no new clients.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address

from tulle.errors import UserError
from tulle.features.published_ports.backend_flows import BackendFlows
from tulle.features.published_ports.local_servers import HostListeners, LocalBackends
from tulle.features.published_ports.planner import Plan, PortPlanner
from tulle.features.published_ports.port_status import MAX_PORTS, Cause, Obstacle, PortStatus
from tulle.host.concurrency.checks import Check
from tulle.host.firewall.foreign.port_rules import Restriction
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.node.node import Node
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend, Service

PAUSE = 0.05
"""Seconds in which further changes are awaited."""
CHECK_INTERVAL = 2.0
"""Seconds between two checks of the ports that local processes use."""


class PublishedPortsController:
    """Keeps the kernel's published ports equal to the plans.

    ``status`` has each port's state after the last update, and ``restrictions`` the rules of the host's own
    firewall that limit the clients of these ports.
    """

    def __init__(
        self, node: Node, planner: PortPlanner, published: PublishedPortsTable, backends: LocalBackends
    ) -> None:
        self._node, self._planner, self._published = node, planner, published
        self._listeners, self._local_backends = HostListeners(), backends
        self._flows = BackendFlows()  # deletes the conntrack entries of backends that are gone
        self._check = Check("the list of published ports", self._reconcile, debounce=PAUSE)
        self.status: Sequence[PortStatus] = ()
        self.restrictions: Sequence[Restriction] = ()

    def restrictions_of(self, port: Port, versions: Collection[int]) -> list[Restriction]:
        """How the host's firewall restricts the clients of a port or range that use these IP versions."""
        return [
            each
            for each in ([] if port.is_loopback else self.restrictions)
            if (each.ports.protocol == port.protocol and each.version in versions)
            and (each.ports.first <= port.numbers[-1] and port.number <= each.ports.last)
        ]

    def opens(self, port: Port, address: IPv4Address | IPv6Address) -> bool:
        """Whether a port that is published here is open at this address of the host."""
        return port.is_open_at(str(address)) and self._planner.open_ports.has_address(str(address))

    def conflict(self, service: Service, client: IPv4Address | IPv6Address) -> str:
        """The subnet of a backend's network that contains this external client's address; or "".

        The backend would take such a client for a neighbour, so its replies would never arrive. A host avoids
        that by SNAT only on the shared network, and on networks whose gateway it is.
        """
        if not isinstance(client, IPv4Address) or self._published.is_gateway_of(client):
            return ""
        # A backend's network is known only by its DNS zone, which several networks can share.
        zones = {target.zone for target in service.targets}
        networks = self._planner.isolated()  # by zone
        subnets = (network.range for zone in sorted(zones) for network in networks.get(zone, ()))
        return next((str(subnet) for subnet in subnets if client in subnet), "")

    def changed(self) -> None:
        self._check.request()

    async def run(self) -> None:
        """Keep the ports of this host up to date, until this is cancelled."""
        # Adopt the previous daemon's table, and retry until that succeeds.
        await Check("the list of published ports", self._published.start).finish()
        await self._check.run()

    async def _reconcile(self) -> float | None:
        """Returns the seconds until the next check; None if there are no ports, so that only changes cause
        another check."""
        await self.update()
        return CHECK_INTERVAL if self.status or self._published.ports or self._published.adopted else None

    async def catch_up(self) -> bool:
        """Update now. Returns whether the kernel has the backends that are known; ``status`` says why not."""
        return await self._check.catch_up() and not self._is_starting()

    def _is_starting(self) -> bool:
        """Whether to leave the previous daemon's table alone, because this daemon may not know all of the
        table's backends yet."""
        return self._published.adopted and self._node.names is not None and self._node.names.is_learning

    async def forget_former(self, addresses: Collection[int]) -> bool:
        """Like ``catch_up``, and close the connections of the former backends with these reused addresses."""
        self._flows.mark_reused(addresses)
        return await self.catch_up()

    async def update(self) -> None:
        """Plan all published ports, and write them to the kernel. Raises OSError and UserError."""
        services = self._planner.services()
        await self._local_backends.prepare(services)
        taken = await asyncio.to_thread(self._listeners.taken, services) if services else {}  # by processes
        self.restrictions = await self._published.find_restrictions(services) if services else ()
        await self._publish(self._planner.plans(taken, self._is_starting()))

    async def _publish(self, plans: Mapping[Port, Plan]) -> None:
        """Combine the plans of all ports, set ``status``, and write the table if it differs."""
        published = self._published
        status: list[PortStatus] = []
        wanted: dict[Port, frozenset[Backend]] = {}  # the backends for new clients, by open port or part
        draining: dict[Port, frozenset[Backend]] = {}
        neighbours: dict[IPv4Address, str] = {}  # the MAC addresses of backends on isolated networks
        for port in sorted(plans):
            plan = plans[port]
            self._flows.add(plan.addresses)
            if plan.status is not None and len(wanted) + len(plan.open_parts) > MAX_PORTS:
                status.append(PortStatus(port, plan.status.service, Obstacle(Cause.TOO_MANY)))
                continue
            if plan.status is not None:  # None if the port has only draining backends
                status.append(plan.status)
            if plan.draining:
                draining[port] = plan.draining
            wanted.update(plan.open_parts)
            neighbours.update(plan.neighbours)
        # A port that has only draining backends stays in the table, without active ones.
        wanted = dict.fromkeys(draining, frozenset[Backend]()) | wanted
        self.status = status
        if self._is_starting():
            return
        in_kernel = published.ports, published.neighbours, published.draining, published.restrictions
        if (wanted, neighbours, draining, self.restrictions) != in_kernel or published.adopted:
            try:
                await published.publish(wanted, neighbours, draining, self.restrictions)
            except (OSError, UserError) as error:
                refusal = Obstacle(Cause.FIREWALL, (str(error),))
                self.status = [replace(entry, problem=entry.problem or refusal) for entry in status]
                raise
        if self._node.names is not None:
            await self._flows.delete_stale(self._node.names.directory, published.ports, published.draining)
