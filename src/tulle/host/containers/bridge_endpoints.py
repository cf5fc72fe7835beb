"""Connects and disconnects the containers on tulle's bridge, and keeps the list of their endpoints.

The kernel removes a veth pair when its container exits; that is noticed here.

Changes hold the container's lock, and are passed on as ``endpoint_events``.

Usually ``connect`` creates and configures the interface inside the container. On Docker's networks
(``moves_interface``), that takes several steps:

1. ``connect`` creates the pair with both ends on the host.
2. Docker names the container: ``moved`` records its ``reference``, the name or path of its network namespace.
   The ``namespace``, that namespace's unique id, follows once the file exists (``_find_namespace``).
3. Docker moves the inner end, which the kernel announces as the removal of a link (``_links_removed``).
4. ``complete`` waits until Docker has set the interface up, and adds tulle's routes and IPv6.

``put`` and ``forget`` change only the list; ``describe`` also stores an endpoint in its veth's alias, from
which the next daemon takes it over. An endpoint whose veth has disappeared stays listed, with ``index`` 0.

The endpoints in one network namespace are *siblings* (``endpoints.beside``). To *announce* an address is to
send gratuitous ARP for it. The ``resolver`` is the host's address on the bridge: DNS server and gateway.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Interface, IPv4Network

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.checks import RETRY_DELAY
from tulle.host.concurrency.keyed_lock import KeyedLock
from tulle.host.concurrency.rechecks import Rechecks
from tulle.host.concurrency.tasks import Tasks, uncancelled
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import alias, ipv6_addresses, netns_lookup, veth
from tulle.host.containers.alias import FindNetwork
from tulle.host.containers.applied_settings import INTERFACES, AppliedSettings
from tulle.host.containers.default_routes import DefaultRoutes
from tulle.host.containers.endpoint_events import EndpointEvents
from tulle.host.containers.existing_veths import take_over
from tulle.host.containers.interface_requests import InterfaceRequests, MakeRequest
from tulle.host.containers.reannounce import Announcement
from tulle.host.containers.reply_exemptions import exempt_replies
from tulle.host.containers.veth import USUAL, VethConfig, Wiring
from tulle.host.netlink import interfaces
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.arp import Announcer
from tulle.host.netlink.link_events import FilterChanged, LinkChanged, LinkEvent, LinkRemoved, LinkWatcher
from tulle.host.netlink.links import list_links
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link
from tulle.networks.endpoints import Change, Container, Endpoint, Endpoints
from tulle.networks.port_ranges import PortRanges
from tulle.problems import Code

_SETUP_TIMEOUT, _SETUP_PAUSE = 5.0, 0.05
"""Seconds for which a caller waits until an engine has set up an interface, and between two checks."""

_NAMESPACE_TIMEOUT, _NAMESPACE_PAUSE = 5.0, 0.005
"""Seconds to watch for a namespace that an engine is about to create, and between two checks."""

_ROUTED_PREFIX, _OTHER_PREFIX = 27, 24
"""Prefix lengths of the route to the host that ``_restore_routes`` adds, for an interface with and without
egress. Several interfaces of a container may have the same route: see the Docker driver's ``host_route``."""

_SYSCTL_DELAY = 2.0
"""Seconds after which the runtime of a container has applied the sysctls that its user wants."""

log = logging.getLogger(__name__)


