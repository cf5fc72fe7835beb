"""Completes a container's network setup after Docker's ``Join`` call, with what a driver cannot ask Docker to
do, such as interface names and routes. Each step can be repeated.

Docker reveals a container in two stages. First it moves the interface into an anonymous namespace
(``finish_interface``). Later its API describes the container (``finish_container``).
"""

import errno
from functools import partial
from ipaddress import IPv4Address, IPv4Network

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo
from tulle.core.containers.renumbering import renumber
from tulle.errors import UserError
from tulle.host.concurrency.checks import RETRY_DELAY
from tulle.host.containers import multicast_route, netns_lookup, veth
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.mac_change import change_mac
from tulle.host.netlink.requests import on_link_route, prepend_route
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoint
from tulle.networks.ranking import ranked
from tulle.runtimes.docker.plugin.containers.interface_naming import InterfaceNaming
from tulle.runtimes.docker.plugin.containers.mapped_addresses import MappedAddresses
from tulle.runtimes.docker.plugin.containers.port_redirects import PortRedirects
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords
from tulle.runtimes.docker.rechecks import Rechecks


class Finisher:
    """Runs these steps, and owns the helpers for interface names, hosts files and ports.

    ``prefix``: the interfaces' name without its number. ``resolver``: the host's address on every tulle
    network, which is both DNS server and default gateway.
    """

    def __init__(
        self,
        containers: Containers,
        networks: NetworkRecords,
        prefix: str,
        resolver: IPv4Address | None,
    ) -> None:
        self._containers, self._veths = containers, containers.veths
        self._networks, self._resolver = networks, resolver
        self.naming = InterfaceNaming(networks, prefix)
        self.hosts_files = MappedAddresses(containers.inventory, networks)
        self.ports = PortRedirects(containers, resolver, default_route_moved=self.default_route_moved)
        self.shared_routes: dict[str, IPv4Network] = {}
        """By host-side veth: a route to the host that another interface of the container has too. Docker
        would refuse it as a duplicate, so the driver puts it here, and ``finish_interface`` adds it."""
        self._rechecks = Rechecks("the interface at")  # in messages, the veth's name follows
        containers.inventory.listeners.append(self._container_changed)
        containers.veths.events.disturbed.subscribe(  # for example, an interface was set down and up
            Subscriber.DOCKER_FINISHER,
            lambda endpoint: self._rechecks.request(self._restore_gateway_route, endpoint.veth),
        )

    async def stop(self) -> None:
        await self.ports.stop()
        await self._rechecks.stop()

    async def finish_interface(self, endpoint: Endpoint) -> None:
        """Docker has moved an interface into its container, and is setting it up."""
        self.hosts_files.correct(endpoint)
        await self.naming.finish(endpoint, wait=True)
        if (route := self.shared_routes.pop(endpoint.veth, None)) is not None:
            await self._veths.moved_interfaces.complete(endpoint.veth)  # waits for Docker to set it up
            append_route = partial(on_link_route, network=route, yielding=True)  # behind the existing route
            await self._veths.send_inside(endpoint, append_route)

    async def before_first_process(self, endpoint: Endpoint) -> None:
        """Finish the hosts file, interface name, ports and multicast route while Docker waits for the driver.
        Docker 28 has set up the interface by now; earlier engines have not moved it yet.
        """
        self.hosts_files.correct(endpoint)
        await self.naming.finish(endpoint)
        await self.ports.wait_for(endpoint)
        await self._leave_multicast_to_lan(endpoint.veth)  # applications join their groups only once

    async def default_route_moved(self, endpoint: Endpoint) -> None:
        """Move the multicast route to the interface that now has the default route. This happens at no
        other time, so that a multicast route that the container has set itself stays.
        """
        siblings = [
            sibling
            for sibling in self._veths.endpoints.beside(endpoint.container)
            if (record := self._networks.find(sibling.docker_network_id)) is not None and record.multicast
        ]
        if len(siblings) > 1:
            await multicast_route.follow_default_route(siblings)

    def _container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        self.finish_container(after)
        if after is None:  # it was removed
            return
        if before is not None and before.interfaces == after.interfaces:
            return
        has_other_driver = any(self._veths.endpoints.at(each.veth) is None for each in after.interfaces)
        if len(after.interfaces) > 1 and has_other_driver:
            for endpoint in self._containers.inventory.endpoints_of(after):
                self._rechecks.request(self._leave_multicast_to_lan, endpoint.veth)

    def finish_container(self, container: ContainerInfo | None) -> None:
        """Apply Docker's description. The first DNS query may be waiting for it, so the steps that enter the
        container continue in the background, each with its own retries."""
        if container is None:
            return
        for interface in container.interfaces if container.runs else ():
            endpoint = self._veths.endpoints.at(interface.veth)
            if endpoint is not None and self._has_wrong_mac(endpoint, interface.mac):
                self._rechecks.request(self._correct_mac, endpoint.veth)
        self.hosts_files.correct_container(container)
        self.ports.follow(container.id)

    async def _leave_multicast_to_lan(self, veth_name: str) -> None:
        """Let multicast follow the container's default route if that is on a LAN, as with macvlan."""
        endpoint = self._veths.endpoints.at(veth_name)
        if endpoint is not None and endpoint.container.namespace:
            await multicast_route.follow_default_route([endpoint], only_to_lan=True)

    async def _restore_gateway_route(self, veth_name: str) -> None:
        """After a link was down, route the gateway's address over the container's first-ranked network again.

        All tulle networks have the same gateway address, so `ip route add default` would otherwise choose
        another network. The ranking is Docker's: its first network with egress has the default route.
        """
        endpoint = self._veths.endpoints.at(veth_name)
        if endpoint is None or self._resolver is None:
            return
        container = self._containers.inventory.of(endpoint)
        if container is None or container.has_port_bindings:  # ``ports`` have their own gateway
            return
        siblings = self._veths.endpoints.beside(endpoint.container)
        routed = [sibling for sibling in siblings if sibling.engine == DOCKER_NETWORK and sibling.has_egress]
        if len(routed) > 1 and ranked(routed, container.ranks)[0].veth == veth_name:
            route = partial(prepend_route, destination=IPv4Network(self._resolver))
            await self._veths.send_inside(endpoint, route)

    def _has_wrong_mac(self, endpoint: Endpoint, dockers_mac: str) -> bool:
        """Whether the interface's MAC address must be corrected, for one of two reasons.

        Docker has set another address, as when Portainer reuses a previous container's address. Or the number
        that identifies the network in its MAC addresses has changed during the start, after a collision
        with another network's number.
        """
        return dockers_mac not in ("", endpoint.mac) or bool(self._containers.networks.outdated_mac(endpoint))

    async def _correct_mac(self, veth_name: str) -> float | None:
        """Correct both cases of ``_has_wrong_mac``.

        This must wait until the container runs: Docker 28 fails the start if the MAC address changes during
        the setup (``advertiseAddrs`` in moby's libnetwork/osl/interface_linux.go).

        Returns the seconds until a retry, or None if nothing is left to do.
        """
        # First update ``endpoint.mac`` if its network number is outdated. Then set it on the interface.
        current = self._veths.endpoints.at(veth_name)
        await renumber(self._containers, [] if current is None else [current])
        async with self._veths.locked(veth_name) as endpoint:
            index = await veth.index_inside(veth_name)  # of the interface in the container
            if endpoint is None or not endpoint.container.reference or index is None:
                return None  # the endpoint or its veth is gone, or its namespace is not known
            if index == 0:  # the link is down
                return RETRY_DELAY
            work, changed = partial(change_mac, index, endpoint.mac), False
            try:
                changed = await netns_lookup.run_inside(endpoint.container, work)
            except UserError as error:
                if not netns_lookup.means_gone(error):
                    raise
            except OSError as error:
                if error.errno != errno.ENODEV:  # Docker has taken the interface back
                    raise
        # The change makes the kernel drop all neighbour entries. ``change_mac`` restores the permanent ones,
        # but misses any that was added meanwhile.
        if changed:
            await self._veths.moved_interfaces.complete(veth_name)
        return None
