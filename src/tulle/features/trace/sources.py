"""Where a trace's probes are sent from: a container's network namespace, or the host's own.

In an ``InterfaceQuery``, ``address`` is the source's address, and ``other`` the other end of the traced path.
"""

import asyncio
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from msgspec import structs

from tulle.core.kernel import Kernel
from tulle.errors import UserError
from tulle.features.policy.enforcer import PolicyEnforcer
from tulle.features.trace.requests import InterfaceQuery, ipv4
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.containers import netns_lookup
from tulle.host.dns import resolv_conf
from tulle.host.dns.server import DnsServer
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.netlink.links import find_link
from tulle.host.netlink.requests import Rtnl
from tulle.host.probes import interface
from tulle.host.system.paths import path_exists
from tulle.networks.endpoints import Endpoint
from tulle.node.node import Node
from tulle.resources.policy import ALLOW_ALL, PING, TCP, UDP, accepts, format_rules
from tulle.trace.facts import Interface


class Source(ABC):
    """The container, or the host itself, that has the address from a request and sends the probes."""

    ranges: Sequence[IPv4Network]
    """The subnets that it is attached to."""
    host_side: str
    """The interface on which the host sees its packets."""
    is_host: bool

    @abstractmethod
    async def run[T](self, work: Callable[[], T]) -> T:
        """Run ``work`` in a thread, in the source's network namespace."""

    @abstractmethod
    async def interface(self, query: InterfaceQuery) -> Interface:
        """The state of its interface, with regard to the other end."""

    @abstractmethod
    def resolver(self, server: DnsServer) -> str:
        """The DNS server that it queries; "" if that is not known."""


class HostSource(Source):
    """The host itself, if it has an address from `daemon expose`, or is a Kubernetes node."""

    is_host = True

    def __init__(self, address: IPv4Interface, kernel: Kernel) -> None:
        self._bridge = kernel.bridge
        self.ranges, self.host_side = [address.network], kernel.bridge.name

    async def run[T](self, work: Callable[[], T]) -> T:
        return await run_in_new_thread(work)

    async def interface(self, query: InterfaceQuery) -> Interface:
        bridge, other = self._bridge, ipv4(query.other)
        return await self.run(
            lambda: interface.describe(bridge.index, bridge.mac, other, query.port, query.udp)
        )

    def resolver(self, server: DnsServer) -> str:
        return ""


class ContainerSource(Source):
    is_host = False

    def __init__(self, endpoint: Endpoint, node: Node, kernel: Kernel, policy: PolicyEnforcer) -> None:
        self.endpoint = endpoint
        self._node, self._kernel, self._policy = node, kernel, policy
        self.ranges, self.host_side = [address.network for address in endpoint.addresses], endpoint.veth

    async def run[T](self, work: Callable[[], T]) -> T:
        return await netns_lookup.run_inside(self.endpoint.container, work)

    async def interface(self, query: InterfaceQuery) -> Interface:
        found = await run_in_new_thread(lambda: self._describe(query))
        rules = self._policy.rules_at(self.endpoint)
        return structs.replace(
            found,
            taken_over=self._is_taken_over(query.address),
            ipv6=self.endpoint.ipv6,
            clock=time.time(),
            blocked_by=[*self._kernel.blocked_by],
            rules="" if rules is ALLOW_ALL else format_rules(rules),
            needs_rule=self._missing_rule(query),
        )

    def _describe(self, query: InterfaceQuery) -> Interface:
        """Inspect the container's interface from inside its network namespace. Blocking."""
        endpoint = self.endpoint
        with Rtnl() as host:
            link = find_link(host, endpoint.veth)
        if link is None:
            return Interface()
        index_inside = link.peer  # of the container's end of the veth pair
        with netns_lookup.inside(endpoint.container):
            found = interface.describe(index_inside, endpoint.mac, ipv4(query.other), query.port, query.udp)
        renamed = endpoint.interface not in ("", found.name) and bool(found.name)
        return structs.replace(found, renamed_from=endpoint.interface if renamed else "")

    def _missing_rule(self, query: InterfaceQuery) -> str:
        """The allow rule that the other end would need to connect; "" if it is allowed already."""
        permits = self._policy.permits_at(self.endpoint)  # the kernel's entries; None: it admits all senders
        other = ipv4(query.other)
        transport = UDP if query.udp else TCP
        protocol = PING if query.port is None else transport
        if permits is None or accepts(permits, query.outside, other, protocol, query.port or 0):
            return ""
        # The sender as a rule would specify it: ``outside``, a name or an address.
        sender = self._policy.senders.rule_for(self.endpoint.network, other, from_host=query.outside)
        return sender if query.port is None else f"{sender}:{query.port}{'/udp' if query.udp else ''}"

    def _is_taken_over(self, address: str) -> bool:
        """Whether the address belongs to another host now, which may give it to another container."""
        conflicts = self._node.ipam.status().conflicts if self._node.ipam is not None else ()
        return any(str(conflict.address) == address for conflict in conflicts)

    def resolver(self, server: DnsServer) -> str:
        """The server in its resolv.conf, or else the server that tulle's DNS redirection knows for it."""
        configured = _dns_server_of(self.endpoint)
        if configured or server.probes is None:
            return configured
        return str(server.probes.server_of(self.endpoint) or "")


class Sources:
    """Resolves the addresses in requests."""

    def __init__(self, node: Node, kernel: Kernel, policy: PolicyEnforcer) -> None:
        self._node, self._kernel, self._policy = node, kernel, policy

    async def at(self, text: str) -> Source:
        """The container or the host with this address. Raises UserError."""
        address = ipv4(text)
        for endpoint in self._kernel.veths.endpoints.with_address(address):  # take the first
            return ContainerSource(endpoint, self._node, self._kernel, self._policy)
        for exposed in await self._kernel.exposure.exposed():
            if exposed.address.ip == address:
                return HostSource(exposed.address, self._kernel)
        if await self.is_node_address(address):
            return HostSource(IPv4Interface(address), self._kernel)
        raise UserError(f"nothing here has the address {address} any more", 404)

    async def is_node_address(self, address: IPv4Address) -> bool:
        """Whether this host is a Kubernetes node and has the address. Pods reach all addresses
        of their node."""
        return self._kernel.firewall.config.has_pods and address in await asyncio.to_thread(all_addresses)


def _dns_server_of(endpoint: Endpoint) -> str:
    """The first IPv4 server in the container's resolv.conf, which need not be tulle; "" if it is unknown."""
    namespace = netns_lookup.parse_reference(endpoint.container.reference)
    file = resolv_conf.NETNS_DIRECTORY / namespace.name / "resolv.conf"  # as for `ip netns exec`
    if namespace.match("/proc/*/ns/net"):  # the namespace of a process: read /proc/PID/root/etc/resolv.conf
        file = namespace.parents[1] / "root/etc/resolv.conf"
    try:
        servers = resolv_conf.read(file, os.O_NOFOLLOW).servers if path_exists(file) else ()
    except OSError:
        return ""
    return next((server for server in servers if ":" not in server), "")
