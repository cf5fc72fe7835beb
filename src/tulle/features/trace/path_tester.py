"""Tests the path between two known ends. ``tulle.trace.diagnosis`` draws the conclusions.

1. ``diagnose`` concurrently collects the hops between the two hosts (``_between``), and tests the ends.
2. ``_test`` asks the hosts of both ends for their interfaces and policies.
3. ``_send`` sends packets from inside the start, and looks up the name. If that explains nothing, it sends
   again while both hosts capture.

Each step returns a copy of the ``TracedPath`` with more facts. ``there`` is a request about the path from
start to end, and ``back`` about the reverse. ``peer`` and ``_me`` are peer IDs; ``host`` is the name that
users see. ``try_call`` returns a response or None, and the error.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Literal

import msgspec

from tulle.core.containers.lookup import JOIN
from tulle.errors import Kind, UserError
from tulle.features.trace import requests
from tulle.features.trace.external_tracer import ExternalTracer
from tulle.features.trace.requests import InterfaceQuery, NameQuery, SendRequest, WatchRequest
from tulle.features.trace.rpc import QUERY_TIMEOUT, TraceRpc
from tulle.networks.ipv6 import in_version
from tulle.report.schema import Report
from tulle.trace.diagnosis import diagnose
from tulle.trace.external import from_host, isolated
from tulle.trace.facts import DnsAnswer, Hop, Location, PolicyQuery, PolicyVerdict, Replies, Sightings, Trace
from tulle.trace.path import Silence, TracedPath

SENDING, WATCHING = 1.8, 1.2
"""Seconds to wait for a reply to packets, and to capture further packets if there was none."""
FOLLOW_UP_TIMEOUT = 2.0
"""Seconds for further tests after the first reply, and for the path to the host that sends."""
LOOKUP_TIMEOUT = SENDING + FOLLOW_UP_TIMEOUT
MAX_HOPS = 8
MAX_SAME_NAMED = 4
"""Other containers with the name of the end that are tested, too."""


class PathTester:
    """``report`` is this host's current report."""

    def __init__(self, rpc: TraceRpc, external: ExternalTracer, report: Report) -> None:
        self._rpc, self._external, self._report, self._me = rpc, external, report, report.router.name

    async def diagnose(self, path: TracedPath) -> Trace:
        """Collect the facts about a path of which only the ends are known, and diagnose it."""
        location, other = path.start.location, path.end.location
        path, (hops, drops), join = await asyncio.gather(
            self._test(path), self._between(location, other), self._connect_command(path)
        )
        path = replace(path, hops=hops, drops=drops, join=join, mesh_port=self._report.router.port)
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

    async def _connect_command(self, path: TracedPath) -> str:
        """The command that connects a Docker container to the other end's network; "" if none applies."""
        joins, network = path.joining  # the end to connect, and the other end's network
        if path.on_one_network or joins.engine != "docker":
            return ""
        body = joins.own_name, network
        return (await self._rpc.try_call(joins.location.peer, JOIN, body))[0] or ""

    async def _test(self, path: TracedPath) -> TracedPath:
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
            self._why_silent(start, start_error),
            self._why_silent(end, end_error),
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

    async def _why_silent(self, location: Location, error: UserError | None) -> Silence | None:
        """Why the host of an end did not respond, after this error; None without an error."""
        if error is None:
            return None
        if error.kind is Kind.SILENT:
            hop, _ = await self._rpc.try_call(self._me, requests.HOST, location.peer, FOLLOW_UP_TIMEOUT)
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
        return (await self._rpc.try_call(start.peer, requests.NAMES, query, LOOKUP_TIMEOUT))[0]

    async def _same_named(self, path: TracedPath, there: SendRequest) -> dict[str, Replies]:
        """The replies of other containers to which the name of the end resolves."""
        found = path.names.addresses if path.names is not None and path.wanted_name else []
        others = [candidate for candidate in found if candidate != there.other][:MAX_SAME_NAMED]
        probes = (
            msgspec.structs.replace(there, other=other, seconds=WATCHING, ipv6=False) for other in others
        )
        replies = await asyncio.gather(*(self._replies(path.start.location, probe) for probe in probes))
        return {other: answer for other, answer in zip(others, replies, strict=True) if answer is not None}

    async def _between(self, start: Location, end: Location) -> tuple[Sequence[Hop], dict[str, list[str]]]:
        """The path from host to host, and if it is not direct, the chains on both that may drop packets."""
        hops = await self.hops(start, end)
        if not any(hop.problem or (hop.via and not hop.on_demand) for hop in hops):
            return hops, {}
        peers = {location.host: location.peer for location in (start, end)}
        calls = (self._rpc.try_call(peer, requests.DROPS, None, FOLLOW_UP_TIMEOUT) for peer in peers.values())
        found = [chains for chains, _ in await asyncio.gather(*calls)]
        return hops, {host: chains for host, chains in zip(peers, found, strict=True) if chains}

    async def hops(self, start: Location, end: Location) -> Sequence[Hop]:
        """The path from host to host, as far as they respond; if the first host does not, the path to it."""
        hops: list[Hop] = []
        at = start.peer if start.peer != end.peer else ""
        while at and len(hops) < MAX_HOPS:
            hop, _ = await self._rpc.try_call(at, requests.HOP, end.peer, FOLLOW_UP_TIMEOUT)
            if hop is None:
                break
            hops.append(hop)
            at = hop.via_peer
        if hops or start.peer == self._me:
            return hops
        hop, _ = await self._rpc.try_call(self._me, requests.HOP, start.peer, FOLLOW_UP_TIMEOUT)
        return [hop] if hop is not None and (hop.problem or end.peer == self._me) else []


def _shows_anything(path: TracedPath) -> bool:
    return bool(path.replies and (path.replies.any or path.replies.dropped or path.end.refusal))
