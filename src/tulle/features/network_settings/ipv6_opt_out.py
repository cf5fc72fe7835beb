"""Keeps IPv6 off in containers whose user has turned it off with a sysctl.

Docker turns IPv6 off at each interface that it has no IPv6 address for (``setInterfaceIPv6`` in moby 28's
libnetwork/osl/interface_linux.go), so tulle turns it back on at tulle interfaces. The interface therefore
does not show whether the user wants IPv6 off; only the container's configuration does. This feature reads
that, and turns IPv6 off again. Such a container has no IPv6 address from tulle, and its names have no AAAA
records.
"""

from collections.abc import Collection

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.host.containers import interface_names
from tulle.networks.endpoints import Change, Endpoint


class Ipv6OptOut(Feature):
    """Reacts to changes of both containers and endpoints, because either can be known first."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if after is None:
            return
        # Users can set the sysctl in three ways: for the whole container, in an endpoint's driver options, or
        # for an interface with a certain name.
        by_option = {interface.veth for interface in after.interfaces if interface.disables_ipv6}
        for endpoint in self._core.inventory.endpoints_of(after):
            if after.disables_ipv6 or endpoint.veth in by_option:
                self._core.runner.spawn(self._core.kernel.veths.turn_off_ipv6(endpoint.veth))
            elif after.interfaces_without_ipv6:
                self._core.runner.spawn(self._turn_off_if_named(endpoint, after.interfaces_without_ipv6))

    async def _turn_off_if_named(self, endpoint: Endpoint, names: Collection[str]) -> None:
        if await interface_names.has_name(endpoint, names):
            await self._core.kernel.veths.turn_off_ipv6(endpoint.veth)

    def endpoint_changed(self, change: Change) -> None:
        if change.after is not None and change.after.ipv6:
            self.container_changed(None, self._core.inventory.of(change.after))
