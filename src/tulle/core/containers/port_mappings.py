"""Publishes ports of containers on their host, for engines that leave this to their network plugin.

tulle's *cluster-wide* ports, which every host forwards to backends anywhere, use the same kind of DNAT rules.
Here, each rule has only one backend.

Each container has its own nftables tables, one per IP version, so that they can be written before it starts.
The table of the cluster-wide ports cannot be used: a restarted daemon leaves that table unchanged until it
has learned the cluster's DNS names, which determine the backends.
"""

import asyncio
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address, ip_address
from typing import NamedTuple

from tulle.core.requests import Published
from tulle.errors import UserError
from tulle.host.concurrency.tasks import uncancelled
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.firewall.published_ports import ANY, Forward, move_udp_clients, table
from tulle.host.firewall.tables import CONTAINER_PORTS, OwnTables
from tulle.host.netlink import sysctl
from tulle.host.nftables import nft
from tulle.host.nftables.owned_table import OwnedTable, Table
from tulle.host.reconcile.reconciler import Difference
from tulle.networks.endpoints import Endpoint
from tulle.networks.port_ranges import PortRanges, port_ranges
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend

Addresses = dict[int, IPv4Address]
"""The keys are the IP versions (4, 6) over which a container is reached. Both values are its IPv4 address:
the IPv6 rules derive their target from that address, by putting tulle's IPv6 prefix in front."""

_PRIORITY = -101
"""The priority of the nftables chains: before the port mappings of other processes."""
_PROTOCOLS = ("tcp", "udp")
_LOOPBACK_6 = "::1"
_FILTERS_BRIDGED = "bridge/bridge-nf-call-ip6tables"
"""With this sysctl on, the kernel translates replies to ::1 before they arrive at the bridge, and drops them
there."""


class _Publication(NamedTuple):
    addresses: Addresses
    ports: Sequence[Published]


class PortMappings:
    """Writes each container's tables (``present``), and removes them (``absent``).

    The reconciler has them written again if another process changes them, or the container's address changes.
    """

    def __init__(self, veths: Veths, own_tables: OwnTables) -> None:
        self._veths, self._own_tables = veths, own_tables
        self._published: dict[str, _Publication] = {}
        """By host-side veth."""
        self._changing = asyncio.Lock()

    async def take_over(self, published: Mapping[str, Sequence[Published]]) -> None:
        """Keep the previous daemon's tables for these host-side veths."""
        for veth, ports in published.items():
            if (endpoint := self._veths.endpoints.at(veth)) is not None:
                self._published[veth] = _Publication(self._reachable(endpoint), ports)
                for version, owned_table in self._tables_of(veth).items():
                    # This writes nothing. ``differences`` later compares the table with these commands.
                    owned_table.expect(commands(veth, version, *self._published[veth]))
                # Repeat the last step of ``present``, before which the previous daemon may have stopped.
                self._veths.exempt_replies(endpoint, _container_side(ports))

    async def present(self, endpoint: Endpoint, ports: Sequence[Published]) -> None:
        """Forward connections from exactly these ports of the host to a container. Raises UserError."""
        if not ports:
            await self.absent(endpoint.veth)
            return
        wanted = _Publication(self._reachable(endpoint), ports)
        if self._published.get(endpoint.veth) == wanted:
            return
        for port in ports:
            _check(port, wanted.addresses)
        async with self._changing:
            self._published[endpoint.veth] = wanted
            await uncancelled(self._apply(endpoint.veth))
        # If the container runs a VPN, the replies from these ports must bypass it.
        self._veths.exempt_replies(endpoint, _container_side(ports))

    async def absent(self, veth: str) -> None:
        """Withdraw the ports of a container. Raises OSError."""
        if veth in self._published:
            async with self._changing:
                for version in CONTAINER_PORTS:
                    await self._own_tables.release(_table_of(veth, version))
                await _move_udp_clients(self._published.pop(veth).ports, addresses=())

    async def _apply(self, veth: str) -> None:
        addresses, ports = self._published[veth]
        try:
            for version, owned_table in self._tables_of(veth).items():
                await asyncio.to_thread(owned_table.write, commands(veth, version, addresses, ports))
        except OSError as error:
            reason = f"the kernel says {error.strerror}"
            raise UserError(f"the ports cannot be published: {reason}", 500) from error
        await _move_udp_clients(ports, set(addresses.values()))

    def _tables_of(self, veth: str) -> dict[int, OwnedTable]:
        """The container's table for each IP version."""
        return {version: self._own_tables.own(_table_of(veth, version)) for version in CONTAINER_PORTS}

    def _reachable(self, endpoint: Endpoint) -> Addresses:
        """The container's first address, for each IP version over which this host can reach it."""
        # Over IPv6, the replies need this host as the container's default gateway.
        versions = (4, 6) if endpoint.ipv6 and self._veths.has_gateway else (4,)
        return dict.fromkeys(versions, endpoint.addresses[0].ip) if endpoint.addresses else {}

    async def differences(self, complete: bool) -> list[Difference]:
        """The containers whose tables another process has changed, or whose address has changed.

        The tables are read only if ``complete``, which is false if the kernel has reported no change since
        the last comparison.
        """
        tables = [(veth, owned) for veth in self._published for owned in self._tables_of(veth).values()]
        changed = await asyncio.to_thread(_changed, tables) if complete and tables else set()
        found = []
        for veth, (addresses, _) in self._published.items():
            endpoint = self._veths.endpoints.at(veth)
            if endpoint is None or endpoint.lacks_interface:
                continue
            wrong = "were changed" if veth in changed else ""
            if self._reachable(endpoint) != addresses:
                wrong = "led to a former address"
            if wrong:
                what = f"the published ports of {endpoint.container.shown}"
                found.append(Difference("firewall", what, wrong, partial(self._restore, veth)))
        return found

    async def _restore(self, veth: str) -> None:
        async with self._changing:
            endpoint = self._veths.endpoints.at(veth)
            if endpoint is not None and veth in self._published:  # otherwise it has exited meanwhile
                self._published[veth] = _Publication(self._reachable(endpoint), self._published[veth].ports)
                await self._apply(veth)


