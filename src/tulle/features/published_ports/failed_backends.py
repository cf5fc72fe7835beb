"""Moves the clients of published ports away from backends whose hosts have failed.

A client that keeps sending from the same port keeps its conntrack entry, and with it the failed backend. That
is true of UDP flows, and of TCP clients that repeat an unanswered SYN. So this module deletes those entries.
Established TCP connections stay: they continue if the host returns.
"""

import asyncio
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address

from tulle.host.firewall import marks
from tulle.host.netlink.conntrack import ConntrackEntry, forget_udp, forget_unanswered
from tulle.names.directory import Directory
from tulle.networks.ipv6 import with_prefix
from tulle.resources.published_ports import Backend, Port


def in_both_families(containers: Iterable[int]) -> set[IPv4Address | IPv6Address]:
    """The addresses of the containers with these IPv4 addresses."""
    addresses = list(map(IPv4Address, containers))
    return {*addresses, *map(with_prefix, addresses)}


class FailedBackends:
    """Deletes entries only after a change, because that reads the conntrack table."""

    def __init__(self) -> None:
        self._handled: tuple[set[int], Mapping[Port, frozenset[Backend]]] = set(), {}

    async def move_flows(
        self, directory: Directory, served: Iterable[int], ports: Mapping[Port, frozenset[Backend]]
    ) -> None:
        """The backends ``served`` may have flows; ``ports`` is what the kernel has now. Raises OSError."""
        failed = {
            address
            for address in (served if directory.failed else ())
            if all(key.origin in directory.failed for key in directory.at(address))
        }
        if failed and (failed, ports) != self._handled:
            addresses = in_both_families(failed)

            def is_stuck(flow: ConntrackEntry) -> bool:
                return flow.mark & marks.MASK == marks.PUBLISHED and flow.translated.address in addresses

            await asyncio.to_thread(forget_unanswered, is_stuck)
            if any(port.protocol == "udp" for port in ports):
                await asyncio.to_thread(forget_udp, is_stuck)
        self._handled = failed, ports
