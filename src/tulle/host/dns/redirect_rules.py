"""Builds the nftables rules that redirect the DNS queries of a container to the daemon on its host.

A container's *resolvers* are the servers in its resolv.conf, such as Docker's 127.0.0.11. The daemon answers
the queries for them, or forwards them to the original server from inside the container. For example, a query
for ``web`` to 127.0.0.11 passes these chains in the container:

1. ``zones`` chooses its conntrack zone.
2. ``redirect`` DNATs it to the host's port ``REDIRECTED_DNS``.
3. ``source`` gives it the container's address, so that the daemon knows who asks.

The redirection is a lease, so that it ends without a daemon. The chain ``lease`` sees arriving packets, and
starts and stops two timers, which are nftables sets with one expiring element:

- ``alive`` restarts with each renewal packet of the daemon. While it runs, queries are redirected.
- ``grace`` replaces ``alive`` when the daemon stops, or when the host refuses a query because the daemon has
  died. Queries are still redirected, and the refusals are dropped, so clients retry until the next daemon
  answers. That is better than asking the original server, which would deny the names of other hosts.
- When neither runs, queries go to the original server. The chain ``nearest`` drops queries for
  ``nearest.LABEL``, which that server would resolve as a public domain.

The daemon exempts queries from step 2 by filling three chains:

- ``scope``: queries to *foreign* servers, which the container has asked but its resolv.conf does not list.
- ``passthrough``: UDP queries for external names, which go straight to a server that works. This chain is
  part of step 1, and puts them into the daemon's zone, which step 2 skips.
- ``suspended``: all queries, while something in the container, such as a VPN client's firewall, blocks the
  redirected ones. The daemon's test queries (probes) are still redirected, to notice when that ends.

The first query to a foreign server is still redirected, because the daemon does not know that server yet. So
step 3 *verifies* whether a query was meant for a resolver (the chain ``resolvers``). An unverified query gets
a source port in ``UNVERIFIED_PORTS``, which tells the daemon to look up its original destination.

NAT rules see only the first packet of a flow (``nf_nat_inet_fn`` in Linux's net/netfilter/nf_nat_core.c), and
a new query can get the source port of an earlier flow that conntrack still has. It would then inherit that
flow's NAT. To prevent this, redirected queries, the daemon's own queries and all other packets are in three
separate conntrack zones. Queries that pass through use the daemon's zone, so one socket can ask for both
external names and containers.
"""

import enum
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address
from typing import Self

from tulle.host.firewall.resolver_port import FOR_HOST, GRACE_PERIOD
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables import nfnetlink, nft
from tulle.host.nftables.encoder import text
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    LOOPBACK,
    RETURN,
    Expression,
    bits,
    field,
    jump,
    match,
    meta,
    prefix,
    put,
    tracked_destination,
    transport,
)
from tulle.host.nftables.nfnetlink import Message
from tulle.host.nftables.nft import Chain, Rule
from tulle.names.nearest import NEAREST, NEAREST_LABEL

TABLE = "tulle-dns"

MARK = 0x74756F
"""The packet mark of the daemon's own queries from inside containers, which are not redirected. A packet
loses the mark when it leaves the container.
"""

NO_ROUTE = IPv4Address("127.0.53.54")
"""The source address of the last-resort route (``redirect_routes``), which lets a query to an unroutable
server be redirected. It is a loopback address, so that such a query gets nowhere unless it is redirected.
With the container's own address, the container's source routing would send the query through the host.
"""

LEASE = 40
"""Seconds after which the redirection ends unless it is renewed. It outlasts the restart of a hung daemon."""

UNVERIFIED_PORTS = range(61440, 65536)
"""The source ports that a query gets if the daemon has to check whether it was meant for a resolver. They are
above the usual ephemeral ports. A verified query that happens to have such a port only causes a needless
check.
"""

MAX_FOREIGN = 64
"""Limit for the foreign servers of one container. Once it is reached, only queries to the container's
resolvers are redirected.
"""

# The counts of a DNS header with one question, and that question: tulle.invalid, type SOA, class IN.
_PROBE_QUESTION = bytes.fromhex("0001000000000000") + b"\5tulle\7invalid\0" + bytes.fromhex("00060001")
PROBE = bytes.fromhex("74751140") + _PROBE_QUESTION  # begins with the DNS id 0x7475 and the flags 0x1140
"""The test query of ``container_probes``. The rules recognize it by its id and a reserved flag. Its opcode is
STATUS, so tulle's resolver does not parse or answer it, whichever domain and names it has.
``RedirectedQueries`` replies with ``PROBE_REPLY``.
"""
PROBE_REPLY = bytes.fromhex("747595c0") + _PROBE_QUESTION

