"""Finds out which host has a container that a user specifies, or why no host has it.

It asks this host first, then the hosts that DNS points to, then all hosts, by RPC. For the hosts that do not
respond, it reads the gossiped records of containers.

A ``Location`` is one address of a container on its host. ``denials`` are the responses of the hosts that have
no such container, by peer ID. An *end* is the source or destination of a trace, as the user wrote it.

In the status report, ``router`` describes this host, and ``router.peers`` are the hosts in its topology,
including itself. Their ``name`` is a peer ID, and their ``nick_name`` a host name.
"""

import asyncio
from collections.abc import Collection, Sequence
from difflib import get_close_matches
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_network
from typing import Literal

import msgspec

from tulle.api.validation import parse_port
from tulle.core.containers.lookup import FIND, has_name
from tulle.errors import UserError
from tulle.features.trace import requests
from tulle.features.trace.rpc import TraceRpc
from tulle.host.containers import netns_lookup
from tulle.kubernetes_remedies import DAEMON_PODS
from tulle.mesh.peer_addresses import parse_ip_address, split_port
from tulle.mesh.peername import format_name, parse_name
from tulle.names.catalog import HolderKind, Kind, Record, encode_name
from tulle.names.readiness import Readiness
from tulle.names.short_names import short_name
from tulle.networks.address_arguments import is_ip, parse_ip
from tulle.networks.container_reference import EXPOSED_HOST, parse_container
from tulle.networks.ipv6 import PREFIX, without_prefix
from tulle.node.hosts import Hosts
from tulle.report.dns_records import records_of
from tulle.report.problems import others
from tulle.report.schema import Report, nicknames
from tulle.trace.facts import Found, Hop, Location
from tulle.trace.recorded import RecordedContainers

_MAX_ABSENT = 5
"""Limit for the unreachable hosts that are diagnosed, if no other host has the container."""
_MAX_CONFIRMED = 8
"""Limit for the requests about a service with many replicas. A trace needs only one of them."""
_DIAGNOSIS_TIMEOUT = 2.0


def ip_version(*ends: str) -> Literal[4, 6]:
    """The IP version to trace: 6 if the user has written an end as a container's IPv6 address, else 4."""
    written = (parse_ip_address(split_port(text.partition("/")[0])[0]) for text in ends)
    is_of_container = (address is not None and address in PREFIX for address in written)
    return 6 if any(is_of_container) else 4


def parse_end(text: str) -> tuple[str, int | None]:
    """Normalize an end, and split off its port. Raises UserError.

    "db:5432" becomes ("db", 5432), and "10.32.0.5/12" becomes ("10.32.0.5", None). A container's IPv6 address
    becomes its IPv4 address.
    """
    if netns_lookup.is_reference(text):  # a network namespace, such as "netns:web"
        return parse_container(text).id, None
    # A slash begins the prefix length of an address, which is dropped. In a pod's NAMESPACE/NAME, it stays.
    before_slash = text.partition("/")[0]
    ends_at_slash = is_ip(before_slash) or ":" in before_slash  # ``is_ip`` also accepts mistyped addresses
    host, port = split_port(before_slash if ends_at_slash else text)
    if port is not None and not port.isdecimal():
        return text, None  # such as weave:expose
    address = parse_ip_address(host)
    if address is None and is_ip(host) and ":" not in host:  # with colons, it may be a peer ID
        address = parse_ip(host)  # raises the error for a mistyped IPv4 address
    ipv4 = without_prefix(address) if isinstance(address, IPv6Address) else None
    return str(ipv4 or address or host), None if port is None else parse_port(port)


