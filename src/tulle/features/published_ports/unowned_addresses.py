"""Reports ports that are published on one specific IP address, if no reachable host both has that address and
may open ports on it. That is usually a typo.

While a port has a specific address, the address's last known owner is asked every few seconds. The other
hosts are asked only if it does not confirm. Nothing is stored.
"""

import asyncio
from collections.abc import Callable
from ipaddress import ip_address

from tulle.core.node.rpc import Rpc, Subject
from tulle.host.concurrency.checks import Check
from tulle.host.netlink.host_addresses import all_addresses
from tulle.mesh.peername import PeerName
from tulle.node.hosts import Hosts
from tulle.resources.port_forms import Port
from tulle.resources.unapplied import Unapplied

SUBJECT = Subject("ingress-has-address", str, bool)
INTERVAL = 5.0
"""Seconds between two requests about an address."""


def _is_specific(address: str) -> bool:
    """Whether a port's address belongs to one host, unlike "" (no address), loopback and 0.0.0.0 or ::."""
    return bool(address) and not ip_address(address).is_loopback and not ip_address(address).is_unspecified


class UnownedAddresses:
    """``ports`` returns the published ports. ``opens``: whether this host may open ports on an address."""

    def __init__(
        self, rpc: Rpc, hosts: Hosts, ports: Callable[[], list[Port]], opens: Callable[[str], bool]
    ) -> None:
        self._rpc, self._hosts, self._ports, self._opens = rpc, hosts, ports, opens
        self._owners: dict[str, PeerName | None] = {}
        """The result of the last check, by specific address. None: no host has confirmed the address."""
        self.check = Check("the addresses of published ports", self._ask, INTERVAL)
        rpc.serve(SUBJECT, self._has_address)

    async def _has_address(self, address: str) -> bool:
        own = await asyncio.to_thread(all_addresses)
        return address in [*map(str, own)] and self._opens(address)

    async def _ask(self) -> None:
        addresses = {port.address for port in self._ports() if _is_specific(port.address)}
        self._owners = {address: await self._owner(address) for address in addresses}

    async def _owner(self, address: str) -> PeerName | None:
        likely = self._owners.get(address) or self._hosts.me
        connected = self._hosts.connected()
        first_round, second_round = connected & {likely}, connected - {likely}
        for hosts in (first_round, second_round):
            for host, response in (await self._rpc.call_each(hosts, SUBJECT, address)).items():
                # An error in place of a response means Weave Net or a silent host, which are reported anyway.
                if response is True:
                    return host
        return None

    def unapplied(self) -> list[Unapplied]:
        return [
            Unapplied(
                f"port {port}",
                f"is not open, because no reachable host publishes ports on {port.address}",
                "correct the address, or give it to a host",
            )
            for port in self._ports()
            if port.address in self._owners and self._owners[port.address] is None
        ]