class Veths:
    def __init__(self, config: VethConfig, transport: str = "") -> None:
        """``transport``: the bridge's port towards other hosts, for gratuitous ARP (``Announcer``)."""
        self.endpoints = Endpoints()
        self.events = EndpointEvents()
        self.up_to_date = False
        """Whether all containers had the current settings at the start, so that nothing changes in them."""
        self._config = replace(config, events=self.events)
        self._applied = AppliedSettings()  # stores a fingerprint of the settings that all containers have
        self._transport = transport
        self._announcer: Announcer | None = None
        self.locks = KeyedLock()
        """The lock of each container, by ``Endpoint.lock``. Hold it to change the container's endpoints."""
        self._tasks = Tasks()
        self._rechecks = Rechecks("the interface of the container at")  # retries failed work, by veth
        self._requests = InterfaceRequests(self.endpoints, self._rechecks)  # see ``send_inside``
        self._default_routes = DefaultRoutes(self.endpoints, self._rechecks)
        self._addressed_at: dict[str, float] = {}
        """When each endpoint received its last address, by veth. For ``Announcement.since``."""
        self._up_counts: dict[str, int] = {}
        """How often each veth had come up when its routes were last restored."""
        self._watchers: list[LinkWatcher] = []

    @property
    def bridge(self) -> str:
        return self._config.bridge

    @property
    def gateway_mac(self) -> str | None:
        """The MAC address of the bridge, if the host can be the gateway of containers."""
        return self._config.resolver_mac

    @property
    def has_gateway(self) -> bool:
        """Whether the host can be the gateway of containers."""
        return self._config.resolver is not None

    @asynccontextmanager
    async def locked(self, veth_name: str) -> AsyncIterator[Endpoint | None]:
        """Hold the lock of the container at a veth. Yields its endpoint as it is then; None if it is gone."""
        known = self.endpoints.at(veth_name)
        async with self.locks.of(known.lock if known is not None else veth_name):
            yield self.endpoints.at(veth_name)

    async def each(self, veth_names: Iterable[str], work: Callable[[Endpoint], Awaitable[None]]) -> None:
        """Do this work for the endpoints at these veths, with the lock of each.

        The holder of a lock may wait indefinitely for an address, so locked endpoints are handled later.
        """

        async def do(veth_name: str) -> None:
            async with self.locked(veth_name) as endpoint:
                if endpoint is not None and not endpoint.lacks_interface:
                    await work(endpoint)

        for veth_name in veth_names:
            known = self.endpoints.at(veth_name)
            if known is not None and self.locks.taken(known.lock):
                self._tasks.spawn(do(veth_name))
            else:
                await do(veth_name)

    # -- start and end -------------------------------------------------------------------------------------

    async def start(
        self, find_network: FindNetwork = alias.shared, applied: AppliedSettings | None = None
    ) -> None:
        """Start to watch, and take over the endpoints that a previous daemon created."""
        self._applied = applied or self._applied
        # The previous daemon may have used either GSO size, depending on its transports.
        for size in (veth.MAX_GSO_SIZE, veth.SLEEVE_GSO_SIZE):  # ``set_gso_size`` corrects it later
            config = replace(self._config, gso_size=size)
            if veth.fingerprint(config) == self._applied.get(INTERFACES):
                self._config, self.up_to_date = config, True
        self._watchers = [
            LinkWatcher(self._link_removed, self._notifications_lost, only_removals=True),
            LinkWatcher(self._veth_changed, self.check, is_watched=self.endpoints.with_index),
        ]
        found = await asyncio.to_thread(take_over, self.bridge, find_network)
        for endpoint in await self._with_ipv6(found.connected):  # so that subscribers hear of each once
            self.put(endpoint)
        self._announcer = Announcer(self.bridge, self._transport)
        for endpoint in found.unbridged:  # their veth is not on the bridge
            if await self._rejoin(endpoint) is not None:
                self.put(endpoint)  # that has failed, but it keeps its addresses
        for endpoint in self.endpoints:
            await self._find_namespace(endpoint.veth)
        self.check()

    def stop(self) -> None:
        """Stop watching. Containers stay attached."""
        self._rechecks.cancel()
        self._default_routes.stop()
        while self._watchers:
            self._watchers.pop().close()
        if self._announcer is not None:
            self._announcer.close()
            self._announcer = None

    async def remove_all(self) -> None:
        """Remove all endpoints, also those that are not in the list."""
        for endpoint in self.endpoints:
            self.forget(endpoint.veth)
        found = await asyncio.to_thread(take_over, self.bridge, alias.shared)  # removes the incomplete ones
        for endpoint in (*found.connected, *found.unbridged):
            await veth.remove(endpoint.veth)

    # -- changes -------------------------------------------------------------------------------------------

    async def connect(
        self,
        container: Container,
        addresses: Sequence[IPv4Interface],
        wiring: Wiring = USUAL,
        known: Endpoint | None = None,
    ) -> Endpoint:
        """Connect a container, or add addresses to the endpoint ``known`` and repair that. Raises UserError.

        An interface that the engine moves stays on this host for now; ``moved`` reports its container later.
        """
        new = [address.ip for address in addresses if known is None or address not in known.addresses]
        async with AsyncExitStack() as reservations:
            for reserve in self.events.reserving:
                await reservations.enter_async_context(reserve(wiring.network, new))
            return await uncancelled(self._connect(container, addresses, wiring, known))

    async def moved(self, veth_name: str, container: Container) -> None:
        """An engine moves the interface into this container, or takes it back. Raises OSError, UserError."""
        async with self.locked(veth_name) as endpoint:
            if endpoint is not None:
                keeps_ipv6 = endpoint.ipv6 and container.reference == endpoint.container.reference
                await self.describe(replace(endpoint, container=container, ipv6=keeps_ipv6))

    async def prepare_start(self, veth_name: str) -> None:
        """Prepare the container of ``moved`` before its engine starts the first process.

        Before version 28, Docker creates the namespace only after its last request (``withLibnetwork`` in
        moby 27's daemon/oci_linux.go), so nothing can wait. The earliest sign is then the namespace file,
        which precedes Docker's resolver and the interface.
        """
        for handler in self.events.starting:
            await handler(veth_name)
        if self._without_namespace(veth_name) is not None:
            self._tasks.spawn(self._watch_for_namespace(veth_name))

    async def describe(self, endpoint: Endpoint) -> None:
        """Replace what is known of an endpoint, also at its veth. Raises OSError and UserError."""
        self.put(endpoint)
        await veth.describe(endpoint, self.bridge)

    async def remove_addresses(self, endpoint: Endpoint, leaving: Sequence[IPv4Interface]) -> None:
        """Remove some addresses of a container, but not its interface. Raises UserError."""
        await uncancelled(self._put_after(veth.remove_addresses(endpoint, leaving, self.bridge)))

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
                self._tasks.spawn(veth.remove(endpoint.veth))
            else:
                await veth.remove(endpoint.veth)
        except OSError:
            self.put(endpoint)
            raise

    async def finish(self) -> None:
        """Wait for the background work, such as the deletion of retired veths."""
        await self._tasks.finish()

    async def change_mac(self, endpoint: Endpoint, mac: str) -> None:
        """Give a container another MAC address while it runs. Raises OSError and UserError."""
        await uncancelled(self._put_after(veth.change_mac(endpoint, mac, self.bridge)))

    async def _put_after(self, change: Awaitable[Endpoint]) -> None:
        self.put(await change)

    def put(self, endpoint: Endpoint) -> None:
        """Add an endpoint to the list, or replace what is known of it. Its interface stays as it is."""
        self._publish(self.endpoints.put(endpoint))

    def forget(self, veth_name: str) -> None:
        """Remove an endpoint from the list, because its interface no longer exists."""
        self._addressed_at.pop(veth_name, None)
        self._up_counts.pop(veth_name, None)
        self._publish(self.endpoints.remove(veth_name))

    async def send_inside(self, endpoint: Endpoint, *requests: MakeRequest) -> None:
        """Send requests inside the container. Failed ones are repeated and reported until it exits."""
        await self._requests.send(endpoint, requests)

    def exempt_replies(self, endpoint: Endpoint, ports: PortRanges) -> None:
        """Let replies from these published ports bypass the container's VPN, in the background."""
        self._rechecks.request(self._exempt_replies, endpoint.veth, ports)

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

    # -- all endpoints -------------------------------------------------------------------------------------

    async def set_gso_size(self, size: int) -> None:
        """Set the maximum size of superframes (GSO) for new connections, except on Docker's networks.

        The transports can change at any time, so this must not restore routes too: see ``docker_routes``.
        """
        if self._config.gso_size == size:
            return
        was_applied = self._applied.get(INTERFACES) == veth.fingerprint(self._config)
        self._config = replace(self._config, gso_size=size)
        request = partial(netlink.set_link, gso_max_size=size)
        own = [endpoint.veth for endpoint in self.endpoints if not endpoint.engine.moves_interface]
        await self.each(own, lambda endpoint: self.send_inside(endpoint, request))
        if was_applied:
            self._applied.put(INTERFACES, veth.fingerprint(self._config))

    async def rejoin(self) -> list[UserError | OSError]:
        """Connect all containers to the bridge again, with its current settings; returns the errors."""
        failed: list[UserError | OSError] = []

        async def connect(endpoint: Endpoint) -> None:
            if (error := await self._rejoin(endpoint)) is not None:
                failed.append(error)

        await self.each([endpoint.veth for endpoint in self.endpoints], connect)
        if not failed:
            self._applied.put(INTERFACES, veth.fingerprint(self._config))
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

    async def in_containers(self) -> set[str]:
        """The veths of those endpoints whose interface is in a container, according to the kernel."""
        links = await asyncio.to_thread(_links)
        return {
            link.name for link in links if link.peer_namespace is not None and self.endpoints.at(link.name)
        }

    def announcements(self) -> list[Announcement]:
        return [
            Announcement(address, endpoint.mac, endpoint.index, self._addressed_at.get(endpoint.veth, 0.0))
            for endpoint in self.endpoints
            for address in endpoint.ips
        ]

    def check(self) -> None:
        """Find the veths that have disappeared. If the links cannot be listed, none counts as gone."""
        try:
            names = dict(socket.if_nameindex())
        except OSError:
            return
        for endpoint in self.endpoints:
            if endpoint.index and names.get(endpoint.index) != endpoint.veth:
                self.put(replace(endpoint, index=0))

    # -- internals -----------------------------------------------------------------------------------------

    async def _connect(
        self, container: Container, addresses: Sequence[IPv4Interface], wiring: Wiring, known: Endpoint | None
    ) -> Endpoint:
        own_veth = wiring.veth if known is None else known.veth
        if any(sibling.veth != own_veth for sibling in self.endpoints.beside(container)):
            wiring = replace(wiring, has_siblings=True)
        try:
            made = await veth.attach(container, addresses, self._config, wiring, known)
        except BaseException:
            if known is not None:  # it may have the new addresses already, so no other may get them
                possible = tuple(dict.fromkeys([*known.addresses, *addresses]))
                self.put(replace(known, addresses=possible))
            raise
        self.put(made)
        if made.engine.routed and made.ipv6 and known is None:
            self._check_ipv6_later(made.veth)
        if not interfaces.is_there(made.veth, made.index):  # its removal was notified before the ``put``
            asyncio.get_running_loop().call_soon(self._mark_gone, made.index)
        return made

    async def _connect_again(self, endpoint: Endpoint) -> None:
        """Connect an existing endpoint to the bridge with the current settings. Raises UserError, OSError."""
        if endpoint.engine.moves_interface:
            bridge = bridge_index(self.bridge)
            request = netlink.set_named_link(endpoint.veth, mtu=self._config.mtu, master=bridge, up=True)
            await asyncio.to_thread(veth.send, [request])
            self.put(endpoint)
            if endpoint.container.reference:
                self._tasks.spawn(self.complete(endpoint.veth))
            return
        wiring = Wiring(endpoint.network, multicast_route=False)
        try:
            await uncancelled(self._connect(endpoint.container, [], wiring, endpoint))
        except UserError as error:
            if not netns_lookup.means_gone(error):  # otherwise a running container would lose its addresses
                raise

    def _publish(self, change: Change) -> None:
        self._update_announcements(change.before, change.after)
        if change.before != change.after:
            if self._watchers and self.has_gateway:  # it has started
                self._default_routes.changed(change)
            for handler in self.events.changed:
                handler(change)

    def _update_announcements(self, before: Endpoint | None, after: Endpoint | None) -> None:
        """Stop announcing the addresses that an endpoint has lost, and announce its new ones. All are new
        if its MAC address has changed, or if its interface has only now got a container."""
        if before is not None and self._announcer is not None:
            kept = after.ips if after is not None and after.mac == before.mac else ()
            self._announcer.forget(set(before.ips).difference(kept), before.mac)
        if after is not None and after.container.reference:
            was_announced = before is not None and before.container.reference and before.mac == after.mac
            announced = before.ips if before is not None and was_announced else ()
            if new := [ip for ip in after.ips if ip not in announced]:
                self._addressed_at[after.veth] = time.monotonic()
                if self._announcer is not None and after.index:
                    self._announcer.announce(new, after.mac, after.index)

    async def turn_off_ipv6(self, veth_name: str) -> None:
        """Keep IPv6 off at a veth, because the user of its container wants that. Raises OSError, UserError.

        The sysctl does not show this wish, as Docker turns IPv6 off anyway. The caller reads it from Docker.
        """
        async with self.locked(veth_name) as endpoint:
            if endpoint is None or veth_name in self._config.without_ipv6:
                return
            kept = filter(self.endpoints.at, self._config.without_ipv6)  # drops the veths that are gone
            self._config = replace(self._config, without_ipv6=frozenset((*kept, veth_name)))
            endpoint = replace(endpoint, ipv6=False)
            self.put(endpoint)  # first, because its names are being registered
            if endpoint.engine.moves_interface:
                await self.complete(veth_name)
            else:
                await self._connect_again(endpoint)

    async def check_ipv6(self, veth_name: str = "") -> None:
        """Update ``Endpoint.ipv6``, which other processes can turn off: everywhere, or at this veth."""
        chosen = [self.endpoints.at(veth_name)] if veth_name else self.endpoints
        checked = [endpoint for endpoint in chosen if endpoint is not None]
        for before, after in zip(checked, await self._with_ipv6(checked), strict=True):
            if before is not after and self.endpoints.at(after.veth) is before:  # not replaced meanwhile
                self.put(after)

    def _check_ipv6_later(self, veth_name: str) -> None:
        """A runtime may apply the sysctls of a container after it is connected."""
        loop = asyncio.get_running_loop()
        loop.call_later(_SYSCTL_DELAY, lambda: self._tasks.spawn(self.check_ipv6(veth_name)))

    async def _with_ipv6(self, endpoints: Sequence[Endpoint]) -> Sequence[Endpoint]:
        if not self._config.ipv6 or not endpoints:
            return endpoints
        return await asyncio.to_thread(ipv6_addresses.current, endpoints)

    def _notifications_lost(self) -> None:
        """Notifications were lost, so interfaces may have disappeared or moved."""
        self.check()
        for endpoint in self.endpoints:
            if endpoint.engine.moves_interface:
                self._rechecks.request(self._complete, endpoint.veth)

    def _link_removed(self, event: LinkEvent) -> None:
        """The host has lost a link: a deleted veth, or an inner end that Docker has moved (step 3)."""
        if not isinstance(event, LinkRemoved):
            return
        endpoint = self.endpoints.at(veth.veth_of_waiting(event.name))
        if endpoint is not None and endpoint.container.reference:
            for handler in self.events.moved:
                handler(endpoint)
            self._tasks.spawn(self.complete(endpoint.veth))
        self._mark_gone(event.index)

    def _veth_changed(self, event: LinkEvent) -> None:
        match event:
            case LinkChanged(link) if link.has_carrier and (
                endpoint := self.endpoints.with_index(link.index)
            ):
                # A count above 1 means that the link was down in between, and has lost its routes.
                if endpoint.engine.moves_interface and link.up_count > self._up_counts.get(endpoint.veth, 1):
                    self._up_counts[endpoint.veth] = link.up_count
                    self._tasks.spawn(self._restore_routes(endpoint))
            case FilterChanged(index, is_added=False) if endpoint := self.endpoints.with_index(index):
                self.report_interference(endpoint)

    def report_interference(self, endpoint: Endpoint) -> None:
        """Tell the subscribers that another process has changed this veth, so that they repair it."""
        for handler in self.events.disturbed:
            handler(endpoint)

    async def _restore_routes(self, endpoint: Endpoint) -> None:
        """A link that goes down loses its routes. As on a bridge, the IPv4 default route stays lost."""
        await self.complete(endpoint.veth)
        if self._config.resolver is not None:
            length = _ROUTED_PREFIX if endpoint.has_egress else _OTHER_PREFIX
            to_host = IPv4Network((self._config.resolver, length), strict=False)
            await self.send_inside(
                endpoint, lambda index: netlink.on_link_route(index, to_host, yielding=True)
            )
        self.report_interference(endpoint)

    async def complete(self, veth_name: str) -> None:
        """An engine has moved the interface of this endpoint: find the container's namespace, and complete
        the interface as soon as the engine has set it up.

        After an error or a timeout, a check continues in the background, and reports a lasting error.
        """
        try:
            if await self._complete(veth_name, _SETUP_TIMEOUT) is None:
                return
        except (OSError, UserError) as error:
            log.debug("the interface of the container at %s is completed later: %s", veth_name, error)
        self._rechecks.request(self._complete, veth_name)

    async def _complete(self, veth_name: str, wait: float = 0.0) -> float | None:
        """Returns the seconds until a retry. Raises OSError and UserError, unless the container exits."""
        try:
            await self._find_namespace(veth_name)
            # Retries (without ``wait``) skip this while the link is down, as it sends announcements.
            if wait or await veth.index_inside(veth_name):
                await self._limit_arp(veth_name)
            if not await wait_until(lambda: self._complete_if_up(veth_name), wait, _SETUP_PAUSE):
                return RETRY_DELAY
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise
        return None

    async def _complete_if_up(self, veth_name: str) -> bool:
        """Returns whether nothing is left to do."""
        index, endpoint = await veth.index_inside(veth_name), self.endpoints.at(veth_name)
        if index is None or endpoint is None or not endpoint.container.reference:
            return True  # the veth is gone, or in no container
        if not index:  # still down
            return False
        used_config = self._config
        completed = await veth.complete(endpoint, index, used_config)
        self._default_routes.request_check(veth_name)  # only now is the interface in the container
        if veth_name in self._config.without_ipv6 - used_config.without_ipv6:
            return False  # ``turn_off_ipv6`` ran meanwhile, and this may have turned IPv6 on again
        if self.endpoints.at(veth_name) == endpoint:
            self.put(completed)
        self._check_ipv6_later(veth_name)  # even if the endpoint has changed meanwhile
        return True

    async def resume(self, endpoint: Endpoint) -> None:
        """``complete`` an interface, if its container started or set it down while no daemon ran."""
        resolver = self._config.resolver
        if resolver is None or not endpoint.container.reference:
            return
        try:
            if not await veth.is_completed(endpoint, resolver):
                await self._restore_routes(endpoint)
        except (OSError, UserError) as error:
            if not netns_lookup.means_gone(error):
                await self._restore_routes(endpoint)

    async def _limit_arp(self, veth_name: str) -> None:
        """Let each of a container's interfaces answer ARP only for itself. Raises OSError, UserError.

        This is only for containers with several interfaces. The engine does not wait for it, so the host may
        have learned a wrong MAC address already.
        """
        endpoint = self.endpoints.at(veth_name)
        if endpoint is None or len(self.endpoints.beside(endpoint.container)) < 2:
            return
        await veth.limit_arp(endpoint.container)
        for sibling in self.endpoints.beside(endpoint.container):
            if self._announcer is not None and sibling.index:
                self._announcer.announce(sibling.ips, sibling.mac, sibling.index)

    def _without_namespace(self, veth_name: str) -> Endpoint | None:
        """The endpoint at a veth, if only the file of its container's namespace is known."""
        endpoint = self.endpoints.at(veth_name)
        if endpoint is None or endpoint.container.namespace or not endpoint.container.reference:
            return None
        return endpoint

    async def _watch_for_namespace(self, veth_name: str) -> None:
        async def is_over() -> bool:
            endpoint = self._without_namespace(veth_name)
            if endpoint is not None and os.access(endpoint.container.reference, os.F_OK):
                await self._find_namespace(veth_name)
            return endpoint is None

        await wait_until(is_over, _NAMESPACE_TIMEOUT, _NAMESPACE_PAUSE)

    async def _find_namespace(self, veth_name: str) -> None:
        """Find the id of a container's namespace, which engines do not tell."""
        if (endpoint := self._without_namespace(veth_name)) is None:
            return
        try:
            found = await netns_lookup.find_container(endpoint.container.reference)
            if self.endpoints.at(veth_name) == endpoint:
                await self.moved(veth_name, replace(endpoint.container, namespace=found.namespace))
        except (UserError, OSError) as error:
            log.debug("the namespace of %s is not known: %s", veth_name, error)

    def _mark_gone(self, index: int) -> None:
        endpoint = self.endpoints.with_index(index)
        if endpoint is not None:
            self.put(replace(endpoint, index=0))


def _links() -> list[Link]:
    with Rtnl() as rtnl:
        return list_links(rtnl)