class Search:
    """Searches the cluster for one trace. ``report`` is this host's current status report."""

    def __init__(self, rpc: TraceRpc, report: Report) -> None:
        self._rpc = rpc
        self._report = report

    @cached_property
    def recorded(self) -> RecordedContainers:
        rpc = self._rpc
        return RecordedContainers(rpc.recorded_containers(), lambda peer: rpc.hosts[peer].display_name)

    async def find(self, text: str) -> Found:
        """The containers or the host that match.

        If the host that probably has the container does not respond, the location comes from the records,
        DNS or IPAM.
        """
        report, me = self._report, self._report.router.name
        everybody = {peer.name for peer in report.router.peers}
        # 1. A container on this host.
        own = await self._rpc.call(me, FIND, text)
        if own.locations:
            return own
        # 2. A container that DNS knows. If its host does not confirm it, use the location from DNS.
        if named := _locations_from_dns(report, text):
            found = await self._first_match({location.peer for location in named}, text, denials={})
            return found or Found(locations=list(map(self._with_network, named)))
        # 3. A host.
        if (host := _host(self._rpc.hosts, report, text)) is not None:
            return await self._host_location(host)
        # 4. A container on any host that responds.
        denials = {me: own}
        if found := await self._first_match(everybody - {me}, text, denials):
            return found
        # 5. A container on a host that has not responded, according to the records or to IPAM.
        if silent := [location for location in self.recorded.running(text) if location.peer not in denials]:
            return Found(locations=silent)
        owner = _from_ipam(report, text)
        if owner is not None and owner.peer not in denials:
            return Found(locations=[owner])
        # 6. Nothing matches. Return the response that best explains why.
        all_have_responded = everybody == denials.keys()
        all_are_full = all_have_responded and all(found.full for found in denials.values())  # no free address
        return msgspec.structs.replace(max(denials.values(), key=_most_specific), full=all_are_full)

    def _with_network(self, location: Location) -> Location:
        """Replace a location from DNS by the same location from the container records, which
        has its network."""
        return next(
            (at for at in self.recorded.running(location.address) if at.peer == location.peer), location
        )

    def is_external(self, text: str) -> bool:
        """Whether ``text`` is the address of an external client, and not of a container.

        The caller has found no container with it. An address in an isolated network's subnet may be either,
        so it is taken as external only if all hosts are connected: an unreachable host could have such a
        container.
        """
        address, report = parse_ip_address(text), self._report
        if address is None or (report.ipam is not None and address in ip_network(report.ipam.range)):
            return False
        return not self._rpc.is_on_isolated_network(address) or all(host.connected for host in report.hosts)

    async def confirmed(self, recorded: Sequence[Location]) -> list[Location]:
        """These locations as their hosts describe them now, or as recorded if a host does not respond.

        Locations on connected hosts come first, and at most ``_MAX_CONFIRMED`` are checked.
        """

        async def confirm(location: Location) -> list[Location]:
            found, _ = await self._rpc.try_call(location.peer, FIND, location.address)
            return [location] if found is None else found.locations

        connected = {peer.name for peer in self._report.router.peers}
        me = self._report.router.name
        nearest = sorted(recorded, key=lambda at: (at.peer not in connected, at.peer != me))[:_MAX_CONFIRMED]
        return [location for found in await asyncio.gather(*map(confirm, nearest)) for location in found]

    async def _host_location(self, host: Location) -> Found:
        """The location of a host, with its address on a container network if ``daemon expose``
        gave it one."""
        denials: dict[str, Found] = {}
        if found := await self._first_match({host.peer}, EXPOSED_HOST, denials):
            return found
        return Found(locations=[msgspec.structs.replace(host, is_silent=host.peer not in denials)])

    async def everywhere(self, text: str) -> list[Location]:
        """The matching containers on all hosts that reply."""
        peers = sorted(peer.name for peer in self._report.router.peers)
        replies = await asyncio.gather(*(self._rpc.try_call(peer, FIND, text) for peer in peers))
        return [location for found, _ in replies if found is not None for location in found.locations]

    async def with_other_networks(self, locations: Sequence[Location]) -> list[Location]:
        """These locations, followed by their containers' locations on other networks.

        A search by a network alias finds a container only on the networks where it has that alias.
        """
        containers = sorted({(location.peer, location.container) for location in locations})
        asked = (self._rpc.try_call(peer, FIND, container) for peer, container in containers)
        replies = [found for found, _ in await asyncio.gather(*asked) if found is not None]
        return [
            *locations,
            *(other for found in replies for other in found.locations if other not in locations),
        ]

    async def _first_match(
        self, peers: Collection[str], text: str, denials: dict[str, Found]
    ) -> Found | None:
        """Ask these hosts concurrently, and return the first response that has a matching container, or None.

        The negative responses that arrive before it are added to ``denials``.
        """

        async def ask(peer: str) -> tuple[str, Found | None]:
            return peer, (await self._rpc.try_call(peer, FIND, text))[0]

        asked = [asyncio.ensure_future(ask(peer)) for peer in sorted(peers)]
        try:
            for answer in asyncio.as_completed(asked):
                peer, found = await answer
                if found is not None and found.locations:
                    return found
                if found is not None:
                    denials[peer] = found
            return None
        finally:
            for task in asked:
                task.cancel()

    def added_name(self, text: str) -> Record | None:
        """The record of a name that ``dns add`` or ``daemon expose`` has given to an address."""
        dns = self._report.dns
        if dns is None:
            return None
        added = (
            record
            for record in records_of(dns)
            if record.holder_kind in (HolderKind.HOST, HolderKind.EXTERNAL)
        )
        return next((record for record in added if has_name([record.name], text, dns.domain)), None)

    def nearest_replica(self, name: str, peer: str) -> str:
        """An address that processes on a host get for ``nearest.NAME``; "" if there is none."""
        dns, best_first = self._report.dns, list(Readiness)
        if dns is None:
            return ""
        ranked = [
            (best_first.index(state), format_name(record.origin) != peer, record.ip)
            for record, state in records_of(dns).items()
            if record.kind is Kind.NAME and has_name([record.name], name, dns.domain)
        ]
        return str(min(ranked)[-1]) if ranked else ""

    def similar(self, text: str) -> list[str]:
        """Names of containers and hosts that a user may have meant."""
        names, dns = {*nicknames(self._report).values()}, self._report.dns
        if dns is not None:
            records = (record for record in records_of(dns) if record.kind is Kind.NAME)
            names |= {short_name(record.name, dns.domain) for record in records}
        return get_close_matches(text.lower(), names - {text.lower()})

    async def others(self) -> Sequence[Hop]:
        """Diagnose the unreachable and refused hosts, because one of them may have the container."""
        report = self._report
        owners = [entry.peer for entry in report.ipam.entries] if report.ipam is not None else []
        known = {*owners, *(member.name for member in report.members)}
        absent = sorted(known - {peer.name for peer in report.router.peers})[:_MAX_ABSENT]
        me = report.router.name
        asked = (self._rpc.call(me, requests.HOP, peer, _DIAGNOSIS_TIMEOUT) for peer in absent)
        found = [*await asyncio.gather(*asked), *_refused_hops(report)[:_MAX_ABSENT]]
        return found if found or len(report.router.peers) > 1 else [_only_host_hop(report)]


