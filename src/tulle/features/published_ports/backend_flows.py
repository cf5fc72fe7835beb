"""Deletes the conntrack entries that keep the clients of published ports at backends that are gone.

A client that keeps sending from the same port keeps its conntrack entry, and with it the backend. That is
true of UDP flows, and of TCP clients that repeat an unanswered SYN. An exited backend loses all its entries.
On a failed host, established TCP connections stay: they continue if the host returns. Backends that are only
unhealthy keep their connections.
"""

import asyncio
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address

from tulle.host.firewall import marks
from tulle.host.firewall.published_ports import BackendsByPort
from tulle.host.netlink.conntrack import ConntrackEntry, forget_connections, forget_udp, forget_unanswered
from tulle.names.directory import Directory
from tulle.networks.ipv6 import with_prefix
from tulle.resources.published_ports import Backend


def _in_both_families(ipv4: Iterable[int]) -> set[IPv4Address | IPv6Address]:
    """These IPv4 addresses, and the IPv6 addresses that follow from them."""
    addresses = list(map(IPv4Address, ipv4))
    return {*addresses, *map(with_prefix, addresses)}


class BackendFlows:
    """Deletes entries only after a backend has exited or failed, because that reads the conntrack table.

    Each update of the published ports calls ``add`` with the current backends, writes nftables, and then
    calls ``delete_stale``. A backend is identified by its IPv4 address, as an integer.
    """

    def __init__(self) -> None:
        self._served: set[int] = set()
        """The addresses of the backends that may have entries."""
        self._reused: set[int] = set()
        """The served addresses that another container has got. They have DNS names again, so the missing
        names no longer show that their backend has exited."""
        self._last_deletion: tuple[set[int], BackendsByPort] = set(), {}
        """The failed backends and the ports at the last deletion, so that it is not repeated."""

    def add(self, addresses: Iterable[int]) -> None:
        self._served.update(addresses)

    def mark_reused(self, addresses: Iterable[int]) -> None:
        """Note that new containers have these addresses, so the previous backends there have exited."""
        self._reused |= self._served.intersection(addresses)

    async def delete_stale(
        self, directory: Directory, ports: BackendsByPort, draining: BackendsByPort
    ) -> None:
        """Delete the entries of exited backends, and the stuck entries of backends on failed hosts.

        A backend has exited if the DNS ``directory`` has no name for it. ``ports`` and ``draining`` are the
        active and the draining backends that nftables has now. Raises OSError.
        """
        if self._served:
            await self._delete_exited(directory, [*ports.values(), *draining.values()])
        await self._delete_failed(directory, ports)

    async def _delete_exited(self, directory: Directory, in_kernel: Iterable[frozenset[Backend]]) -> None:
        reused = self._reused.copy()  # more addresses may be marked during the deletion
        exited = self._served.difference(directory.named_addresses()) | reused
        if exited:
            # A backend that exited during this update is still in nftables, and gets new entries. So its
            # entries are left for the next update.
            exited -= {int(backend.address) for backends in in_kernel for backend in backends}
        if exited:
            await asyncio.to_thread(
                forget_connections, _in_both_families(exited), marks.PUBLISHED, marks.MASK
            )
        self._served -= exited
        self._reused -= reused

    async def _delete_failed(self, directory: Directory, ports: BackendsByPort) -> None:
        """Delete the unanswered entries and the UDP entries of the backends on failed hosts."""
        failed = self._on_failed_hosts(directory)
        if failed and (failed, ports) != self._last_deletion:
            addresses = _in_both_families(failed)

            def goes_to_failed(flow: ConntrackEntry) -> bool:
                is_published = (flow.mark & marks.MASK) == marks.PUBLISHED
                return is_published and flow.translated.address in addresses

            await asyncio.to_thread(forget_unanswered, goes_to_failed)
            if any(port.protocol == "udp" for port in ports):
                await asyncio.to_thread(forget_udp, goes_to_failed)
        self._last_deletion = failed, ports

    def _on_failed_hosts(self, directory: Directory) -> set[int]:
        """The served addresses for which no working host has registered a name; none if no host failed."""
        if not directory.failed:
            return set()
        return {
            address
            for address in self._served
            if all(name.origin in directory.failed for name in directory.at(address))
        }
