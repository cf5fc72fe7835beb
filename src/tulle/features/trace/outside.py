"""Traces paths that begin or end outside the container networks. ``trace.entrances`` draws the
conclusions.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace

import msgspec

from tulle.core.containers.lookup import begins_name
from tulle.features.ingress.controller import PortStatus
from tulle.features.trace.asking import Asking
from tulle.features.trace.probes import Probe
from tulle.features.trace.search import Search
from tulle.host.containers.bridge import DEFAULT_RESOLVER
from tulle.report.schema import Report, nicknames
from tulle.resources.ingress import Port, Target
from tulle.trace.entrances import through_port, unpublished
from tulle.trace.facts import Answers, Entrance, Exit, Interface, Place, Trace
from tulle.trace.path import End, TracedPath

MAX_QUERIED = 8
"""Hosts and containers that are asked about a published port."""
SECONDS = 3.0
"""Seconds for a response that needs packets."""


class Outside:
    """``published`` returns the published ports, as this host knows them."""

    def __init__(self, asking: Asking, published: Callable[[], Sequence[PortStatus]]) -> None:
        self._asking, self._published = asking, published

    async def from_client(
        self, report: Report, client: str, ends: Sequence[Place], number: int | None, udp: bool
    ) -> Trace:
        """Through the published port with this number on the hosts, or else in the containers."""
        protocol = "udp" if udp else "tcp"
        theirs = [
            port_status
            for port_status in self._published()
            if any(_leads_to(port_status, end) for end in ends)
        ]
        fitting = [
            *(
                port_status
                for port_status in theirs
                if port_status.port.protocol == protocol and number in port_status.port.numbers
            ),
            *(
                port_status
                for port_status in theirs
                if port_status.port.protocol == protocol and number in _inner_ports(port_status)
            ),
        ]
        if not fitting:
            wanted = "" if number is None else str(Port(protocol, number))
            return unpublished(ends[0], wanted, [str(port_status.port) for port_status in theirs])
        port, targets = fitting[0].port, sorted(fitting[0].service.targets)[:MAX_QUERIED]
        offset = number - port.number if number is not None and number in port.numbers else 0
        targets = [target._replace(port=target.port + offset) for target in targets]
        port = port._replace(number=port.number + offset, size=1)
        me, known = report.router.name, nicknames(report)
        peers = sorted(
            (peer.name for peer in report.router.peers), key=lambda peer: (peer != me, known[peer])
        )
        said, served = await asyncio.gather(
            asyncio.gather(*(self._entrance(peer, client, port) for peer in peers[:MAX_QUERIED])),
            asyncio.gather(
                *(self._served(Search(self._asking, report), client, target, udp) for target in targets)
            ),
        )
        at = {known[peer] or peer: entrance for peer, entrance in zip(peers, said, strict=False)}
        return through_port(client, str(port), at, [backend for some in served for backend in some])

    async def _entrance(self, peer: str, client: str, port: Port) -> Entrance | str:
        found, error = await self._asking.attempt(
            peer, "entrance", [client, port.protocol, port.number], Entrance, SECONDS
        )
        return found or error

    async def _served(self, search: Search, client: str, target: Target, udp: bool) -> list[tuple[End, int]]:
        places = (await search.find(str(target.address))).places
        return [(await self.listening(place, client, target.port, udp), target.port) for place in places[:1]]

    async def listening(self, place: Place, client: str, port: int | None, udp: bool) -> End:
        other = (
            client if client and ":" not in client else str(DEFAULT_RESOLVER)
        )  # rules name no addresses of IPv6
        probe = Probe(address=place.address, other=other, port=port, udp=udp, outside=True)
        return End(place, (await self._asking.attempt(place.peer, "interface", probe, Interface))[0])

    async def from_host(self, path: TracedPath) -> TracedPath | None:
        """The path with the replies to a process on a host; None if the host cannot send packets for a
        trace.
        """
        end = path.end.place
        probe = Probe(address=end.address, port=path.port, udp=path.udp)
        (answers, _), there = await asyncio.gather(
            self._asking.attempt(path.start.place.peer, "reach", probe, Answers, SECONDS),
            self.listening(end, "", path.port, path.udp),
        )
        return None if answers is None else replace(path, end=there, answers=answers)

    async def exit(self, report: Report, start: Place, address: str) -> Exit | None:
        """The gateway of a container for an address; None if there is none, or its host does not tell."""
        probe = Probe(address=start.address, other=address)
        found, _ = await self._asking.attempt(start.peer, "exit", probe, Exit)
        return found and msgspec.structs.replace(found, host=nicknames(report).get(found.peer) or found.peer)


def _leads_to(status: PortStatus, end: Place) -> bool:
    """Even if the container is unhealthy."""
    is_target = any(str(target.address) == end.address for target in status.service.targets)
    return is_target or begins_name(end.names, status.service.name)


def _inner_ports(status: PortStatus) -> set[int]:
    return {
        port
        for target in status.service.targets
        for port in range(target.port, target.port + status.port.size)
    }