def _most_specific(found: Found) -> tuple[bool, bool, bool]:
    """A sort key for negative responses: the more a host knows about the reason, the higher it ranks.

    ``problem`` says why a matching container is not connected, and ``waiting`` why address requests wait.
    """
    return bool(found.problem and found.waiting), bool(found.problem), bool(found.waiting)


def _locations_from_dns(report: Report, text: str) -> list[Location]:
    """The containers with this DNS name or address, as DNS knows them."""
    known, dns = nicknames(report), report.dns
    if dns is None:
        return []
    return [
        Location(
            peer=format_name(record.origin),
            host=known.get(format_name(record.origin)) or format_name(record.origin),
            name=short_name(record.name, dns.domain),
            container=record.container,
            address=str(record.ip),
            names=[encode_name(record.name, ready=record.ready)],
            is_drained=state is Readiness.DRAINED,
        )
        for record, state in records_of(dns).items()
        if record.kind is Kind.NAME
        and record.holder_kind not in (HolderKind.HOST, HolderKind.EXTERNAL)
        and (str(record.ip) == text or has_name([record.name], text, dns.domain))
    ]


def _host(hosts: Hosts, report: Report, text: str) -> Location | None:
    """The host with this name or address, even if it is unreachable. Raises UserError if ambiguous."""
    try:
        host = hosts.find(text)
    except UserError as error:
        if error.status != 404:  # anything but "not found"
            raise
        # Try the addresses at which the hosts see their neighbours.
        links = (link for peer in report.router.peers for link in peer.connections)
        at_address = {link.name for link in links if split_port(link.address)[0] == text}
        if len(at_address) != 1:  # several hosts may share an address behind NAT
            return None
        host = hosts[parse_name(at_address.pop())]
    return Location(peer=format_name(host.id), host=host.display_name, name=host.display_name)


def _from_ipam(report: Report, text: str) -> Location | None:
    """Guess the location of a container from its address: on the host that owns that part of the range."""
    address = parse_ip_address(text)
    if report.ipam is None or not isinstance(address, IPv4Address):
        return None
    for entry in report.ipam.entries:
        first = IPv4Address(entry.token)
        if 0 <= int(address) - int(first) < entry.size:
            name = entry.nickname or entry.peer
            return Location(peer=entry.peer, host=name, name=text, container=text, address=text)
    return None


def _only_host_hop(report: Report) -> Hop:
    """The advice for a host that is alone: hosts launched without a peer each form their own cluster."""
    here = report.router.nick_name
    if report.kubernetes:
        advice = f"if there are other nodes, see {DAEMON_PODS}"
    elif report.members:
        advice = f"if there are others, run `tulle host invite` on one, and the printed command on {here}"
    else:
        advice = f"if there are others, run `tulle join ADDRESS` on {here}, with the address of one of them"
    return Hop(at=here, to="other hosts", problem=f"{here} is the only host of its network", advice=advice)


def _refused_hops(report: Report) -> list[Hop]:
    """Why other hosts are not in the cluster, such as another password."""
    here = report.router.nick_name
    advice = f"see `tulle status connections` on {here}"
    # The addresses that this host dials in vain, and at which no peer is known.
    found = [
        Hop(at=here, to=connection.address, problem=connection.reason or connection.info, advice=advice)
        for connection in others(report)
        if not connection.peer and connection.state in ("failed", "retrying")
    ]
    connected = {
        split_port(connection.address)[0] for connection in report.router.connections if connection.peer
    }
    # The hosts that this host has rejected, for their address range or at the handshake: "WHO: REASON".
    incompatible = report.ipam.incompatible if report.ipam is not None else []
    for line in (*incompatible, *report.router.refused):
        who, _, reason = line.partition(": ")
        if who not in connected:
            found.append(Hop(at=here, to=who, problem=reason))
    return found
