"""Traces the path between two containers or hosts of the cluster, from any host.

``ends`` resolves the user's two texts, and this module chooses the kind of trace for the pair. If both ends
are in the cluster, ``path_tester`` tests the path between them. Otherwise, one end is an external client or
destination, a VPN client, or missing.

A ``Resolved`` end is ``AtContainer``, ``AtHost`` or ``NotFound``, and has the user's ``text``. The first two
are ``Located``: they have ``locations``, one for each address of each match, and ``first`` is the first of
these. A ``NotFound`` end may still be outside the cluster.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_network
from typing import Literal, NamedTuple

import msgspec

from tulle.core.containers.lookup import JOIN
from tulle.errors import UserError
from tulle.features.gateways.vpn import ClientReport
from tulle.features.published_ports.port_status import PortStatus
from tulle.features.trace import requests
from tulle.features.trace.ends import (
    AtContainer,
    AtHost,
    Ends,
    Located,
    NotFound,
    Resolved,
    as_written,
    best_pair,
    dns_name,
)
from tulle.features.trace.external_tracer import ExternalTracer
from tulle.features.trace.path_tester import LOOKUP_TIMEOUT, PathTester
from tulle.features.trace.probes import api_service
from tulle.features.trace.requests import NameQuery
from tulle.features.trace.rpc import TraceRpc
from tulle.features.trace.search import Search, ip_version, parse_end
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.names.hostname import is_under
from tulle.networks.address_arguments import is_ip
from tulle.report.schema import Report, nicknames
from tulle.trace.ambiguity import other_meanings
from tulle.trace.diagnosis import host_network_note, service_note
from tulle.trace.external import from_underlay_address, from_vpn_client, through_gateway, to_underlay_address
from tulle.trace.external_name import external_name
from tulle.trace.facts import Found, Location, Step, Trace
from tulle.trace.missing import missing
from tulle.trace.path import End, TracedPath


class _Packets(NamedTuple):
    """What a trace sends. Without a port, it pings."""

    port: int | None
    udp: bool
    version: Literal[4, 6]


class Tracer:
    """Runs ``tulle trace``. ``report`` returns the current report of this host."""

    def __init__(
        self,
        rpc: TraceRpc,
        report: Callable[[], Awaitable[Report]],
        published: Callable[[], Sequence[PortStatus]],
        clients: Callable[[], Sequence[ClientReport]],
    ) -> None:
        """``published`` returns the published ports, and ``clients`` the VPN clients."""
        self._clients = clients
        self._rpc = rpc
        self._external = ExternalTracer(self._rpc, published)
        self._report = report

    async def trace(self, start: str, end: str, port: int | None, udp: bool) -> Trace:
        """Trace from one container, address or host to another one. Raises UserError."""
        version = ip_version(start, end)
        start, _ = parse_end(start)
        end, written_port = parse_end(end)
        report = await self._report()
        # A pod with ``hostNetwork`` is traced as its node. For any other end, the entry is "".
        nodes = {text: await self._host_network_node(report, text) for text in (start, end)}
        traced_start, traced_end = nodes[start] or start, nodes[end] or end
        if start != end and traced_start == traced_end:
            raise UserError(f"{start} and {end} share the network of one node, where no policy applies")
        run = _Run(
            self._rpc, self._external, report, self._clients, _Packets(port or written_port, udp, version)
        )
        trace = await run.trace(traced_start, traced_end)
        notes = [host_network_note(pod, node) for pod, node in nodes.items() if node]
        return msgspec.structs.replace(trace, steps=[*notes, *trace.steps])

    async def _host_network_node(self, report: Report, text: str) -> str:
        """The node of a pod with ``hostNetwork``; "" for anything else."""
        if "/" not in text:  # not NAMESPACE/POD
            return ""
        this_host = report.router.name
        node, _error = await self._rpc.try_call(this_host, requests.HOST_NETWORK, text)
        return node or ""


class _Run:
    """One trace. ``report`` is this host's status report from when the trace began.

    ``trace`` tries the special kinds of trace in turn, and each returns None if it does not fit the ends.
    Where a method of ``Ends`` returns a ``Trace``, the search alone has shown why no packet would arrive.
    """

    def __init__(
        self,
        rpc: TraceRpc,
        external: ExternalTracer,
        report: Report,
        clients: Callable[[], Sequence[ClientReport]],
        packets: _Packets,
    ) -> None:
        self._rpc, self._external, self._report = rpc, external, report
        self._clients, self._packets = clients, packets
        self._search = Search(rpc, report)
        self._ends, self._tester = Ends(rpc, self._search), PathTester(rpc, external, report)

    async def trace(self, start_text: str, end_text: str) -> Trace:
        start, end = await asyncio.gather(self._ends.find(start_text), self._ends.find(end_text))
        if trace := await self._over_underlay(start, end) or await self._over_vpn(start, end):
            return trace
        resolved = await self._ends.follow_names(start, end)
        return resolved if isinstance(resolved, Trace) else await self._trace_pair(*resolved)

    async def _over_underlay(self, start: Resolved, end: Resolved) -> Trace | None:
        """The trace between a container and a host's underlay address; None for other ends."""
        if self._report.kubernetes:  # a pod reaches its node's addresses directly
            return None
        match start, end:
            case AtContainer() as container, AtHost() as host if host.is_underlay_address:
                steps = await self._egress_steps(container.locations, host.text)
                return to_underlay_address(container.first, host.text, host.first.host, steps)
            case AtHost() as host, AtContainer() as container if host.is_underlay_address:
                as_client = await self._from_external_client(host.text, container)
                return from_underlay_address(host.text, host.first.host, as_client)
        return None

    async def _over_vpn(self, start: Resolved, end: Resolved) -> Trace | None:
        """The trace from a VPN client; None for other ends."""
        for client in self._clients():
            if start.text in (client.name, client.address) and end.locations:
                return await self._from_vpn_client(client, end.locations)
            if end.text in (client.name, client.address):
                command = f"tulle trace {end.text} {start.text}"
                raise UserError(f"{end.text} is a client; trace the path from it: `{command}`")
        return None

    async def _trace_pair(self, start: Resolved, end: Resolved) -> Trace:
        if trace := await self._with_external_end(start, end):
            return trace
        if isinstance(start, NotFound):
            return await self._not_found(start, end)
        if isinstance(end, NotFound):
            return await self._not_found(end, start)
        widened = await self._ends.widen_to_common_network(start, end)
        return widened if isinstance(widened, Trace) else await self._within_cluster(*widened)

    async def _with_external_end(self, start: Resolved, end: Resolved) -> Trace | None:
        """The trace to an external destination or from an external client; None for other ends."""
        search = self._search
        match start, end:
            case AtContainer() as source, NotFound(added_name=name) if name:  # a name from `dns add`
                return await self._look_up(source.first, name)
            case AtContainer() as source, _ if trace := await self._to_api_server(source.first, end.text):
                return trace
            case Located() as source, NotFound(text) if _is_outside_name(self._report, text):
                return await self._look_up(source.first, text)
            case Located() as source, NotFound(text):
                steps = await self._egress_steps(source.locations, text)
                return Trace(reached=False, steps=steps, start=source.first) if steps else None
            case NotFound(text), AtContainer() as server if search.is_external(text):
                if not search.recorded.stopped(text):  # otherwise it is the address of a stopped container
                    return await self._from_external_client(text, server)
        return None

    async def _within_cluster(self, start: Located, end: Located) -> Trace:
        source, target = best_pair(start.locations, end.locations)
        if (source.peer, source.address) == (target.peer, target.address):
            written = end.nearest_name or end.text  # for ``nearest.NAME``, ``text`` is the chosen replica
            raise UserError(f"{start.text} and {written} are the same; name two containers or hosts")
        name = dns_name(target, end.text) or self._search.recorded.service_name(target, end.text)
        path = TracedPath(
            start=as_written(source, start.text),
            end=as_written(target, end.text),
            port=self._packets.port,
            udp=self._packets.udp,
            version=self._packets.version,
            wanted_name=end.nearest_name or name,
        )
        trace = await self._tester.diagnose(path)
        same_named = [*start.locations, *self._search.recorded.running(start.text)]
        meanings = other_meanings(start.text, source, same_named)
        return msgspec.structs.replace(trace, steps=[*trace.steps, *meanings])

    async def _from_external_client(self, address: str, server: AtContainer) -> Trace:
        port, udp, _ = self._packets
        return await self._external.from_client(self._report, address, server.locations, port, udp)

    async def _to_api_server(self, start: Location, text: str) -> Trace | None:
        """The trace from a pod to the API server's ClusterIP, if the pod's own node runs an API server; else
        None.

        Normally the probe connects to the ClusterIP, because firewalld accepts that connection for its DNAT,
        and might reject a direct one. But if the local API server is known to be blocked, it is probed
        directly: through the ClusterIP, other API servers could respond and hide the problem.
        """
        if not start.is_pod or (text, self._packets.port) != api_service() or self._packets.udp:
            return None
        target = f"{text}:{self._packets.port}"
        backend, _error = await self._rpc.try_call(start.peer, requests.SERVICE, None)  # the local API server
        if backend is None:
            return None
        address, port, is_blocked = backend
        if ":" in address:  # a probe's addresses are IPv4
            return None
        node = Location(peer=start.peer, host=start.host, name=start.host, address=address)
        path = TracedPath(start=End(start), end=End(node), port=port, via_service=not is_blocked)
        trace = await self._tester.diagnose(path)
        return msgspec.structs.replace(trace, steps=[service_note(target, f"{address}:{port}"), *trace.steps])

    async def _from_vpn_client(self, client: ClientReport, ends: Sequence[Location]) -> Trace:
        port, udp, version = self._packets
        end = min(ends, key=lambda location: location.network != client.network)  # on its network if possible
        if end.is_host:
            raise UserError(f"{client.name} is a client, and reaches no hosts; name a container")
        # ``through`` is the host to which the client is connected now; "" if it is not connected.
        peer = next((peer for peer, host in nicknames(self._report).items() if host == client.through), "")
        vpn_endpoint = Location(peer=peer, host=client.through, name=client.through)
        server, hops = await asyncio.gather(
            self._external.listening(end, client.address, port, udp),
            self._tester.hops(vpn_endpoint, end),
        )
        start = msgspec.structs.replace(
            vpn_endpoint, name=client.name, address=client.address, network=client.network
        )
        return from_vpn_client(
            start,
            client.gateways,
            TracedPath(start=End(vpn_endpoint), end=server, port=port, udp=udp, version=version, hops=hops),
        )

    async def _egress_steps(self, starts: Sequence[Location], address: str) -> list[Step]:
        """The steps from a container to an external address, through its egress gateway.

        Without a gateway, the steps show only what the firewall of the container's host has dropped, if
        anything. ``address`` is "" after a failed DNS lookup, which such a drop may explain.
        """
        paths: list[list[Step]] = []
        for start in starts if is_ip(address) else ():
            if start.is_host:
                continue
            chosen = await self._external.exit(self._report, start, address)  # its egress gateway, if any
            if chosen:
                gateway = Location(peer=chosen.peer or start.peer, host=chosen.host, name=chosen.host)
                hops = await self._tester.hops(start, gateway)
                to_gateway = through_gateway(start, address, chosen, hops)
                firewall_drops = await self._external.egress(gateway)
                paths.append([*to_gateway, *firewall_drops])
        if paths:
            return max(paths, key=len)  # of the container's networks, the one with most to report
        if not starts[0].is_host and (not address or _is_outside_address(self._report, address)):
            return await self._external.egress(starts[0])
        return []

    async def _look_up(self, start: Location, name: str) -> Trace:
        """Let the start look up a name outside the cluster, and trace its egress to the resulting address."""
        if start.is_host:
            raise UserError(f"{name} is outside the cluster; name a container that should find it")
        query = NameQuery(address=start.address, name=f"{name.rstrip('.')}.")
        found = await self._rpc.call(start.peer, requests.NAMES, query, LOOKUP_TIMEOUT)
        egress = await self._egress_steps([start], address=min(found.addresses, default=""))
        return external_name(start, name, found, egress)

    async def _not_found(self, end: NotFound, other: Resolved) -> Trace:
        """Why no running container and no host matches one end.

        ``why.problem`` is set if a container matches, but is not connected. Otherwise the end may be a
        stopped container, or be on an unreachable host.
        """
        search, text = self._search, end.text
        if not end.why.problem and (stopped := search.recorded.stopped(text)):
            return stopped
        why = await self._with_command(end, other)
        unreachable_hosts = [] if why.problem else await search.others()
        return missing(text, why, unreachable_hosts, search.similar(text))

    async def _with_command(self, end: NotFound, other: Resolved) -> Found:
        """Add the advice how to connect a Docker container to the network of the other end."""
        why = end.why  # its ``peer`` is the host whose Docker Engine has the container, if any
        if not why.peer or isinstance(other, NotFound):
            return why
        command, _error = await self._rpc.try_call(why.peer, JOIN, (end.text, other.first.network))
        host = nicknames(self._report).get(why.peer) or why.peer
        return msgspec.structs.replace(why, advice=f"on {host}: run `{command}`") if command else why


def _is_outside_address(report: Report, text: str) -> bool:
    address = parse_ip_address(text)
    return address is not None and (report.ipam is None or address not in ip_network(report.ipam.range))


def _is_outside_name(report: Report, text: str) -> bool:
    return (
        report.dns is not None and "." in text and not is_ip(text) and not is_under(text, report.dns.domain)
    )