def _container_side(ports: Iterable[Published]) -> PortRanges:
    """The ports in the container to which these mappings forward."""
    return port_ranges(
        (protocol, port.container_port + offset)
        for port in ports
        for protocol in port.protocol.split(",")
        for offset in range(port.range)
    )


async def _move_udp_clients(ports: Sequence[Published], addresses: Collection[IPv4Address]) -> None:
    """Delete the conntrack entries of UDP flows at these ports, unless they go to the ``addresses``.

    Otherwise conntrack would keep a flow at its old destination for as long as the external client sends.
    """
    backends = {
        Port(protocol, mapping.host_port, mapping.range): [
            Backend(address, mapping.container_port) for address in addresses
        ]
        for mapping in ports
        for protocol in mapping.protocol.split(",")
    }
    await move_udp_clients(backends)


def _changed(tables: Iterable[tuple[str, OwnedTable]]) -> set[str]:
    return {veth for veth, owned_table in tables if owned_table.difference()}


def _table_of(veth: str, version: int) -> Table:
    family, pattern = CONTAINER_PORTS[version]  # such as "ip" and "tulle-ports-*"
    return Table(family, pattern.replace("*", veth))


def commands(veth: str, version: int, addresses: Addresses, ports: Sequence[Published]) -> list[nft.Command]:
    """The commands that replace a table of the container with this host-side veth; empty if it needs none."""
    if version not in addresses:
        return []
    forwards = [found for port in ports for found in forwards_of(port, addresses[version], version)]
    return table(forwards, _table_of(veth, version), _PRIORITY)


def _check(port: Published, versions: Container[int]) -> None:
    """Raise UserError if a port cannot be published for a container with addresses of these IP versions."""
    for protocol in port.protocol.split(","):
        if protocol not in _PROTOCOLS:
            raise UserError(f"ports of {protocol} cannot be published; only tcp and udp")
    try:
        is_reachable = not port.host_ip or ip_address(port.host_ip).version in versions
    except ValueError:
        raise UserError(f"{port.host_ip[:45]!r} is not an address of this host") from None
    if not is_reachable:
        raise UserError(f"no port can be published at {port.host_ip}: the container has no IPv6 here")
    if port.host_ip == _LOOPBACK_6 and sysctl.read(_FILTERS_BRIDGED) == "1":
        raise UserError(
            f"no port can be published at {_LOOPBACK_6} while the kernel passes bridged packets to ip6tables"
            f" (net/{_FILTERS_BRIDGED}), as for Docker; use 127.0.0.1"
        )


def forwards_of(port: Published, address: IPv4Address, version: int) -> Iterator[Forward]:
    """The forwarding rules of one mapping for this IP version.

    A range with the same port numbers in the container needs one rule, even for thousands of ports, as for
    telephony. Other ranges need a rule per port.
    """
    host_ip = ip_address(port.host_ip) if port.host_ip else ANY[version]
    if host_ip.version != version:
        return
    # ``port.range`` is the number of consecutive ports.
    ports_per_rule = port.range if port.host_port == port.container_port else 1
    for protocol in port.protocol.split(","):
        for offset in range(0, port.range, ports_per_rule or 1):  # an empty range must not make the step 0
            target = Backend(address, port.container_port + offset)
            published = Port(protocol, port.host_port + offset, ports_per_rule)
            yield Forward(published, frozenset([target]), host_ip)
