"""Tests the path between two known ends. ``tulle.trace.diagnosis`` draws the conclusions.

1. ``diagnose`` concurrently collects the hops between the two hosts (``_between``), and runs ``_test``.
2. ``_test`` asks the hosts of both ends for their interfaces and policies, and runs ``_send``.
3. ``_send`` sends packets from inside the start, and looks up the end's name. If the result is not clear yet,
   it sends again while both hosts capture packets.

Each step returns a copy of the ``TracedPath`` with more facts. ``there`` is a request about the path from
start to end, and ``back`` about the reverse. ``peer`` and ``_me`` are peer IDs; ``host`` is the name that
users see. ``try_call`` returns a pair: the response or None, and the error or None.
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

SENDING = 1.8
"""Seconds to wait for a reply to packets."""
WATCHING = 1.2
"""Seconds to capture further packets if there was no reply."""
_CAPTURE_SETUP = 0.2
"""Seconds by which those packets are delayed, so that both captures have begun."""
FOLLOW_UP_TIMEOUT = 2.0
"""Seconds added to an RPC's timeout, for further tests after the first reply and for the RPC's
own transit."""
LOOKUP_TIMEOUT = SENDING + FOLLOW_UP_TIMEOUT
MAX_HOPS = 8
MAX_SAME_NAMED = 4
"""The limit of other containers with the end's name that are tested too."""