RENEWED, ENDED = 9, 10
"""Destination ports of the packets that renew and end the lease. Nothing listens there."""

_PLACEHOLDER = IPv6Address("fe80::6f77:6e20:6164:6472")
"""Stands for a container's IPv6 address, so that the rules are encoded only once. ``rules`` replaces it."""

_LOOPBACK_IFINDEX = 1
_DNS = 53
_ELEMENT = "ip"
"""The only element of a timer. Its value has no meaning."""
_DAEMON_ZONE, _REDIRECTED_ZONE = 6783, 6784
_SCOPE, _RESOLVERS, _SUSPENDED, _VERIFIED = "scope", "resolvers", "suspended", "verified"
_PASSTHROUGH, _REPLIES, _NEAREST = "passthrough", "replies", "nearest"
_LONGEST_LABEL = 63
_LONGEST_TLD = 24
"""Characters of the longest top-level domain in IANA's root zone. Each costs a rule in every container."""
_ANSWERING = nft.Set(  # the servers of ``PassTo.ANSWERING``, which the chain ``replies`` collects
    "answering", "ipv4_addr", (), {"flags": ["timeout", "dynamic"], "timeout": 24 * 3600, "size": 64}
)
_ZONE = {"ct": {"key": "zone", "dir": "original"}}
_ZONES = Chain("zones", "output", "filter", -300)  # before connection tracking
_CHAINS = (
    Chain("lease", "prerouting", "filter", -301),  # before connection tracking
    Chain("refused"),
    *map(Chain, (_SCOPE, _RESOLVERS, _SUSPENDED, _VERIFIED, _PASSTHROUGH, _REPLIES, _NEAREST)),
    Chain("redirect", "output", "nat", -101),  # Docker's own redirection has -100
    Chain("source", "postrouting", "nat", 99),
)
# ``transport(offset, length)`` counts bits from the start of the transport header. A query over UDP has:
#
#     0            64       80          96       160
#     | UDP header | DNS id | DNS flags | counts | name: each label's length (8 bits) and text, and then 0
_DNS_ID, _DNS_FLAGS, _NAME = 64, 80, 160
_ONLY_RECURSION_DESIRED = 1  # the first byte of flags in an ordinary query
_OVER_UDP = (match(field("udp", "dport"), _DNS), match(transport(_DNS_FLAGS, 8), _ONLY_RECURSION_DESIRED))
"""Only queries that ask for recursion: resolvers that query authoritative servers are not redirected."""
_PROBES = (match(field("udp", "dport"), _DNS), match(transport(_DNS_ID, 32), int.from_bytes(PROBE[:4])))
_UNLESS_DNS = [match(field("th", "dport"), _DNS, "!="), RETURN]
"""The first rule of the chains ``zones`` and ``redirect``, so that other traffic leaves them quickly."""
_ANY_CASE = int.from_bytes(b"\xff" + b"\xdf" * len(NEAREST))
"""A mask for the label "nearest" that keeps its length byte, and makes its letters upper case."""
_IF_NEAREST = (
    *_OVER_UDP,
    match(bits(transport(_NAME, 8 * len(NEAREST_LABEL)), _ANY_CASE), int.from_bytes(NEAREST_LABEL.upper())),
    jump(_NEAREST),
)
"""A rule that sends a query to the chain ``nearest`` if its first label is "nearest"."""
_REFUSES_TCP = (
    match(field("tcp", "sport"), REDIRECTED_DNS),
    match(field("tcp", "sequence"), 0),  # the answer to the first packet
    match(field("tcp", "flags"), 0x14),  # RST and ACK
)


@dataclass(frozen=True, slots=True)
class _Timer:
    """A set with one element, which expires after ``seconds``."""

    name: str
    seconds: int

    def declare(self, running: bool = False) -> nft.Set:
        options = {"flags": ["timeout", "dynamic"], "timeout": self.seconds, "size": 4}
        return nft.Set(self.name, "ether_type", [_ELEMENT] if running else [], options)

    @property
    def runs(self) -> Expression:
        return match(_ELEMENT, f"@{self.name}")

    @property
    def is_stopped(self) -> Expression:
        return match(_ELEMENT, f"@{self.name}", "!=")

    @property
    def start(self) -> Expression:
        """Start it from the beginning, even if it runs."""
        return {"set": {"op": "update", "elem": _ELEMENT, "set": f"@{self.name}"}}

    @property
    def stop(self) -> Expression:
        return {"set": {"op": "delete", "elem": _ELEMENT, "set": f"@{self.name}"}}


