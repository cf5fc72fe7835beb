"""The step of ``reconcile`` that makes this host the default gateway of containers.

    Container         Flag of its ``Engine``   Is this host its gateway?
    Podman, CNI       ``routed``               yes
    Docker's driver   ``moves_interface``      the driver arranges that, not this module
    attached          neither                  only for IPv6, and only with ``has_egress``

An *attached* container was connected while it ran, for example by ``tulle container attach``. An endpoint
``has_egress`` if its IPv6 default route points to this host, or will.

As soon as one container needs the gateway, ``RoutedNetworks`` makes the firewall forward and masquerade for
the shared network, and for each isolated network that is neither internal nor has a gateway address of its
own (``Network.routed``). Attached containers are on the same networks, but may reach only DNS and ping on the
host. So the firewall also gets their addresses, and keeps them from other services.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection

from tulle.core.ipam.addresses import Addresses
from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.routed_networks import RoutedNetworks
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.firewall.default_gateway import NOBODY, Routed
from tulle.host.firewall.published_ports import loopback_access
from tulle.host.reconcile.objects import KernelObject, restore
from tulle.networks.endpoints import Change, Endpoint

log = logging.getLogger(__name__)


class DefaultGateway:
    """Keeps the firewall up to date. ``set_attached`` gives it the attached containers' addresses.

    ``reconcile`` calls ``present`` for an endpoint, and waits for it. ``check`` and ``attached_check`` update
    the firewall in the background, when an endpoint or a network has changed.
    """

    def __init__(
        self,
        veths: Veths,
        addresses: Addresses,
        networks: IsolatedNetworks,
        routed: RoutedNetworks,
        set_attached: Callable[[Collection[str]], Awaitable[None]],
    ) -> None:
        self._veths, self._addresses, self._networks = veths, addresses, networks
        self._routed_networks = routed
        self._set_attached = set_attached
        # Whether any container has needed this host as its gateway; never reset.
        self._is_needed = False
        self._has_loopback_access = False
        """Whether the host was set up to reach containers' published ports at 127.0.0.1 and ::1. Until then,
        ``describe`` does not ask the kernel's reconciler to keep those settings."""
        routed.add_source(self._wanted)
        self.check = Check("the gateway of attached containers", self._route_networks)
        self.attached_check = Check("the firewall for attached containers", self._restrict_attached)

    def changed(self, change: Change) -> None:
        """Schedule the updates that a changed endpoint needs.

        ``present`` alone does not suffice: a container also gets its default route when ``Veths.rejoin``
        connects it to the bridge again.
        """
        if any(map(_is_attached, change.endpoints)):
            self.attached_check.request()
        if change.after is not None and _has_egress_without_driver(change.after):
            self.check.request()

    def networks_changed(self) -> None:
        if self._is_needed:
            self.check.request()

    async def present(self, endpoint: Endpoint) -> None:
        """Ensure that the gateway is present for a container that needs it. Raises UserError and OSError."""
        if _is_attached(endpoint):
            await self._restrict_attached()
        if _is_of_plugin(endpoint):
            await self._route_networks()
            await asyncio.to_thread(restore, loopback_access(self._veths.bridge))
            self._has_loopback_access = True
        elif _has_egress_without_driver(endpoint):  # attached, so it needs the gateway only for IPv6
            try:
                await self._route_networks()
            except (UserError, OSError) as error:
                log.warning("attached containers reach other networks over IPv4 only: %s", error)

    async def take_over(self, was_gateway: bool) -> None:
        """Remain the gateway of the containers that a previous daemon connected.

        ``was_gateway``: that daemon had made this host a gateway. Only then can attached containers have used
        it for IPv6.
        """
        await self._restrict_attached()
        self._has_loopback_access = any(map(_is_of_plugin, self._veths.endpoints))
        without_driver = [each for each in self._veths.endpoints if not each.engine.moves_interface]
        has_used_ipv6 = was_gateway and any(endpoint.ipv6 for endpoint in without_driver)
        if has_used_ipv6 or any(map(_is_of_plugin, without_driver)):
            await self._route_networks()

    def describe(self) -> list[KernelObject]:
        """The kernel objects for the reconciler: the settings for reaching containers through loopback."""
        is_used = any(map(_is_of_plugin, self._veths.endpoints))
        return loopback_access(self._veths.bridge) if is_used and self._has_loopback_access else []

    async def _restrict_attached(self) -> None:
        attached = filter(_is_attached, self._veths.endpoints)
        await self._set_attached([str(ip) for endpoint in attached for ip in endpoint.ips])

    async def _route_networks(self) -> None:
        """Make this host the gateway from now on, for the subnets of ``_wanted``."""
        self._is_needed = True
        await self._routed_networks.reconcile()

    def _wanted(self) -> Routed:
        """The source for ``RoutedNetworks``: the subnets to route, and those that must have no egress."""
        if not self._is_needed:
            return NOBODY  # no subnets
        networks = self._networks.all()
        with_egress = [network.range for network in networks if network.routed]
        without_egress = [network.range for network in networks if not network.routed]
        if self._addresses.default_subnet is not None:
            with_egress.append(self._addresses.default_subnet)
        return Routed.of(with_egress, without_egress)


def _is_of_plugin(endpoint: Endpoint) -> bool:
    """Whether the Podman or CNI plugin has connected the container."""
    return endpoint.engine.routed


def _is_attached(endpoint: Endpoint) -> bool:
    return not (endpoint.engine.moves_interface or endpoint.engine.routed)


def _has_egress_without_driver(endpoint: Endpoint) -> bool:
    """Whether the container may reach external addresses, and Docker's driver does not manage it."""
    return endpoint.has_egress and not endpoint.engine.moves_interface
