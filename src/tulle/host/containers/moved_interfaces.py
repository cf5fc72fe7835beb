"""Completes the interfaces on Docker's networks, which Docker itself moves into their containers.

Elsewhere, ``Veths.connect`` creates and configures the interface inside the container. With Docker
(``Engine.moves_interface``), that takes four steps:

1. ``Veths.connect`` creates the pair with both ends on the host.
2. Docker tells the path of the container's network namespace (``assign``), which may not exist yet. The
   endpoint's ``Phase`` says how much of the container is known.
3. Docker moves one end into the container. The kernel reports that as a removed link (``link_left_host``).
4. ``complete`` waits until Docker has set the interface up, and adds tulle's routes and IPv6.

Docker does not wait for step 4. Several events start it, so it must be safe to repeat.

The registry's ``put`` changes an endpoint in memory, and its ``describe`` also stores it in the veth's alias.
Its ``rechecks`` retry a function in the background, for one veth.
"""

import logging
import os
from dataclasses import replace
from enum import Enum, auto
from ipaddress import IPv4Network

from tulle.errors import UserError
from tulle.host.concurrency.checks import RETRY_DELAY
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import netns_lookup, veth
from tulle.host.containers.default_routes import DefaultRoutes
from tulle.host.containers.endpoint_registry import EndpointRegistry
from tulle.host.containers.interface_requests import InterfaceRequests
from tulle.host.containers.reannounce import EndpointAnnouncements
from tulle.host.netlink import requests as netlink
from tulle.networks.endpoints import Change, Container, Endpoint

_SETUP_TIMEOUT = 5.0  # seconds that ``complete`` waits until Docker has set an interface up
_SETUP_PAUSE = 0.05  # seconds between two checks of the interface
_NAMESPACE_TIMEOUT = 5.0  # seconds to watch for a namespace that Docker is about to create
_NAMESPACE_PAUSE = 0.005  # seconds between two checks for the namespace

# The prefix lengths of the route to the host that ``_restore_routes`` adds. Several interfaces of a container
# may have such a route, and the longer prefix wins: see the Docker driver's ``host_route``.
_PREFIX_WITH_EGRESS = 27
_PREFIX_WITHOUT_EGRESS = 24

log = logging.getLogger(__name__)


class Phase(Enum):
    """How much tulle knows of an endpoint's container.

    The phase is computed from the endpoint, which is stored in the alias of its host-side veth. So the next
    daemon continues in the same phase.
    """

    UNASSIGNED = auto()  # the interface is for no container yet, or Docker has taken it back
    ASSIGNED = auto()  # the path of the network namespace is known: ``Container.reference``
    IDENTIFIED = auto()  # the namespace exists, and its unique id is known too: ``Container.namespace``

    @staticmethod
    def of(endpoint: Endpoint) -> Phase:
        if not endpoint.container.reference:
            return Phase.UNASSIGNED
        return Phase.IDENTIFIED if endpoint.container.namespace else Phase.ASSIGNED