_ALIVE, _GRACE = _Timer("alive", LEASE), _Timer("grace", GRACE_PERIOD)
_SERVING = _Timer("serving", 60)
"""Runs while the container receives DNS queries, and so probably runs a DNS server such as Pi-hole. Its
queries to resolvers outside the loopback then stay unverified, so that the daemon checks whether that server
has sent them.
"""


class PassTo(enum.Enum):
    """The passthrough's setting: the servers to which a container's queries for external names go directly,
    without the daemon.
    """

    NONE = enum.auto()
    """No servers: all queries are redirected while the lease lasts."""
    NEVER = enum.auto()
    """No servers, and without a lease the queries are dropped, because they would bypass the container's
    internet gateway. Only names without a dot still pass then: Docker's resolver knows this host's containers
    by them.
    """
    ANSWERING = enum.auto()
    """Servers that have replied, and were not unreachable since. Queries to other servers are redirected, so
    that the daemon can ask the host's servers instead.
    """
    ALL = enum.auto()
    """All servers. For Docker networks, where the daemon never asks the host's servers instead. Docker asks
    its upstream servers from inside the container.
    """

    @property
    def needs_filter(self) -> bool:
        return self in (PassTo.ANSWERING, PassTo.ALL)


@dataclass(frozen=True, slots=True)
class Scope:
    """The servers of one container, which decide which of its queries are redirected."""

    resolvers: frozenset[IPv4Address | IPv6Address] | None  # None: unknown, so any server may be a resolver
    foreign: frozenset[IPv4Address | IPv6Address] = frozenset()  # the other servers that it has asked
    search: frozenset[bytes] = frozenset()  # its search domains, in wire form
    passthrough: PassTo = PassTo.NONE

    @classmethod
    def of(
        cls,
        resolvers: frozenset[IPv4Address | IPv6Address] | None,
        asked: Iterable[IPv4Address | IPv6Address],
    ) -> Self:
        """The scope of a container with these resolvers, which has ``asked`` these servers."""
        foreign = [server for server in dict.fromkeys(asked) if cls(resolvers).excludes(server)]
        return cls(resolvers, frozenset(foreign[:MAX_FOREIGN]))

    def excludes(self, server: IPv4Address | IPv6Address) -> bool:
        """Whether this server is certainly none of the resolvers."""
        return self.resolvers is not None and server not in self.resolvers

    @property
    def is_full(self) -> bool:
        return len(self.foreign) >= MAX_FOREIGN


@dataclass(frozen=True, slots=True)
class _Protocol:
    """IPv4 or IPv6, with the address of the host's DNS server. ``destination``: the offset of the destination
    address in the IP header; ``length``: the size of that header. Both are in bytes.
    """

    name: str
    family: str
    icmp: str
    server: IPv4Address | IPv6Address
    destination: int
    length: int

    def matches(self) -> Expression:
        return match(meta("nfproto"), self.family)

    def has_server_as(self, end: str) -> Expression:
        """Packets from (``saddr``) or to (``daddr``) the server."""
        return match(field(self.name, end), str(self.server))

    def to_server(self) -> Expression:
        return {"dnat": {"family": self.name, "addr": str(self.server), "port": REDIRECTED_DNS}}

    def from_container(self, ports: Expression) -> Expression:
        """Source NAT, to any port if ``ports`` is empty."""
        if self.server.version == 4:
            return {"masquerade": ports or None}
        return {"snat": {"family": self.name, "addr": str(_PLACEHOLDER), **ports}}

    def refuses_udp(self, port: int) -> Sequence[Expression]:
        """Match the ICMP error that says that this UDP port of the server is closed.

        After its own 8 bytes, the error quotes the IP and UDP headers of the refused packet.
        """
        quoted_ip = 8  # offsets in bytes
        quoted_destination = quoted_ip + self.destination
        quoted_port = quoted_ip + self.length + 2  # the destination port follows the source port
        return (
            match(field(self.icmp, "type"), "destination-unreachable"),
            match(field(self.icmp, "code"), "port-unreachable"),
            match(transport(8 * quoted_destination, self.server.max_prefixlen), int(self.server)),
            match(transport(8 * quoted_port, 16), port),
        )