class PathTester:
    """Tests paths for one trace. ``report`` is this host's current status report."""

    def __init__(self, rpc: TraceRpc, external: ExternalTracer, report: Report) -> None:
        self._rpc, self._external, self._report, self._me = rpc, external, report, report.router.name

    async def diagnose(self, path: TracedPath) -> Trace:
        """Collect the facts about a path of which only the ends are known, and diagnose it."""
        start, end = path.start.location, path.end.location
        path, (hops, drops), join = await asyncio.gather(
            self._test(path), self._between(start, end), self._connect_command(path)
        )
        path = replace(path, hops=hops, drops=drops, join=join, mesh_port=self._report.router.port)
        # The start has no address on the container network. A silent host may have one, but cannot report it.
        is_unexposed_host = start.is_host and not start.address and not start.is_silent
        if is_unexposed_host and not end.is_host:
            # A host without an address on the network reaches containers like an external client. On isolated
            # networks, it reaches only its own containers.
            is_isolated = bool(end.network)  # "" is the shared network
            can_reach = not is_isolated or end.peer == start.peer
            # Also None if the start's host does not respond, or refuses to send the probes.
            tested = await self._external.from_host(path) if can_reach else None
            if is_isolated and not (tested and _shows_anything(tested)):
                return isolated(path)
            if tested is not None:
                return from_host(tested)
        return diagnose(path)  # not this method, but the function of ``tulle.trace.diagnosis``

    async def _connect_command(self, path: TracedPath) -> str:
        """The command that connects a Docker container to the other end's network; "" if none applies."""
        to_connect, network = path.joining  # an end, and the network that it lacks
        if path.on_one_network or to_connect.engine != "docker":
            return ""
        command, _ = await self._rpc.try_call(to_connect.location.peer, JOIN, (to_connect.own_name, network))
        return command or ""

    async def _test(self, path: TracedPath) -> TracedPath:
        """Ask the hosts of both ends, send packets, and if there is no reply, watch them."""
        start, end = path.start.location, path.end.location
        if not (start.address and end.address):
            return path
        there = InterfaceQuery(address=start.address, other=end.address, port=path.port, udp=path.udp)
        # ``outside`` tells the end's host that the packets come from a host, not from a container.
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
        """What Kubernetes' network policies decide for the start's egress, or for the end's ingress.

        None if that end is not a pod, or if the start is the pod's own node, which can always reach it.
        """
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
        """Why the host of an end did not respond to an RPC, which failed with ``error``; None if it did."""
        if error is None:
            return None
        if error.kind is Kind.SILENT:  # the request has timed out; our own connection to it may show why
            hop, _ = await self._rpc.try_call(self._me, requests.HOST, location.peer, FOLLOW_UP_TIMEOUT)
            if hop is not None and hop.problem:
                return Silence(hop.problem, hop.advice, hop.is_silent)
        return Silence(str(error).replace(location.peer, location.host))

    async def _send(self, path: TracedPath) -> TracedPath:
        """Send packets from the start. If only the end's host has responded, send them from the end."""
        start, end = path.start, path.end  # an end's ``interface`` is None if its host has not reported it
        if not path.on_one_network or (start.interface is None and end.interface is None):
            return path
        if start.interface is None:  # its host did not respond, so the end pings the start
            back = SendRequest(
                address=end.location.address, other=start.location.address, version=path.version
            )
            return replace(path, replies=await self._replies(end.location, back), returned=True)
        both_have_ipv6 = start.interface.ipv6 and end.interface is not None and end.interface.ipv6
        there = SendRequest(
            address=start.location.address,
            other=end.location.address,
            port=path.port,
            udp=path.udp,
            ipv6=path.version == 4 and both_have_ipv6,  # an IPv4 trace then pings over IPv6 too
            version=path.version,
            via_service=path.via_service,
        )
        replies, names = await asyncio.gather(self._replies(start.location, there), self._dns_answer(path))
        path = replace(path, replies=replies, names=names)
        path = replace(path, same_named=await self._same_named(path, there))
        if end.interface is None or path.is_clear:  # ``is_clear``: the result needs no capture
            return path
        retry = msgspec.structs.replace(there, seconds=WATCHING - _CAPTURE_SETUP)
        start_seen, end_seen, again = await asyncio.gather(
            self._watch(start.location, end.location, path.version),
            self._watch(end.location, start.location, path.version),
            self._replies(start.location, retry, after=_CAPTURE_SETUP),
        )
        return replace(
            path,
            start=replace(start, seen=start_seen),
            end=replace(end, seen=end_seen),
            replies=again or replies,
        )

    async def _watch(self, location: Location, other: Location, version: Literal[4, 6]) -> Sightings | None:
        """Let the host of ``location`` capture, and return where it has seen packets to and
        from ``other``."""
        watch = WatchRequest(address=location.address, other=other.address, seconds=WATCHING, version=version)
        seen, _ = await self._rpc.try_call(location.peer, requests.WATCH, watch, WATCHING + QUERY_TIMEOUT)
        return seen

    async def _replies(self, location: Location, request: SendRequest, after: float = 0.0) -> Replies | None:
        """Let ``location`` send packets, ``after`` so many seconds. None if its host does not respond."""
        await asyncio.sleep(after)
        timeout = request.seconds + FOLLOW_UP_TIMEOUT
        return (await self._rpc.try_call(location.peer, requests.SEND, request, timeout))[0]

    async def _dns_answer(self, path: TracedPath) -> DnsAnswer | None:
        """Let the start look up the end's name. Without one, its own name tests whether DNS works."""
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
        """The hops between the two hosts, and the firewall chains that may drop packets, by host name.

        The chains are collected only if a hop has a problem, or needs a relay for another reason than
        idleness.
        """
        hops = await self.hops(start, end)
        if not any(hop.problem or (hop.via and not hop.on_demand) for hop in hops):
            return hops, {}
        peers = {location.host: location.peer for location in (start, end)}
        calls = (self._rpc.try_call(peer, requests.DROPS, None, FOLLOW_UP_TIMEOUT) for peer in peers.values())
        found = [chains for chains, _ in await asyncio.gather(*calls)]
        return hops, {host: chains for host, chains in zip(peers, found, strict=True) if chains}

    async def hops(self, start: Location, end: Location) -> Sequence[Hop]:
        """The hops from the start's host to the end's host, by asking each host on the path for its next hop.

        The list ends at a host that does not respond.
        """
        hops: list[Hop] = []
        at = start.peer if start.peer != end.peer else ""  # the host to ask next; "" at the end's host
        while at and len(hops) < MAX_HOPS:
            hop, _ = await self._rpc.try_call(at, requests.HOP, end.peer, FOLLOW_UP_TIMEOUT)
            if hop is None:
                break
            hops.append(hop)
            at = hop.via_peer
        if hops or start.peer == self._me:
            return hops
        # The start's host has reported no hop. The hop from here to that host may show why. If the end is
        # here, it is also the same path in reverse.
        hop, _ = await self._rpc.try_call(self._me, requests.HOP, start.peer, FOLLOW_UP_TIMEOUT)
        return [hop] if hop is not None and (hop.problem or end.peer == self._me) else []


def _shows_anything(path: TracedPath) -> bool:
    """Whether the probes have had any result: a reply, a drop by a firewall, or a refusal at the end."""
    return bool(path.replies and (path.replies.any or path.replies.dropped or path.end.refusal))
