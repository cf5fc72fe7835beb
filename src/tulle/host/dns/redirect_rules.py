"""The nftables rules that redirect the DNS queries of a container to the host's DNS server.

Docker configures a resolver of its own in containers (127.0.0.11); others have any server in their
resolv.conf. Queries to these (``redirect_scope``) are redirected to the host. The host answers them,
or forwards them to the original server from inside the container (``redirected_queries``).

The redirection is a lease, which the daemon renews with a packet to each container (``lease``). A grace
period follows when the daemon stops, or when the host's kernel refuses a query because the daemon has died.
Queries get no reply then, so clients repeat them until the next daemon answers: the original server would
deny the names of other hosts. After the grace period, queries go to the original server.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address

from tulle.host.containers.bridge import RESOLVER_6
from tulle.host.firewall import nfnetlink, nft
from tulle.host.firewall.encoder import text
from tulle.host.firewall.expressions import (
    ACCEPT,
    DROP,
    LOOPBACK,
    MASQUERADE,
    RETURN,
    Expression,
    field,
    match,
    meta,
    prefix,
    transport,
)
from tulle.host.firewall.nfnetlink import Message
from tulle.host.firewall.nft import Chain, Rule
from tulle.host.firewall.resolver_port import GRACE_PERIOD
from tulle.host.firewall.ruleset import REDIRECTED_DNS

TABLE = "tulle-dns"

MARK = 0x74756F
"""On packets of the daemon from inside containers, which are not redirected. They lose it when they leave the
container."""

LEASE = 30
"""Seconds after which the redirection ends unless it is renewed."""

RENEWED, ENDED = 9, 10
"""Destination ports of the packets that renew and end the lease. Nothing listens there."""

_OWN_ADDRESS = IPv6Address("fe80::6f77:6e20:6164:6472")
"""Stands for the IPv6 address of a container in rules that are encoded once for all."""

_LOOPBACK_IFINDEX = 1
_DNS = 53
_ELEMENT = "ip"
"""The only element of a timer. Its value has no meaning."""
_SCOPE = "scope"
_CHAINS = (
    Chain("lease", "prerouting", "filter", -301),  # before connection tracking
    Chain("refused"),
    Chain(_SCOPE),
    Chain("redirect", "output", "nat", -101),  # Docker's own redirection has -100
    Chain("source", "postrouting", "nat", 99),
)
_REFUSES_TCP = (
    match(field("tcp", "sport"), REDIRECTED_DNS),
    match(field("tcp", "sequence"), 0),  # the answer to the first packet
    match(field("tcp", "flags"), 0x14),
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
    def start(self) -> Expression:
        """Start it from the beginning, even if it runs."""
        return {"set": {"op": "update", "elem": _ELEMENT, "set": f"@{self.name}"}}

    @property
    def stop(self) -> Expression:
        return {"set": {"op": "delete", "elem": _ELEMENT, "set": f"@{self.name}"}}


_ALIVE, _GRACE = _Timer("alive", LEASE), _Timer("grace", GRACE_PERIOD)


@dataclass(frozen=True, slots=True)
class _Protocol:
    """IPv4 or IPv6, with the address of the host's DNS server. ``destination`` and ``length`` describe its
    header."""

    name: str
    family: str
    icmp: str
    server: IPv4Address | IPv6Address
    destination: int
    length: int

    def matches(self) -> Expression:
        return match(meta("nfproto"), self.family)

    def is_(self, end: str) -> Expression:
        """Packets from (``saddr``) or to (``daddr``) the server."""
        return match(field(self.name, end), str(self.server))

    def refuses_udp(self, port: int) -> Sequence[Expression]:
        """ICMP errors for a packet to a closed port of the server. They quote that packet."""
        quoted, bits = 8, self.server.max_prefixlen
        return (
            match(field(self.icmp, "type"), "destination-unreachable"),
            match(field(self.icmp, "code"), "port-unreachable"),
            match(transport(8 * (quoted + self.destination), bits), int(self.server)),
            match(transport(8 * (quoted + self.length + 2), 16), port),
        )


def rules(resolver: IPv4Address, link_local: IPv6Address | None = None) -> list[Message]:
    """The content of the table for a container. ``resolver`` is the address of the host's DNS server.

    ``link_local`` is the container's IPv6 address on its interface, by which the host knows it. Without it,
    queries over IPv6 are not redirected. Nor are those that are sent to ``resolver`` anyway.
    """
    if link_local is None:
        return [*_encoded(resolver, False)]
    *common, last = _encoded(resolver, True)
    return [*common, last._replace(body=last.body.replace(_OWN_ADDRESS.packed, link_local.packed))]


def scope(servers: Collection[IPv4Address | IPv6Address] | None) -> list[Message]:
    """The change that exempts queries to all other servers from the redirection; None exempts none."""
    found: list[Rule] = [
        (_SCOPE, "", [match(field("ip6" if ":" in server else "ip", "daddr"), server), RETURN])
        for server in sorted(map(str, servers or ()))
    ]
    if servers is not None:
        found.append((_SCOPE, "", [ACCEPT]))
    chain = text(nfnetlink.TABLE, TABLE) + text(nfnetlink.RULE_CHAIN, _SCOPE)
    flush = Message(nfnetlink.DELRULE, nfnetlink.FAMILIES["inet"], chain, 0)
    return [flush, *nft.encode(nft.contents(TABLE, (), found))]


@lru_cache(maxsize=4)
def _encoded(resolver: IPv4Address, ipv6: bool) -> Sequence[Message]:
    """The same for all containers: with ``ipv6``, the last rule has ``_OWN_ADDRESS``."""
    protocols = [_Protocol("ip", "ipv4", "icmp", resolver, 16, 20), *([_ipv6()] if ipv6 else [])]
    found = [*_lease(protocols), *_redirection(protocols)]
    found.append(("source", "", [protocols[0].is_("daddr"), MASQUERADE]))
    if ipv6:
        own_address = {"snat": {"family": "ip6", "addr": str(_OWN_ADDRESS)}}
        found.append(("source", "", [protocols[1].is_("daddr"), own_address]))
    return nft.encode(nft.contents(TABLE, _CHAINS, found, [_ALIVE.declare(running=True), _GRACE.declare()]))


def _ipv6() -> _Protocol:
    return _Protocol("ip6", "ipv6", "icmpv6", RESOLVER_6, 24, 40)


def _lease(protocols: Sequence[_Protocol]) -> Iterator[Rule]:
    """Renew and end the lease, and hide the refusals of the host during the grace period.

    The redirection needs ``route_localnet``, so packets from outside to loopback addresses are dropped here.
    """
    outside = match(meta("iif"), _LOOPBACK_IFINDEX, "!=")
    yield "lease", "", [match(field("ip", "daddr"), prefix(LOOPBACK)), outside, DROP]
    yield "lease", "", [match(field("tcp", "sport"), REDIRECTED_DNS, "!="), RETURN]  # early, for speed
    renew, end = (_ALIVE.start, _GRACE.stop), (_GRACE.start, _ALIVE.stop)
    for port, change in ((RENEWED, renew), (ENDED, end)):
        ports = match(field("udp", "sport"), REDIRECTED_DNS), match(field("udp", "dport"), port)
        yield "lease", "", [outside, protocols[0].is_("saddr"), *ports, *change, DROP]
    refusals = [(protocols[0], protocols[0].refuses_udp(_DNS))]  # of queries that need no redirection
    for protocol in protocols:
        refusals += [(protocol, protocol.refuses_udp(REDIRECTED_DNS)), (protocol, _REFUSES_TCP)]
    for protocol, refusal in refusals:
        yield "lease", "", [protocol.is_("saddr"), *refusal, {"jump": {"target": "refused"}}]
    yield "refused", "", [_ALIVE.runs, *end]
    yield "refused", "", [_GRACE.runs, DROP]


def _redirection(protocols: Sequence[_Protocol]) -> Iterator[Rule]:
    """Resolvers that query authoritative servers ask for no recursion, and are not redirected."""
    recursion_desired = match(transport(80, 8), 1)
    yield "redirect", "", [match(meta("mark"), MARK), RETURN]
    yield "redirect", "", [{"jump": {"target": _SCOPE}}]
    for protocol in protocols:
        yield "redirect", "", [protocol.is_("daddr"), RETURN]
        to_server = {"family": protocol.name, "addr": str(protocol.server), "port": REDIRECTED_DNS}
        for query in (
            [match(field("udp", "dport"), _DNS), recursion_desired],
            [match(field("tcp", "dport"), _DNS)],
        ):
            for timer in (_ALIVE, _GRACE):
                yield "redirect", "", [protocol.matches(), *query, timer.runs, {"dnat": to_server}]