def rules(resolver: IPv4Address, link_local: IPv6Address | None = None, zones: bool = True) -> list[Message]:
    """The content of the table for a container. ``resolver`` is the address of the host's DNS server.

    ``link_local`` is the container's IPv6 address on its interface, by which the host knows it. Without it,
    queries over IPv6 are not redirected. ``zones``: whether the kernel has conntrack zones.

    A query that is already addressed to ``resolver`` is never redirected.
    """
    if link_local is None:
        return [*_encoded(resolver, ipv6=False, zones=zones)]
    return [
        message._replace(body=message.body.replace(_PLACEHOLDER.packed, link_local.packed))
        for message in _encoded(resolver, ipv6=True, zones=zones)
    ]


def scope(servers: Scope) -> list[Message]:
    """The messages that fill the chains ``scope`` and ``resolvers``.

    While both chains are still empty, all queries are redirected, and none is verified.
    """
    if servers.resolvers is None:
        return _replace({_SCOPE: [], _RESOLVERS: [[jump(_VERIFIED)]]})
    # In the chain ``scope``, RETURN goes on to the redirection, and ACCEPT exempts the query.
    scope_rules, resolver_rules = [], []
    for server in sorted(servers.resolvers, key=str):
        scope_rules.append([_is_for(server), RETURN])
        was_for_server = match(tracked_destination(_header(server), "original"), str(server))  # before DNAT
        # While the container runs a DNS server, the query may be that server's, and stays unverified.
        unless_serving = [] if server.is_loopback else [_SERVING.is_stopped]
        resolver_rules.append([was_for_server, *unless_serving, jump(_VERIFIED)])
    scope_rules += [[_is_for(server), ACCEPT] for server in sorted(servers.foreign, key=str)]
    # The last rule is for unknown servers.
    if servers.is_full:  # no further foreign server can be listed, so all unknown servers are exempt
        scope_rules.append([ACCEPT])
    else:  # exempt only TCP: such a connection may not be DNS, and DNS clients try UDP first
        scope_rules.append([match(meta("l4proto"), "tcp"), ACCEPT])
    return _replace({_SCOPE: scope_rules, _RESOLVERS: resolver_rules})


def passthrough(servers: PassTo, program: int) -> list[Message]:
    """The messages that exempt queries for external names. ``program`` is the descriptor of the eBPF program
    that recognizes these names (``suffix_filter``).
    """
    if servers is PassTo.NONE:
        return _replace({_PASSTHROUGH: [], _REPLIES: []})
    if servers is PassTo.NEVER:
        return _replace({_PASSTHROUGH: _dropped_without_lease(), _REPLIES: []})
    exempt_if_external = [*_OVER_UDP, {"xt bpf": program}, put(_ZONE, _DAEMON_ZONE), ACCEPT]
    if servers is PassTo.ALL:
        is_real_server = match(field("ip", "daddr"), FOR_HOST, "!=")  # only tulle answers at 127.0.53.53
        return _replace({_PASSTHROUGH: [[is_real_server, *exempt_if_external]], _REPLIES: []})
    # ``PassTo.ANSWERING``: a reply adds its server to a set, and an ICMP error removes the server.
    answering = f"@{_ANSWERING.name}"
    # After its own 8 bytes, an ICMP error quotes the query. The query's destination address is at byte 16 of
    # its IP header, which has 20 bytes, and its destination port is at byte 2 of the UDP header.
    quoted_server, quoted_port = transport(8 * (8 + 16), 32), transport(8 * (8 + 20 + 2), 16)
    add = {"set": {"op": "update", "elem": field("ip", "saddr"), "set": answering}}
    delete = {"set": {"op": "delete", "elem": quoted_server, "set": answering}}
    replies = [
        [match(field("udp", "sport"), _DNS), add],
        [match(field("icmp", "type"), "destination-unreachable"), match(quoted_port, _DNS), delete],
    ]
    is_usable = match(field("ip", "daddr"), answering), match(field("ip", "saddr"), str(NO_ROUTE), "!=")
    chains = {_PASSTHROUGH: [[*is_usable, *exempt_if_external]], _REPLIES: replies}
    return [*nft.encode(nft.contents(TABLE, chains=(), rules=(), sets=[_ANSWERING])), *_replace(chains)]


