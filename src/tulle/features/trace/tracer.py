"""Traces the path between two containers or hosts of the cluster, from any host.

The hosts of both ends are asked what only they know, and the source's host sends packets from inside. If no
reply comes, both watch where further packets stop. ``tulle.trace.diagnosis`` draws the conclusions.

1. ``_trace`` turns the user's two texts into *locations*: one address of a container or host, on its host.
2. ``_diagnose_path`` concurrently collects the hops between the two hosts (``_between``), and tests the ends.
3. ``_test`` reads both interfaces and policies. Then ``_send`` sends packets and looks up the name, and if
   that explains nothing, sends again while both hosts capture.

Each step returns a copy of the ``TracedPath`` with more facts. ``there`` is a request about the path from
start to end, and ``back`` about the reverse. ``peer``, ``me`` and ``router.name`` are peer IDs; ``host`` is
the name that users see. ``try_call`` returns a response or None, and the error.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, ip_network
from typing import Literal

import msgspec

from tulle.core.containers.lookup import JOIN, begins_name
from tulle.errors import Kind, UserError
from tulle.features.gateways.vpn import ClientReport
from tulle.features.published_ports.port_status import PortStatus
from tulle.features.trace import requests
from tulle.features.trace.external_tracer import ExternalTracer
from tulle.features.trace.probes import api_service
from tulle.features.trace.requests import InterfaceQuery, NameQuery, SendRequest, WatchRequest
from tulle.features.trace.rpc import QUERY_TIMEOUT, TraceRpc
from tulle.features.trace.search import Search, ip_version, parse_end
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.names.hostname import is_under
from tulle.names.nearest import without_nearest
from tulle.networks.address_arguments import is_ip
from tulle.networks.ipv6 import in_version
from tulle.report.schema import Report, nicknames
from tulle.trace.ambiguity import not_on_network, other_meanings, share_network
from tulle.trace.diagnosis import diagnose, host_network_note, service_note
from tulle.trace.external import (
    from_host,
    from_underlay_address,
    from_vpn_client,
    isolated,
    through_gateway,
    to_underlay_address,
)
from tulle.trace.facts import (
    DnsAnswer,
    Found,
    Hop,
    Location,
    PolicyQuery,
    PolicyVerdict,
    Replies,
    Sightings,
    Step,
    Trace,
)
from tulle.trace.missing import missing, outside
from tulle.trace.path import End, Silence, TracedPath

SENDING, WATCHING = 1.8, 1.2
"""Seconds to wait for a reply to packets, and to capture further packets if there was none."""
FOLLOW_UP_TIMEOUT = 2.0
"""Seconds for further tests after the first reply, and for the path to the host that sends."""
_LOOKUP_TIMEOUT = SENDING + FOLLOW_UP_TIMEOUT
MAX_HOPS = 8
MAX_SAME_NAMED = 4
"""Other containers with the name of the end that are tested, too."""


class Tracer:
    """Runs one ``tulle trace``. ``report`` returns the current report of this host."""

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
        (start, _), (end, written_port), report = parse_end(start), parse_end(end), await self._report()
        nodes = {text: await self._host_network_node(report, text) for text in (start, end)}
        if start != end and (nodes[start] or start) == (nodes[end] or end):
            raise UserError(f"{start} and {end} share the network of one node, where no policy applies")
        start, end = nodes[start] or start, nodes[end] or end
        trace = await self._trace(report, start, end, port or written_port, udp, version)
        notes = [host_network_note(pod, node) for pod, node in nodes.items() if node]
        return msgspec.structs.replace(trace, steps=[*notes, *trace.steps])

    async def _host_network_node(self, report: Report, text: str) -> str:
        """The node of a pod with ``hostNetwork``; "" for anything else."""
        if "/" not in text:
            return ""
        return (await self._rpc.try_call(report.router.name, requests.HOST_NETWORK, text))[0] or ""

    async def _trace(
        self, report: Report, start: str, end: str, port: int | None, udp: bool, version: Literal[4, 6]
    ) -> Trace:
        """Find both ends, and choose the kind of trace.

        The special cases come first: a host's underlay address, a VPN client, a stopped service, a name from
        ``dns add``, ``nearest.NAME``, an external destination, and an external client of a published port.
        Otherwise both ends are containers or hosts.
        """
        search = Search(self._rpc, report)
        starts, ends = await asyncio.gather(search.find(start), search.find(end))
        if not report.kubernetes:  # a pod reaches its node's addresses directly
            if _is_underlay_address(end, ends, starts):
                steps = await self._egress_steps(report, starts.locations, end)
                return to_underlay_address(starts.locations[0], end, ends.locations[0].host, steps)
            if _is_underlay_address(start, starts, ends):
                as_client = await self._external.from_client(report, start, ends.locations, port, udp)
                return from_underlay_address(start, starts.locations[0].host, as_client)
        for client in self._clients():
            if start in (client.name, client.address) and ends.locations:
                return await self._from_vpn_client(report, client, ends.locations, port, udp, version)
            if end in (client.name, client.address):
                raise UserError(f"{end} is a client; trace the path from it: `tulle trace {end} {start}`")
        if isinstance(own := await _prefer_own_project(search, starts, end, ends), Trace):
            return own
        ends = own
        if not starts.locations and (record := search.added_name(start)):  # a name from ``dns add``
            start = str(record.ip)
            starts = await search.find(start)
        nearest_name = ""  # the user's text, once ``end`` is the replica to which it resolves
        if starts.locations and not ends.locations and without_nearest(end):  # ``nearest.NAME``
            replica = await self._nearest(search, starts.locations[0], end)
            if (replicas := await search.find(replica)).locations:
                nearest_name, end, ends = end, replica, replicas
        if not ends.locations and (record := search.added_name(end)):  # a name from ``dns add``
            end = str(record.ip)
            ends = await search.find(end)
            if starts.locations and not (ends.locations or starts.locations[0].is_host):
                return await self._look_up(report, starts.locations[0], record.name.rstrip("."))
        # From a pod to the ClusterIP of the Kubernetes API server.
        is_api = starts.locations and starts.locations[0].is_pod and (end, port) == api_service() and not udp
        if is_api and (trace := await self._to_service(report, starts.locations[0], f"{end}:{port}")):
            return trace
        if starts.locations and not ends.locations:  # an external destination
            if _is_outside_name(report, end):
                return await self._look_up(report, starts.locations[0], end)
            if steps := await self._egress_steps(report, starts.locations, end):
                return Trace(reached=False, steps=steps, start=starts.locations[0])
        ends_at_container = ends.locations and not ends.locations[0].is_host
        is_from_outside = not starts.locations and search.is_external(start)
        if ends_at_container and is_from_outside and not search.recorded.stopped(start):
            return await self._external.from_client(report, start, ends.locations, port, udp)
        for text, found, others in ((start, starts, ends), (end, ends, starts)):
            if not found.locations:  # no special case applies, so this end does not exist
                return await self._not_found(report, search, text, found, others)
        candidates = await _widen_to_common_network(search, start, end, starts.locations, ends.locations)
        if isinstance(candidates, Trace):
            return candidates
        sources, targets = candidates
        location, other = _best_pair(sources, targets)
        if (location.peer, location.address) == (other.peer, other.address):
            raise UserError(f"{start} and {nearest_name or end} are the same; name two containers or hosts")
        path = TracedPath(
            start=_as_written(location, start),
            end=_as_written(other, end),
            port=port,
            udp=udp,
            version=version,
            wanted_name=nearest_name or _dns_name(other, end),
        )
        trace = await self._diagnose_path(report, path)
        meanings = other_meanings(start, location, [*sources, *search.recorded.running(start)])
        return msgspec.structs.replace(trace, steps=[*trace.steps, *meanings])

    async def _not_found(
        self, report: Report, search: Search, text: str, found: Found, others: Found
    ) -> Trace:
        """The result if no running container and no host matches ``text``. ``others``: the other end."""
        if not found.problem and (stopped := search.recorded.stopped(text)):
            return stopped
        found = await self._with_command(report, text, found, others)
        return missing(text, found, [] if found.problem else await search.others(), search.similar(text))

    async def _to_service(self, report: Report, start: Location, target: str) -> Trace | None:
        """The trace from a pod to the API server's ClusterIP, if the pod's own node is a backend.

        Only a connection to the ClusterIP shows that it works: firewalld accepts it because of the DNAT. But
        a blocked backend is tested directly, because other backends would hide it.
        """
        backend, _ = await self._rpc.try_call(start.peer, requests.SERVICE, None)
        if backend is None or ":" in backend[0]:  # a probe's addresses are IPv4
            return None
        address, port, is_blocked = backend
        node = Location(peer=start.peer, host=start.host, name=start.host, address=address)
        path = TracedPath(start=End(start), end=End(node), port=port, via_service=not is_blocked)
        trace = await self._diagnose_path(report, path)
        return msgspec.structs.replace(trace, steps=[service_note(target, f"{address}:{port}"), *trace.steps])

    async def _nearest(self, search: Search, start: Location, name: str) -> str:
        """An address that the start gets for ``nearest.NAME``; else NAME, whose trace shows why not."""
        plain = without_nearest(name)
        if start.is_host:
            return search.nearest_replica(plain, start.peer) or plain
        query = NameQuery(address=start.address, name=name)
        found, _ = await self._rpc.try_call(start.peer, requests.NAMES, query, _LOOKUP_TIMEOUT)
        addresses = found.addresses if found is not None else []
        return min(addresses, key=lambda address: (address == start.address, address), default=plain)

    async def _diagnose_path(self, report: Report, path: TracedPath) -> Trace:
        """Collect the facts about a path of which only the ends are known, and diagnose it."""
        me, location, other = report.router.name, path.start.location, path.end.location
        path, (hops, drops), join = await asyncio.gather(
            self._test(me, path), self._between(me, location, other), self._connect_command(path)
        )
        path = replace(path, hops=hops, drops=drops, join=join, mesh_port=report.router.port)
        is_unexposed_host = location.is_host and not (location.address or location.is_silent)
        if is_unexposed_host and not other.is_host:
            # It reaches containers like an external client, and on isolated networks only its own containers.
            is_isolated = bool(other.network)
            is_possible = not is_isolated or other.peer == location.peer
            tested = await self._external.from_host(path) if is_possible else None
            if is_isolated and not (tested and _shows_anything(tested)):
                return isolated(path)
            if tested is not None:
                return from_host(tested)
        return diagnose(path)

    async def _from_vpn_client(
        self,
        report: Report,
        client: ClientReport,
        ends: Sequence[Location],
        port: int | None,
        udp: bool,
        version: Literal[4, 6],
    ) -> Trace:
        end = min(ends, key=lambda location: location.network != client.network)
        if end.is_host:
            raise UserError(f"{client.name} is a client, and reaches no hosts; name a container")
        peer = next((peer for peer, host in nicknames(report).items() if host == client.through), "")
        gateway = Location(peer=peer, host=client.through, name=client.through)
        there, hops = await asyncio.gather(
            self._external.listening(end, client.address, port, udp),
            self._hops(report.router.name, gateway, end),
        )
        start = msgspec.structs.replace(
            gateway, name=client.name, address=client.address, network=client.network
        )
        return from_vpn_client(
            start,
            client.gateways,
            TracedPath(start=End(gateway), end=there, port=port, udp=udp, version=version, hops=hops),
        )

    async def _egress_steps(self, report: Report, starts: Sequence[Location], address: str) -> list[Step]:
        """The steps from a container to an external address; none without a gateway or dropped packets."""
        paths: list[list[Step]] = []
        for start in starts if is_ip(address) else ():
            if not start.is_host and (found := await self._external.exit(report, start, address)):
                gateway = Location(peer=found.peer or start.peer, host=found.host, name=found.host)
                hops = await self._hops(report.router.name, start, gateway)
                paths.append(
                    [*through_gateway(start, address, found, hops), *await self._external.egress(gateway)]
                )
        if not paths and not starts[0].is_host and (not address or _is_outside_address(report, address)):
            return await self._external.egress(starts[0])
        return max(paths, key=len, default=[])  # of the container's networks, the one with most to report

    async def _with_command(self, report: Report, text: str, found: Found, others: Found) -> Found:
        """Add the advice how to connect a Docker container to the network of the other end."""
        if not (found.peer and others.locations):
            return found
        body = text, others.locations[0].network
        command, _ = await self._rpc.try_call(found.peer, JOIN, body)
        host = nicknames(report).get(found.peer) or found.peer
        return msgspec.structs.replace(found, advice=f"on {host}: run `{command}`") if command else found

    async def _connect_command(self, path: TracedPath) -> str:
        """The command that connects a Docker container to the other end's network; "" if none applies."""
        joins, network = path.joining  # the end to connect, and the other end's network
        if path.on_one_network or joins.engine != "docker":
            return ""
        body = joins.own_name, network
        return (await self._rpc.try_call(joins.location.peer, JOIN, body))[0] or ""

    async def _look_up(self, report: Report, start: Location, name: str) -> Trace:
        """Look up a name that is outside the cluster, and the gateway for it."""
        if start.is_host:
            raise UserError(f"{name} is outside the cluster; name a container that should find it")
        query = NameQuery(address=start.address, name=f"{name.rstrip('.')}.")
        found = await self._rpc.call(start.peer, requests.NAMES, query, _LOOKUP_TIMEOUT)
        return outside(
            start, name, found, await self._egress_steps(report, [start], min(found.addresses, default=""))
        )

    async def _test(self, me: str, path: TracedPath) -> TracedPath:
        """Ask the hosts of both ends, send packets, and if there is no reply, watch them."""
        start, end = path.start.location, path.end.location
        if not (start.address and end.address):
            return path
        there = InterfaceQuery(address=start.address, other=end.address, port=path.port, udp=path.udp)
        back = msgspec.structs.replace(there, address=end.address, other=start.address, outside=start.is_host)
        (at_start, start_error), (at_end, end_error) = await asyncio.gather(
            self._rpc.try_call(start.peer, requests.INTERFACE, there),
            self._rpc.try_call(end.peer, requests.INTERFACE, back),
        )
        egress, ingress = await asyncio.gather(self._verdict(path, "Egress"), self._verdict(path, "Ingress"))
        path = replace(
            path,
            start=replace(path.start, interface=at_start, verdict=egress),
            end=replace(path.end, interface=at_end, verdict=ingress),
        )
        path, start_silence, end_silence = await asyncio.gather(
            self._send(path),
            self._why_silent(me, start, start_error),
            self._why_silent(me, end, end_error),
        )
        return replace(
            path,
            start=replace(path.start, silence=start_silence),
            end=replace(path.end, silence=end_silence),
        )

    async def _verdict(
        self, path: TracedPath, direction: Literal["Ingress", "Egress"]
    ) -> PolicyVerdict | None:
        """What the network policies of a pod at one end do. Its own node can always reach a pod."""
        start, end = path.start.location, path.end.location
        pod = start if direction == "Egress" else end
        if not pod.is_pod or (start.is_host and path.on_one_host):
            return None
        protocol = "udp" if path.udp else "tcp"
        query = PolicyQuery(
            direction=direction,
            source=str(in_version(IPv4Address(start.address), path.version)),
            destination=str(in_version(IPv4Address(end.address), path.version)),
            protocol=protocol if path.port else "icmp",
            port=path.port or 0,
        )
        return (await self._rpc.try_call(pod.peer, requests.POLICY, query))[0]

    async def _why_silent(self, me: str, location: Location, error: UserError | None) -> Silence | None:
        """Why the host of an end did not respond, after this error; None without an error."""
        if error is None:
            return None
        if error.kind is Kind.SILENT:
            hop, _ = await self._rpc.try_call(me, requests.HOST, location.peer, FOLLOW_UP_TIMEOUT)
            if hop is not None and hop.problem:
                return Silence(hop.problem, hop.advice, hop.is_silent)
        return Silence(str(error).replace(location.peer, location.host))

    async def _send(self, path: TracedPath) -> TracedPath:
        """Send packets from the start, or from the end if only its host can be asked."""
        start, end = path.start, path.end
        if not path.on_one_network or (start.interface is None and end.interface is None):
            return path
        if start.interface is None:  # its host did not respond, so the end pings the start
            back = SendRequest(
                address=end.location.address, other=start.location.address, version=path.version
            )
            return replace(path, replies=await self._replies(end.location, back), returned=True)
        # ``ipv6``: an IPv4 trace tests IPv6 too, if both ends have it.
        ipv6 = path.version == 4 and start.interface.ipv6 and end.interface is not None and end.interface.ipv6
        there = SendRequest(
            address=start.location.address,
            other=end.location.address,
            port=path.port,
            udp=path.udp,
            ipv6=ipv6,
            version=path.version,
            via_service=path.via_service,
        )
        replies, names = await asyncio.gather(self._replies(start.location, there), self._dns_answer(path))
        path = replace(path, replies=replies, names=names)
        path = replace(path, same_named=await self._same_named(path, there))
        if end.interface is None or path.is_clear:  # ``is_clear``: the result needs no capture
            return path
        start_seen, end_seen, again = await asyncio.gather(
            self._watch(start.location, end.location, path.version),
            self._watch(end.location, start.location, path.version),
            self._replies(start.location, msgspec.structs.replace(there, seconds=WATCHING - 0.2), after=0.2),
        )
        return replace(
            path,
            start=replace(start, seen=start_seen),
            end=replace(end, seen=end_seen),
            replies=again or replies,
        )

    async def _watch(self, location: Location, other: Location, version: Literal[4, 6]) -> Sightings | None:
        """Where the host of one end sees further packets."""
        watch = WatchRequest(address=location.address, other=other.address, seconds=WATCHING, version=version)
        seen, _ = await self._rpc.try_call(location.peer, requests.WATCH, watch, WATCHING + QUERY_TIMEOUT)
        return seen

    async def _replies(self, location: Location, request: SendRequest, after: float = 0.0) -> Replies | None:
        """The replies to packets from this end."""
        await asyncio.sleep(after)
        timeout = request.seconds + FOLLOW_UP_TIMEOUT
        return (await self._rpc.try_call(location.peer, requests.SEND, request, timeout))[0]

    async def _dns_answer(self, path: TracedPath) -> DnsAnswer | None:
        """What the start finds in DNS; without a name of the end, only whether DNS works."""
        start, end = path.start.location, path.end.location
        name = next(filter(None, [path.wanted_name, *end.names, *start.names]), "")
        if not name or start.is_host:
            return None
        query = NameQuery(address=start.address, name=name)
        return (await self._rpc.try_call(start.peer, requests.NAMES, query, _LOOKUP_TIMEOUT))[0]

    async def _same_named(self, path: TracedPath, there: SendRequest) -> dict[str, Replies]:
        """The replies of other containers to which the name of the end resolves."""
        found = path.names.addresses if path.names is not None and path.wanted_name else []
        others = [candidate for candidate in found if candidate != there.other][:MAX_SAME_NAMED]
        probes = (
            msgspec.structs.replace(there, other=other, seconds=WATCHING, ipv6=False) for other in others
        )
        replies = await asyncio.gather(*(self._replies(path.start.location, probe) for probe in probes))
        return {other: answer for other, answer in zip(others, replies, strict=True) if answer is not None}

    async def _between(
        self, me: str, start: Location, end: Location
    ) -> tuple[Sequence[Hop], dict[str, list[str]]]:
        """The path from host to host, and if it is not direct, the chains on both that may drop packets."""
        hops = await self._hops(me, start, end)
        if not any(hop.problem or (hop.via and not hop.on_demand) for hop in hops):
            return hops, {}
        peers = {location.host: location.peer for location in (start, end)}
        calls = (self._rpc.try_call(peer, requests.DROPS, None, FOLLOW_UP_TIMEOUT) for peer in peers.values())
        found = [chains for chains, _ in await asyncio.gather(*calls)]
        return hops, {host: chains for host, chains in zip(peers, found, strict=True) if chains}

    async def _hops(self, me: str, start: Location, end: Location) -> Sequence[Hop]:
        """The path from host to host, as far as they respond; if the first host does not, the path to it."""
        hops: list[Hop] = []
        at = start.peer if start.peer != end.peer else ""
        while at and len(hops) < MAX_HOPS:
            hop, _ = await self._rpc.try_call(at, requests.HOP, end.peer, FOLLOW_UP_TIMEOUT)
            if hop is None:
                break
            hops.append(hop)
            at = hop.via_peer
        if hops or start.peer == me:
            return hops
        hop, _ = await self._rpc.try_call(me, requests.HOP, start.peer, FOLLOW_UP_TIMEOUT)
        return [hop] if hop is not None and (hop.problem or end.peer == me) else []


