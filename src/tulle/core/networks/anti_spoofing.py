"""Anti-spoofing: containers can use only their own MAC and IP addresses.

The allowed addresses of each host-side veth are written before the veth is up.

On the shared network, the check is weaker: a container may use any address except the *owned* addresses
that other containers have, on any host. The kernel gets these in blocks: each is a bitmap of 256 addresses,
keyed by its first address.
"""

import asyncio
import socket
from collections.abc import Callable, Mapping

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.userspace.path import DataPath
from tulle.host.vxlan.device import KernelPath
from tulle.networks.endpoints import Change, Endpoint, Endpoints
from tulle.networks.host_advertisements import AddressBlock
from tulle.problems import Code


class AntiSpoofing:
    """Sets the kernel's checks (``host.maps.anti_spoofing``) at the host-side veths."""

    def __init__(self, path: Callable[[], DataPath], endpoints: Endpoints) -> None:
        """``path`` returns the current data path. Only a ``KernelPath`` has eBPF, and so these checks."""
        self._path = path
        self._endpoints = endpoints

    def protect(self, endpoint: Endpoint) -> None:
        """Let a container use only its own MAC and IP addresses, before its veth is up. Raises OSError.

        On the shared network, errors are only reported. An isolated network needs eBPF, or this raises
        UserError.
        """
        path, network = self._path(), endpoint.network
        if isinstance(path, KernelPath):
            try:
                path.veth_programs.install(endpoint.index)
                self._permit(path, endpoint, addresses_of=(endpoint,))
            except OSError as error:
                if network.isolated:
                    raise
                report_unprotected(endpoint, error)
        elif network.isolated:
            raise UserError(
                f"this host cannot isolate the network {network.name}: {path.reason}. Without eBPF, use the"
                " shared network `tulle` instead; allow rules are not enforced on this host",
                503,
            )

    def changed(self, change: Change) -> None:
        """Let a container with several interfaces on the shared network use all its addresses on each.

        Such a container sends the replies from all its addresses through the interface of its first route.
        """
        path = self._path()
        if not isinstance(path, KernelPath):
            return
        containers = {endpoint.container for endpoint in change.endpoints if not endpoint.network.isolated}
        # All endpoints in the same network namespaces. ``index`` is 0 for an endpoint without a veth.
        siblings = [endpoint for container in containers for endpoint in self._endpoints.beside(container)]
        on_shared = {
            endpoint.veth: endpoint
            for endpoint in filter(None, [*siblings, change.after])
            if endpoint.index and not endpoint.network.isolated
        }
        for endpoint in on_shared.values():
            try:
                self._permit(path, endpoint, addresses_of=tuple(on_shared.values()))
            except OSError as error:
                report_unprotected(endpoint, error, work="own addresses")
            else:
                failures.resolved("own addresses", of=endpoint.veth)

    @staticmethod
    def _permit(path: KernelPath, endpoint: Endpoint, addresses_of: tuple[Endpoint, ...]) -> None:
        """At the host-side veth of ``endpoint``, allow the addresses of all endpoints in ``addresses_of``."""
        addresses = [address.ip for each in addresses_of for address in each.addresses]
        path.container_maps.guard.protect(endpoint.index, endpoint.mac, endpoint.network.range, addresses)

    async def forget_veths(self) -> None:
        """Remove host-side veths that no longer exist from the maps of anti-spoofing and of allow rules."""
        path = self._path()
        if isinstance(path, KernelPath):
            # Read the checks before the interfaces. Otherwise, a veth that is created in between would be in
            # ``guarded`` but not in ``existing``, and would lose its checks.
            guarded = path.container_maps.guard.ifindexes()
            existing = await asyncio.to_thread(socket.if_nameindex)
            gone = guarded.difference(index for index, _ in existing)
            path.container_maps.guard.forget(gone)
            path.container_maps.rules.forget(gone)

    def renew_addresses(self, blocks: Mapping[int, AddressBlock]) -> None:
        """Write all blocks of owned addresses to the kernel, and remove the other blocks. Raises OSError."""
        path = self._path()
        if isinstance(path, KernelPath):
            path.container_maps.guard.set_owned(blocks)
            path.container_maps.guard.keep_blocks(blocks.keys())
            failures.resolved("owned addresses")

    def set_owned(self, blocks: Mapping[int, AddressBlock]) -> None:
        """Write these blocks of owned addresses, and leave the others alone. Errors are only reported."""
        path = self._path()
        if isinstance(path, KernelPath):
            try:
                path.container_maps.guard.set_owned(blocks)
            except OSError as error:
                effect = "containers could use addresses of others"
                failures.report("owned addresses", Code.REPAIR_FAILED, effect, error)


def report_unprotected(endpoint: Endpoint, error: Exception, work: str = "anti-spoofing") -> None:
    """Report in ``status`` that the kernel has not accepted the checks for a container."""
    effect = f"the container at {endpoint.veth} could use addresses of others"
    remedy = "remove the cause, and restart the container"
    failures.report(work, Code.REPAIR_FAILED, effect, error, remedy, of=endpoint.veth)