class MovedInterfaces:
    """Steps 2 to 4 for all endpoints. It also restores the routes of an interface that was down."""

    def __init__(
        self,
        registry: EndpointRegistry,
        requests: InterfaceRequests,
        default_routes: DefaultRoutes,
        announcements: EndpointAnnouncements,
    ) -> None:
        self._registry, self._endpoints = registry, registry.endpoints
        self._requests, self._default_routes, self._announcements = requests, default_routes, announcements
        self._up_counts: dict[str, int] = {}
        """How often each veth had come up when its routes were last restored."""

    def changed(self, change: Change) -> None:
        """Forget an endpoint that was removed."""
        if change.before is not None and change.after is None:
            self._up_counts.pop(change.before.veth, None)

    # -- step 2: the container -----------------------------------------------------------------------------

    async def assign(self, veth_name: str, container: Container) -> None:
        """Record the container into which Docker moves the interface. Raises OSError and UserError.

        A ``container`` without a reference means that Docker takes the interface back.
        """
        async with self._registry.locked(veth_name) as endpoint:
            if endpoint is not None:
                keeps_ipv6 = endpoint.ipv6 and container.reference == endpoint.container.reference
                await self._registry.describe(replace(endpoint, container=container, ipv6=keeps_ipv6))

    async def prepare_start(self, veth_name: str) -> None:
        """Notify the subscribers of ``starting``. Call this after ``assign``, while Docker still waits.

        Before version 28, Docker creates the namespace only after its last request to the driver
        (``withLibnetwork`` in moby 27's daemon/oci_linux.go), so the driver cannot delay the start until the
        namespace is prepared. Instead, a task polls for the namespace's file. That file is the earliest sign:
        it appears before Docker's resolver and the interface do.
        """
        for handler in self._registry.events.starting:
            await handler(veth_name)
        if self._in_phase(Phase.ASSIGNED, veth_name) is not None:
            self._registry.tasks.spawn(self._watch_for_namespace(veth_name))

    async def _watch_for_namespace(self, veth_name: str) -> None:
        async def is_over() -> bool:
            """Try ``identify``. The watch is over once the endpoint has left the phase ASSIGNED."""
            endpoint = self._in_phase(Phase.ASSIGNED, veth_name)
            if endpoint is not None and os.access(endpoint.container.reference, os.F_OK):
                await self.identify(veth_name)
            return endpoint is None

        await wait_until(is_over, _NAMESPACE_TIMEOUT, _NAMESPACE_PAUSE)

    async def identify(self, veth_name: str) -> None:
        """Try to find the id of the container's namespace, which Docker does not tell."""
        if (endpoint := self._in_phase(Phase.ASSIGNED, veth_name)) is None:
            return
        try:
            found = await netns_lookup.find_container(endpoint.container.reference)
            if self._endpoints.at(veth_name) == endpoint:  # it has not changed during the lookup
                await self.assign(veth_name, replace(endpoint.container, namespace=found.namespace))
        except (UserError, OSError) as error:
            log.debug("the namespace of %s is not known: %s", veth_name, error)

    def _in_phase(self, phase: Phase, veth_name: str) -> Endpoint | None:
        endpoint = self._endpoints.at(veth_name)
        return endpoint if endpoint is not None and Phase.of(endpoint) is phase else None

    # -- step 3: the move ----------------------------------------------------------------------------------

    def link_left_host(self, name: str) -> None:
        """A link was deleted or moved. If it is a container's end of a veth, Docker has moved it there."""
        host_side = veth.veth_of_waiting(name)  # "" unless ``name`` is a container's end from step 1
        endpoint = self._endpoints.at(host_side)
        if endpoint is not None and Phase.of(endpoint) is not Phase.UNASSIGNED:
            for handler in self._registry.events.moved:
                handler(endpoint)
            self._registry.tasks.spawn(self.complete(endpoint.veth))

    def notifications_lost(self) -> None:
        """The kernel has dropped notifications, so check all interfaces: any may have moved unnoticed."""
        for endpoint in self._endpoints:
            if endpoint.engine.moves_interface:
                self._registry.rechecks.request(self._try_to_complete, endpoint.veth)

    # -- step 4: routes and IPv6 ---------------------------------------------------------------------------

    async def complete(self, veth_name: str) -> None:
        """Complete a moved interface as soon as Docker has set it up.

        After an error or a timeout, a check continues in the background, and reports a lasting error.
        """
        try:
            retry_delay = await self._try_to_complete(veth_name, wait=_SETUP_TIMEOUT)
            if retry_delay is None:
                return
        except (OSError, UserError) as error:
            log.debug("the interface of the container at %s is completed later: %s", veth_name, error)
        self._registry.rechecks.request(self._try_to_complete, veth_name)

    async def _try_to_complete(self, veth_name: str, wait: float = 0.0) -> float | None:
        """Complete an interface, waiting up to ``wait`` seconds for Docker to set it up.

        Returns the seconds until a retry; None when done. Raises OSError and UserError, unless the container
        has exited.
        """
        try:
            await self.identify(veth_name)
            # ``_limit_arp`` sends announcements, so retries skip it while the link is down.
            is_first_attempt = bool(wait)
            if is_first_attempt or await veth.index_inside(veth_name):  # 0 while down
                await self._limit_arp(veth_name)
            if not await wait_until(lambda: self._complete_if_up(veth_name), wait, _SETUP_PAUSE):
                return RETRY_DELAY
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise
        return None

    async def _limit_arp(self, veth_name: str) -> None:
        """Let each of a container's interfaces answer ARP only for itself. Raises OSError, UserError.

        This is only for containers with several interfaces. Docker does not wait for it, so the host may
        have learned a wrong MAC address already. Announcing the addresses again corrects that.
        """
        endpoint = self._endpoints.at(veth_name)
        if endpoint is None or len(self._endpoints.beside(endpoint.container)) < 2:  # including itself
            return
        await veth.limit_arp(endpoint.container)
        for sibling in self._endpoints.beside(endpoint.container):
            self._announcements.repeat(sibling)

    async def _complete_if_up(self, veth_name: str) -> bool:
        """Add the routes and IPv6 if Docker has set the interface up. Returns False to be called again."""
        index = await veth.index_inside(veth_name)  # the interface's index in the container; 0 while down
        endpoint = self._endpoints.at(veth_name)
        if index is None or endpoint is None or Phase.of(endpoint) is Phase.UNASSIGNED:
            return True  # the veth is gone, or in no container
        if not index:
            return False
        used_config = self._registry.config
        completed = await veth.complete(endpoint, index, used_config)
        self._default_routes.request_check(veth_name)  # only now is the interface in the container
        ipv6_turned_off_meanwhile = self._registry.config.without_ipv6 - used_config.without_ipv6
        if veth_name in ipv6_turned_off_meanwhile:
            return False  # ``veth.complete`` may have turned it on again, so repeat with the new config
        if self._endpoints.at(veth_name) == endpoint:  # or else ``completed`` would overwrite a newer value
            self._registry.put(completed)
        # The runtime may apply the container's sysctls only after connecting it.
        self._registry.check_ipv6_later(veth_name)  # even if the endpoint has changed meanwhile
        return True

    # -- repairs: a link that goes down loses its routes ---------------------------------------------------

    def link_is_up(self, endpoint: Endpoint, up_count: int) -> None:
        """Restore the routes of an interface that was down. ``up_count``: how often its veth has come up."""
        handled_count = self._up_counts.get(endpoint.veth, 1)  # the first time is Docker's own setup
        if endpoint.engine.moves_interface and up_count > handled_count:
            self._up_counts[endpoint.veth] = up_count
            self._registry.tasks.spawn(self._restore_routes(endpoint))

    async def resume(self, endpoint: Endpoint) -> None:
        """``complete`` an interface, if its container started or set it down while no daemon ran."""
        resolver = self._registry.config.resolver  # the DNS server's address; ``is_completed`` looks for it
        if resolver is None or Phase.of(endpoint) is Phase.UNASSIGNED:
            return
        try:
            if not await veth.is_completed(endpoint, resolver):
                await self._restore_routes(endpoint)
        except (OSError, UserError) as error:
            if not netns_lookup.means_gone(error):  # its state is unknown, and restoring is safe to repeat
                await self._restore_routes(endpoint)

    async def _restore_routes(self, endpoint: Endpoint) -> None:
        """Restore tulle's routes and the route to the host.

        The IPv4 default route is not restored, just as it is not on Docker's own bridges.
        """
        await self.complete(endpoint.veth)
        if (resolver := self._registry.config.resolver) is not None:
            length = _PREFIX_WITH_EGRESS if endpoint.has_egress else _PREFIX_WITHOUT_EGRESS
            to_host = IPv4Network((resolver, length), strict=False)  # the subnet of the host's DNS server
            await self._requests.send(
                endpoint, [lambda index: netlink.on_link_route(index, to_host, yielding=True)]
            )
        self._registry.report_interference(endpoint)  # so that the subscribers make their own repairs