async def _prefer_own_project(search: Search, starts: Found, end: str, ends: Found) -> Found | Trace:
    """The containers called ``end`` in the source's Compose project, which DNS prefers too, or else ``ends``.

    Returns a trace if they are all stopped.
    """
    own = [] if is_ip(end) else search.recorded.in_own_project(starts.locations, end)
    if isinstance(own, Trace):
        # A host with version 0.15 has no records. If the service runs there, a stopped copy must not start.
        running = [
            location
            for location in await search.everywhere(end)
            if share_network(starts.locations, [location]) and not search.recorded.project_at(location)
        ]
        return Found(locations=running) if running else own
    # On a network that projects share, the source may use another project's container on purpose.
    if share_network(starts.locations, ends.locations) and not share_network(starts.locations, own):
        return ends
    confirmed = await search.confirmed(own) if own else []
    return Found(locations=confirmed) if confirmed else ends


async def _widen_to_common_network(
    search: Search, start: str, end: str, sources: Sequence[Location], targets: Sequence[Location]
) -> tuple[Sequence[Location], Sequence[Location]] | Trace:
    """If the first matches share no network, try the source's other networks, and then other containers with
    the target's name. Returns the sources and targets, or the trace of a name that the source cannot see.
    """
    seem_isolated = not share_network(sources, targets) and not sources[0].is_host
    if seem_isolated and _dns_name(sources[0], start):
        sources = await search.with_other_networks(sources)
    if seem_isolated and _dns_name(targets[0], end):
        # The hosts that replied first may have the containers of another project.
        same_named, all_targets = await asyncio.gather(search.everywhere(start), search.everywhere(end))
        is_alias = targets[0].name != end and bool(targets[0].network)
        if share_network(sources, all_targets):
            targets = all_targets
        # The short name is only an alias on another network, or is for a start with the same name.
        elif "." not in end and (is_alias or share_network(same_named, targets)):
            return not_on_network(sources[0], end, targets[0])
    return sources, targets


