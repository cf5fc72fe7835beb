"""Connects and disconnects the containers on tulle's bridge.

``Veths`` changes the interfaces, and records the results in the ``endpoint_registry``. It also watches the
host's links, because the kernel removes a veth pair when its container exits. On Docker's networks,
``connect`` only creates the pair, and ``moved_interfaces`` does the rest.

The endpoints in one network namespace are *siblings* (``endpoints.beside``). To *rejoin* an endpoint is to
connect it to the bridge again, and apply the current settings to it.

A fingerprint of the settings is stored once all containers have them (``AppliedSettings``). The next daemon
compares it with its own settings, and so learns whether the containers must be rejoined.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Interface

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.tasks import uncancelled
from tulle.host.containers import alias, netns_lookup, veth
from tulle.host.containers.alias import FindNetwork
from tulle.host.containers.applied_settings import INTERFACES, AppliedSettings
from tulle.host.containers.default_routes import DefaultRoutes
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.endpoint_registry import EndpointRegistry
from tulle.host.containers.existing_veths import take_over
from tulle.host.containers.interface_requests import InterfaceRequests, MakeRequest
from tulle.host.containers.moved_interfaces import MovedInterfaces, Phase
from tulle.host.containers.reannounce import EndpointAnnouncements
from tulle.host.containers.reply_exemptions import exempt_replies
from tulle.host.containers.veth import USUAL, VethConfig, Wiring
from tulle.host.netlink import interfaces
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.link_events import FilterChanged, LinkChanged, LinkEvent, LinkRemoved, LinkWatcher
from tulle.host.netlink.links import list_links
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.port_ranges import PortRanges
from tulle.problems import Code


class Veths(EndpointRegistry):
    """The entry point for all changes to the interfaces of containers. Call ``start`` first.

    These come from the base class, and change no interface:

    - ``put`` and ``forget`` change the list ``endpoints``, and notify the subscribers.
    - ``_mark_gone`` notes that a veth has disappeared; its endpoint stays listed. ``check`` looks for these.
    - ``locked`` takes the lock of a veth's container. ``each`` does work for many veths under their locks.
    - ``rechecks`` runs work for a veth in the background, and retries it after errors.
    """

    def __init__(self, config: VethConfig, transport: str = "") -> None:
        """``transport``: the bridge's port towards other hosts, for gratuitous ARP."""
        super().__init__(config)
        self.up_to_date = False
        """Whether all containers had the current settings at the start. If not, they need ``rejoin``."""
        self._applied = AppliedSettings()  # stores a fingerprint of the settings that all containers have
        self._watchers: list[LinkWatcher] = []
        self._requests = InterfaceRequests(self.endpoints, self.rechecks)  # see ``send_inside``
        self._default_routes = DefaultRoutes(self.endpoints, self.rechecks)
        self.announcements = EndpointAnnouncements(self.endpoints, config.bridge, transport)
        self.moved_interfaces = MovedInterfaces(
            self, self._requests, self._default_routes, self.announcements
        )
        self.events.changed.subscribe(Subscriber.MOVED_INTERFACES, self.moved_interfaces.changed)
        self.events.changed.subscribe(Subscriber.ANNOUNCEMENTS, self.announcements.changed)

    # -- start and end ---------------------------------------------------------------------------------------

    async def start(
        self, find_network: FindNetwork = alias.shared, applied: AppliedSettings | None = None
    ) -> None:
        """Start watching the host's links, and take over the endpoints that a previous daemon created."""
        self._applied = applied or self._applied
        self._compare_with_applied()
        self._watchers = [
            LinkWatcher(take=self._link_removed, missed=self._removals_lost, only_removals=True),
            LinkWatcher(take=self._veth_changed, missed=self.check, is_watched=self.endpoints.with_index),
        ]
        if self.has_gateway:  # the host can be the default gateway of containers
            self.events.changed.subscribe(Subscriber.DEFAULT_ROUTES, self._default_routes.changed)
        found = await asyncio.to_thread(take_over, self.bridge, find_network)
        # Read their IPv6 state first, so that subscribers get only one event for each endpoint.
        for endpoint in await self._with_ipv6(found.connected):
            self.put(endpoint)
        self.announcements.start()
        for endpoint in found.unbridged:  # their veth is not on the bridge
            error = await self._rejoin(endpoint)  # lists the endpoint if it succeeds
            if error is not None:
                self.put(endpoint)  # list it anyway, so that it keeps its addresses
        for endpoint in self.endpoints:
            await self.moved_interfaces.identify(endpoint.veth)  # finds the id of a Docker namespace
        self.check()

    def _compare_with_applied(self) -> None:
        """Set ``up_to_date`` if the previous daemon has given all containers the current settings.

        That daemon may have used either GSO size, depending on its transports. So its size is adopted, until
        ``set_gso_size`` corrects it.
        """
        for size in (veth.MAX_GSO_SIZE, veth.SLEEVE_GSO_SIZE):
            config = replace(self.config, gso_size=size)
            if veth.fingerprint(config) == self._applied.get(INTERFACES):
                self.config, self.up_to_date = config, True

    def stop(self) -> None:
        """Stop watching. Containers stay attached."""
        self.rechecks.cancel()
        self._default_routes.stop()
        while self._watchers:
            self._watchers.pop().close()
        self.announcements.stop()

    async def remove_all(self) -> None:
        """Remove all endpoints on the bridge, even those that are not in the list."""
        for endpoint in self.endpoints:
            self.forget(endpoint.veth)
        found = await asyncio.to_thread(take_over, self.bridge, alias.shared)  # deletes incomplete veths
        for endpoint in (*found.connected, *found.unbridged):
            await veth.remove(endpoint.veth)

    # -- one endpoint ----------------------------------------------------------------------------------------

    async def connect(
        self,
        container: Container,
        addresses: Sequence[IPv4Interface],
        wiring: Wiring = USUAL,
        known: Endpoint | None = None,
    ) -> Endpoint:
        """Connect a container, or repair the endpoint ``known`` and add addresses to it. Raises UserError.

        ``wiring`` has what differs between containers, such as the network, engine and interface name.

        An interface that the engine moves stays on this host for now: see ``moved_interfaces``.
        """
        new = [address.ip for address in addresses if known is None or address not in known.addresses]
        async with AsyncExitStack() as reservations:
            for reserve in self.events.reserving:  # each subscriber may refuse the new addresses
                await reservations.enter_async_context(reserve(wiring.network, new))
            return await uncancelled(self._connect(container, addresses, wiring, known))

    async def _connect(
        self, container: Container, addresses: Sequence[IPv4Interface], wiring: Wiring, known: Endpoint | None
    ) -> Endpoint:
        own_veth = wiring.veth if known is None else known.veth
        if any(sibling.veth != own_veth for sibling in self.endpoints.beside(container)):
            wiring = replace(wiring, has_siblings=True)
        try:
            made = await veth.attach(container, addresses, self.config, wiring, known)
        except BaseException:
            if known is not None:  # the container may have got the new addresses, so list them as in use
                possible = tuple(dict.fromkeys([*known.addresses, *addresses]))
                self.put(replace(known, addresses=possible))
            raise
        self.put(made)
        if made.engine.routed and made.ipv6 and known is None:  # CNI or Podman may yet turn IPv6 off
            self.check_ipv6_later(made.veth)
        # If the container has just exited, the kernel's notification may have come before the ``put``.
        if not interfaces.is_there(made.veth, made.index):
            asyncio.get_running_loop().call_soon(self._mark_gone, made.index)
        return made

    async def remove(self, endpoint: Endpoint) -> None:
        """Remove an endpoint with its interface. Raises OSError.

        Deleting a veth is slow. On Docker's networks, it is only marked as retired, and deleted later.
        """
        await uncancelled(self._remove(endpoint))

    async def _remove(self, endpoint: Endpoint) -> None:
        self.forget(endpoint.veth)
        try:
            if endpoint.engine.moves_interface:
                await veth.retire(endpoint.veth, self.bridge)
                self.tasks.spawn(veth.remove(endpoint.veth))
            else:
                await veth.remove(endpoint.veth)
        except OSError:
            self.put(endpoint)
            raise

    async def remove_addresses(self, endpoint: Endpoint, leaving: Sequence[IPv4Interface]) -> None:
        """Remove some addresses of a container, but not its interface. Raises UserError."""
        await uncancelled(self._put_after(veth.remove_addresses(endpoint, leaving, self.bridge)))

    async def change_mac(self, endpoint: Endpoint, mac: str) -> None:
        """Give a container another MAC address while it runs. Raises OSError and UserError."""
        await uncancelled(self._put_after(veth.change_mac(endpoint, mac, self.bridge)))

    async def _put_after(self, change: Awaitable[Endpoint]) -> None:
        self.put(await change)

    async def turn_off_ipv6(self, veth_name: str) -> None:
        """Keep IPv6 off at a veth, because the user of its container wants that. Raises OSError, UserError.

        The caller learns this from Docker. The container's sysctl does not show it, because Docker turns IPv6
        off in every container.
        """
        async with self.locked(veth_name) as endpoint:
            if endpoint is None or veth_name in self.config.without_ipv6:
                return
            still_existing = (name for name in self.config.without_ipv6 if self.endpoints.at(name))
            self.config = replace(self.config, without_ipv6=frozenset((*still_existing, veth_name)))
            endpoint = replace(endpoint, ipv6=False)
            # Publish this before the interface changes: the container's DNS names are being registered, and
            # must not get IPv6 addresses.
            self.put(endpoint)
            if endpoint.engine.moves_interface:
                await self.moved_interfaces.complete(veth_name)
            else:
                await self._connect_again(endpoint)

    async def send_inside(self, endpoint: Endpoint, *requests: MakeRequest) -> None:
        """Send netlink requests inside the container. Failures are reported, and retried until it exits."""
        await self._requests.send(endpoint, requests)

    def exempt_replies(self, endpoint: Endpoint, ports: PortRanges) -> None:
        """Let replies from these published ports bypass the container's VPN, in the background."""
        self.rechecks.request(self._exempt_replies, endpoint.veth, ports)

    async def _exempt_replies(self, veth_name: str, ports: PortRanges) -> None:
        endpoint = self.endpoints.at(veth_name)
        if endpoint is None or not endpoint.container.reference:
            return
        try:
            await netns_lookup.run_with_netlink(
                endpoint.container, lambda _, inside: exempt_replies(inside, ports)
            )
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise

    # -- all endpoints ---------------------------------------------------------------------------------------

    async def set_gso_size(self, size: int) -> None:
        """Set the maximum size of superframes (GSO) for new connections, except on Docker's networks.

        This changes only the size, and does not configure the interfaces again. It can run at any time, when
        the transports change, and must not restore routes that ``docker_routes`` has removed for a moment.
        """
        if self.config.gso_size == size:
            return
        was_applied = self._applied.get(INTERFACES) == veth.fingerprint(self.config)
        self.config = replace(self.config, gso_size=size)
        request = partial(netlink.set_link, gso_max_size=size)
        veths = [endpoint.veth for endpoint in self.endpoints if not endpoint.engine.moves_interface]
        await self.each(veths, lambda endpoint: self.send_inside(endpoint, request))
        if was_applied:  # otherwise some containers still lack other settings
            self._applied.put(INTERFACES, veth.fingerprint(self.config))

    async def rejoin(self) -> list[UserError | OSError]:
        """Connect all containers to the bridge again, with its current settings; returns the errors."""
        failed: list[UserError | OSError] = []

        async def connect(endpoint: Endpoint) -> None:
            if (error := await self._rejoin(endpoint)) is not None:
                failed.append(error)

        await self.each([endpoint.veth for endpoint in self.endpoints], connect)
        if not failed:
            self._applied.put(INTERFACES, veth.fingerprint(self.config))
        return failed

    async def _rejoin(self, endpoint: Endpoint) -> UserError | OSError | None:
        """``_connect_again``, but an error is reported in `tulle status` and returned."""
        try:
            await self._connect_again(endpoint)
        except (UserError, OSError) as error:
            effect = f"the container at {endpoint.veth} lacks the bridge's current settings"
            failures.report("rejoin", Code.REPAIR_FAILED, effect, error, "restart it", of=endpoint.veth)
            return error
        failures.resolved("rejoin", of=endpoint.veth)
        return None

    async def _connect_again(self, endpoint: Endpoint) -> None:
        """Connect an existing endpoint to the bridge with the current settings. Raises UserError, OSError."""
        if endpoint.engine.moves_interface:
            bridge = bridge_index(self.bridge)
            request = netlink.set_named_link(endpoint.veth, mtu=self.config.mtu, master=bridge, up=True)
            await asyncio.to_thread(veth.send, [request])
            self.put(endpoint)
            if Phase.of(endpoint) is not Phase.UNASSIGNED:  # Docker has said which container gets it
                self.tasks.spawn(self.moved_interfaces.complete(endpoint.veth))
            return
        wiring = Wiring(endpoint.network, multicast_route=False)
        try:
            await uncancelled(self._connect(endpoint.container, [], wiring, endpoint))
        except UserError as error:
            # Only an exited container may be skipped. A running one must stay listed, to keep its addresses.
            if not netns_lookup.means_gone(error):
                raise

    async def in_containers(self) -> set[str]:
        """The veths of those endpoints whose interface is in a container, according to the kernel."""
        links = await asyncio.to_thread(_links)
        return {
            link.name for link in links if link.peer_namespace is not None and self.endpoints.at(link.name)
        }

    # -- the kernel's notifications --------------------------------------------------------------------------

    def _link_removed(self, event: LinkEvent) -> None:
        """The host has lost a link: a veth was deleted, or Docker has moved an end into a container."""
        if isinstance(event, LinkRemoved):
            self.moved_interfaces.link_left_host(event.name)
            self._mark_gone(event.index)

    def _removals_lost(self) -> None:
        self.check()
        self.moved_interfaces.notifications_lost()

    def _veth_changed(self, event: LinkEvent) -> None:
        match event:
            case LinkChanged(link) if link.has_carrier:
                if endpoint := self.endpoints.with_index(link.index):
                    self.moved_interfaces.link_is_up(endpoint, link.up_count)
            case FilterChanged(index, is_added=False):  # a tc filter, such as an eBPF program, was removed
                if endpoint := self.endpoints.with_index(index):
                    self.report_interference(endpoint)


def _links() -> list[Link]:
    with Rtnl() as rtnl:
        return list_links(rtnl)