def _dropped_without_lease() -> list[list[Expression]]:
    """The rules for ``PassTo.NEVER``: without a lease, drop the scope's queries, except single labels."""
    found = [[_ALIVE.runs, RETURN], [_GRACE.runs, RETURN], [jump(_SCOPE)]]
    found += [[*_OVER_UDP, *is_last, RETURN] for is_last in _is_last_label(_NAME, _LONGEST_LABEL)]
    return [*found, [DROP]]


def _is_last_label(offset: int, longest: int) -> Iterator[list[Expression]]:
    """Alternative conditions that the name ends with the label at this offset (in bits).

    nftables cannot compute an offset, so there is one alternative for each length of the label.
    """
    for length in range(1, longest + 1):
        after_label = offset + 8 * (1 + length)
        yield [match(transport(offset, 8), length), match(transport(after_label, 8), 0)]


def suspension(is_suspended: bool) -> list[Message]:
    """The messages that begin or end a suspension, during which only probes are redirected.

    As without a lease, queries for ``nearest.LABEL`` are dropped, and all others go to the original server.
    """
    return _replace({_SUSPENDED: [[*_IF_NEAREST], [ACCEPT]] if is_suspended else []})


def _replace(chains: dict[str, list[list[Expression]]]) -> list[Message]:
    """Flush these chains, and fill them with these rules. A ``Rule`` is (chain, comment, expressions)."""
    places = [text(nfnetlink.TABLE, TABLE) + text(nfnetlink.RULE_CHAIN, chain) for chain in chains]
    flushes = [Message(nfnetlink.DELRULE, nfnetlink.FAMILIES["inet"], place, 0) for place in places]
    found = [(chain, "", rule) for chain, content in chains.items() for rule in content]
    return [*flushes, *nft.encode(nft.contents(TABLE, (), found))]


def _header(server: IPv4Address | IPv6Address) -> str:
    return "ip" if server.version == 4 else "ip6"


def _is_for(server: IPv4Address | IPv6Address) -> Expression:
    return match(field(_header(server), "daddr"), str(server))


@lru_cache(maxsize=8)
def _encoded(resolver: IPv4Address, ipv6: bool, zones: bool) -> Sequence[Message]:
    """The encoded rules, which all containers share. With ``ipv6``, some contain ``_PLACEHOLDER``."""
    protocols = [_Protocol("ip", "ipv4", "icmp", resolver, destination=16, length=20)]
    if ipv6:
        protocols.append(_Protocol("ip6", "ipv6", "icmpv6", RESOLVER_6, destination=24, length=40))
    chains = [*_CHAINS, _ZONES] if zones else [*_CHAINS]
    found: list[Rule] = [("redirect", "", _UNLESS_DNS)]  # each is (chain, comment, expressions)
    if zones:  # a query that passes through is in the daemon's zone, and must not be redirected
        found.append(("redirect", "", [match(_ZONE, _DAEMON_ZONE), RETURN]))
    found += [*_lease(protocols), *_redirection(protocols), *_source(protocols)]
    if zones:
        found += _zones(protocols)
    timers = [_ALIVE.declare(running=True), _GRACE.declare(), _SERVING.declare()]
    return nft.encode(nft.contents(TABLE, chains, found, timers))


def _lease(protocols: Sequence[_Protocol]) -> Iterator[Rule]:
    """Renew and end the lease, and hide the refusals of the host during the grace period.

    The redirection needs ``route_localnet``, which would let other machines reach the container's loopback
    addresses. The first rule drops such packets.
    """
    ipv4 = protocols[0]
    outside = match(meta("iif"), _LOOPBACK_IFINDEX, "!=")
    yield "lease", "", [match(field("ip", "daddr"), prefix(LOOPBACK)), outside, DROP]
    yield "lease", "", [match(field("th", "dport"), _DNS), outside, _SERVING.start]
    # A condition on a TCP field matches only TCP, so UDP and ICMP packets continue below.
    yield "lease", "", [match(field("tcp", "sport"), REDIRECTED_DNS, "!="), RETURN]  # early, for speed
    renew, end = (_ALIVE.start, _GRACE.stop), (_GRACE.start, _ALIVE.stop)
    for port, change in ((RENEWED, renew), (ENDED, end)):
        ports = match(field("udp", "sport"), REDIRECTED_DNS), match(field("udp", "dport"), port)
        yield "lease", "", [outside, ipv4.has_server_as("saddr"), *ports, *change, DROP]
    refusals = [(ipv4, ipv4.refuses_udp(_DNS))]  # for queries sent to port 53 directly
    for protocol in protocols:
        refusals += [(protocol, protocol.refuses_udp(REDIRECTED_DNS)), (protocol, _REFUSES_TCP)]
    for protocol, refusal in refusals:
        yield "lease", "", [protocol.has_server_as("saddr"), *refusal, jump("refused")]
    yield "lease", "", [jump(_REPLIES)]
    # The first refusal begins the grace period, during which refusals are dropped.
    yield "refused", "", [_ALIVE.runs, *end]
    yield "refused", "", [_GRACE.runs, DROP]