def _best_pair(starts: Sequence[Location], ends: Sequence[Location]) -> tuple[Location, Location]:
    """The first addresses of both that are on the same network, or else the first ones."""
    pairs = [(location, other) for location in starts for other in ends]
    return next((pair for pair in pairs if pair[0].network == pair[1].network), pairs[0])


def _shows_anything(path: TracedPath) -> bool:
    return bool(path.replies and (path.replies.any or path.replies.dropped or path.end.refusal))


def _dns_name(location: Location, text: str) -> str:
    """What a user has written, if it is a DNS name of this container."""
    return text if not location.is_host and begins_name(location.names, text) else ""


def _as_written(location: Location, text: str) -> End:
    """A container may have several names: show the name that the user gave."""
    if not _dns_name(location, text) or text == location.name:
        return End(location)
    return End(msgspec.structs.replace(location, name=text, own_name=location.name))


def _is_underlay_address(text: str, found: Found, others: Found) -> bool:
    """Whether one end is a host's ordinary address, and the other a container, for which it is external."""
    if not (found.locations and others.locations) or others.locations[0].is_host:
        return False
    return found.locations[0].is_host and is_ip(text) and found.locations[0].address != text


def _is_outside_address(report: Report, text: str) -> bool:
    address = parse_ip_address(text)
    return address is not None and (report.ipam is None or address not in ip_network(report.ipam.range))


def _is_outside_name(report: Report, text: str) -> bool:
    return (
        report.dns is not None and "." in text and not is_ip(text) and not is_under(text, report.dns.domain)
    )
