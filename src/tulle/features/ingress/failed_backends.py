"""Moves the UDP flows of published ports away from backends whose hosts have failed.

A TCP client opens a new connection after a failure. A UDP client keeps sending from the same port, which
keeps its conntrack entry alive, so this module deletes those entries.
"""

import asyncio
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address

from tulle.host.firewall import marks
from tulle.host.netlink.connections import Connection, forget_udp
from tulle.names.directory import Directory
from tulle.networks.ipv6 import with_prefix
from tulle.resources.ingress import Port, Target


class FailedBackends:
    """Deletes flows only after a change, because that reads all UDP entries of conntrack."""

    def __init__(self) -> None:
        self._handled: tuple[set[IPv4Address], Mapping[Port, frozenset[Target]]] = set(), {}

    async def move_flows(
        self, directory: Directory, served: Iterable[IPv4Address], ports: Mapping[Port, frozenset[Target]]
    ) -> None:
        """The backends ``served`` may have flows; ``ports`` is what the kernel has now. Raises OSError."""
        udp = {port: targets for port, targets in ports.items() if port.protocol == "udp"}
        failed = {
            address
            for address in (served if udp and directory.failed else ())
            if all(key.origin in directory.failed for key in directory.at(int(address)))
        }
        if failed and (failed, udp) != self._handled:
            addresses = {*failed, *map(with_prefix, failed)}

            def is_stuck(flow: Connection) -> bool:
                return flow.mark & marks.MASK == marks.PUBLISHED and flow.answering.address in addresses

            await asyncio.to_thread(forget_udp, is_stuck)
        self._handled = failed, udp