def _redirection(protocols: Sequence[_Protocol]) -> Iterator[Rule]:
    """The rules of the chains ``redirect`` and ``nearest``."""
    yield "redirect", "", [match(meta("mark"), MARK), RETURN]  # the daemon's own queries
    over_tcp = [match(field("tcp", "dport"), _DNS)]
    yield from _select("redirect", protocols, [_OVER_UDP, over_tcp], _Protocol.to_server)
    # Drop ``nearest.LABEL``: a name whose second label, of any length, is its last.
    second_label = _NAME + 8 * len(NEAREST_LABEL)
    for is_last in _is_last_label(second_label, _LONGEST_TLD):
        yield _NEAREST, "", [*is_last, DROP]


def _zones(protocols: Sequence[_Protocol]) -> Iterator[Rule]:
    """The rules that choose each query's conntrack zone.

    Replies stay in the default zone. Redirected TCP connections stay there too, because a change of their
    zone would break them.
    """
    yield _ZONES.name, "", _UNLESS_DNS
    yield _ZONES.name, "", [match(meta("mark"), MARK), put(_ZONE, _DAEMON_ZONE), RETURN]
    yield _ZONES.name, "", [jump(_PASSTHROUGH)]
    yield from _select(_ZONES.name, protocols, [_OVER_UDP], lambda _: put(_ZONE, _REDIRECTED_ZONE))


def _select(
    chain: str,
    protocols: Sequence[_Protocol],
    queries: Sequence[Sequence[Expression]],
    action: Callable[[_Protocol], Expression],
) -> Iterator[Rule]:
    """The rules for ``chain`` that apply ``action`` to the queries that are to be redirected, and to probes.

    The chains ``zones`` and ``redirect`` both use these rules, so they select the same UDP queries. Each item
    of ``queries`` is a list of conditions, such as ``_OVER_UDP``.
    """

    def while_leased(protocol: _Protocol, query: Sequence[Expression]) -> Iterator[Rule]:
        for timer in (_ALIVE, _GRACE):
            yield chain, "", [protocol.matches(), *query, timer.runs, action(protocol)]

    for protocol in protocols:  # probes come first, so that no exemption applies to them
        yield from while_leased(protocol, _PROBES)
    yield chain, "", [jump(_SCOPE)]
    yield chain, "", [jump(_SUSPENDED)]
    for protocol in protocols:
        yield chain, "", [protocol.has_server_as("daddr"), RETURN]  # it goes to the host anyway
        for query in queries:
            yield from while_leased(protocol, query)
    yield chain, "", [_ALIVE.is_stopped, _GRACE.is_stopped, *_IF_NEAREST]  # without a lease


def _source(protocols: Sequence[_Protocol]) -> Iterator[Rule]:
    """The rules that give packets to the host's server a source address by which it knows the container.

    The chain ``verified`` applies that source NAT with any port, and does not return. A redirected query that
    does not reach it gets the same address, but one of the ``UNVERIFIED_PORTS``.
    """
    unverified = {"port": {"range": [UNVERIFIED_PORTS[0], UNVERIFIED_PORTS[-1]]}}
    for protocol in protocols:
        to_server = protocol.has_server_as("daddr")
        elsewhere = match(field(protocol.name, "daddr"), str(protocol.server), "!=")
        yield "source", "", [elsewhere, RETURN]  # early, for speed
        is_direct = match(tracked_destination(protocol.name, "original"), str(protocol.server))
        yield "source", "", [to_server, is_direct, jump(_VERIFIED)]  # it was not redirected
        yield "source", "", [to_server, jump(_RESOLVERS)]  # jumps to ``verified`` if it was for a resolver
        for transport_name in ("udp", "tcp"):
            is_redirected = match(field(transport_name, "dport"), REDIRECTED_DNS)
            yield "source", "", [to_server, is_redirected, protocol.from_container(unverified)]
        yield "source", "", [to_server, jump(_VERIFIED)]  # other ports
        yield _VERIFIED, "", [protocol.matches(), protocol.from_container(ports={})]
