"""Serves DNS on port 53 of tulle's addresses without binding that port.

A socket on port 53 of any one address keeps every other process from binding the wildcard address: Docker's
``-p 53:53``, Pi-hole, dnsmasq. So the DNS server binds a private port, and this nftables table rewrites the
port of queries and replies.

The rewrite is stateless, and happens after all input filters and before all output filters. Firewalls and
conntrack therefore see port 53 in both directions.

Without a daemon, the kernel refuses queries, and the host's processes ask their next server, which does not
know containers' names. So the first refusal begins a grace period in which NXDOMAIN replies are dropped, and
these clients ask again. Names that exist are not delayed.
"""

from collections.abc import Iterator

from tulle.host.firewall.tables import RESOLVER, OwnTables
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    DROP,
    HAS_SOCKET,
    RETURN,
    Expression,
    bits,
    field,
    goto,
    match,
    meta,
    put,
    transport,
)

FOR_HOST = "127.0.53.53"
"""The address for the host's resolv.conf. Container engines copy that file without loopback addresses."""
PRIVATE_PORTS = range(6753, 6763)
"""The DNS server binds the first free one. They are below the ephemeral ports."""
GRACE_PERIOD = 12
"""Seconds without a daemon in which clients wait, so that no lookup fails in a restart of 10 seconds."""
_DNS = 53
_EXPIRING = {"flags": ["timeout", "dynamic"], "size": 4}
_GRACE = nft.Set("grace", "inet_service", (), _EXPIRING | {"timeout": GRACE_PERIOD})
"""Has port 53 during the grace period."""
_REFUSING = nft.Set("refusing", "inet_service", (), _EXPIRING | {"timeout": 24 * 3600})
"""Has port 53 after the first refusal, so there is one grace period until a daemon replaces the table."""
_IS_NXDOMAIN = match(bits(transport(88, 8), 15), 3)  # the RCODE: in byte 3 after the UDP header
_NO_QUERY = match(field("th", "dport"), _DNS, "!=")
_CHAINS = (
    nft.Chain("dns"),  # "queries" sends all arriving packets to or from port 53 here
    nft.Chain("arriving", "prerouting", "nat", -110),  # before the port mappings of Docker and of tulle
    nft.Chain("local", "output", "nat", -110),
    nft.Chain("queries", "input", "filter", 1000),
    nft.Chain("replies", "output", "filter", -1000),
)
_OTHER_TRAFFIC: tuple[nft.Rule, ...] = (
    *((chain, "other traffic", [_NO_QUERY, RETURN]) for chain in ("arriving", "local")),
    *(("queries", "", [match(field("th", port), _DNS), goto("dns")]) for port in ("dport", "sport")),
    ("dns", "ask again", [match(field("udp", "sport"), f"@{_GRACE.name}"), _IS_NXDOMAIN, DROP]),
    ("dns", "other replies", [_NO_QUERY, RETURN]),
)
"""All of the host's packets pass these chains, so for speed all but DNS leave them early."""


class ResolverPort:
    """All methods raise OSError."""

    def __init__(self, own_tables: OwnTables) -> None:
        self._table = own_tables.own(RESOLVER)
        self._checks_socket = True
        self._private_ports: dict[str, int] = {}  # by address

    async def forward(self, address: str, private_port: int) -> None:
        """Deliver queries for port 53 of this address to the socket at ``private_port``."""
        self._private_ports[address] = private_port
        await self._load()

    async def leave(self, is_needed: bool) -> None:
        """Remove the table when the daemon stops, unless it ``is_needed``: the host's resolv.conf needs the
        grace period, or a socket waits for the next daemon. Without ``nft_socket``, it is always removed,
        because clients would not recognize the kernel's refusals (see ``_rules``)."""
        if self._private_ports and not (is_needed and self._checks_socket):
            await self.remove()

    async def remove(self) -> None:
        """Remove the table, also one of a previous daemon."""
        self._private_ports.clear()
        await self._table.want([])

    async def _load(self) -> None:
        try:
            await self._write(checks_socket=True)
        except FileNotFoundError:  # this kernel lacks nft_socket
            await self._write(checks_socket=False)

    async def _write(self, checks_socket: bool) -> None:
        rules = [
            rule
            for address, private_port in self._private_ports.items()
            for rule in _rules(address, private_port, checks_socket)
        ]
        sets = _GRACE, _REFUSING
        commands = RESOLVER.commands(_CHAINS, [*_OTHER_TRAFFIC, *rules, *_begin_grace_period()], sets)
        await self._table.want(commands)
        self._checks_socket = checks_socket


def _rules(address: str, private_port: int, checks_socket: bool) -> Iterator[nft.Rule]:
    """``checks_socket``: while no daemon listens, queries keep port 53. Otherwise the kernel's refusal would
    quote a port that the client does not know, and the client would wait for its timeout."""
    to_server, from_server = (match(field("ip", end), address) for end in ("daddr", "saddr"))
    for protocol in ("udp", "tcp"):
        source, destination = field(protocol, "sport"), field(protocol, "dport")
        query, rewritten = ([to_server, match(destination, port)] for port in (_DNS, private_port))
        # The first NAT rule that matches decides, so a translation that changes nothing keeps others away.
        unchanged = {"dnat": {"family": "ip", "addr": address}}
        if address == str(DEFAULT_RESOLVER):
            yield "arriving", "no port mapping of others", [*query, unchanged]
        yield "local", "no port mapping of others", [*query, unchanged]
        yield from _rewrite("to the private port", query, protocol, private_port)
        if checks_socket:
            yield "dns", "the daemon listens", [*rewritten, HAS_SOCKET, RETURN]
            yield from _rewrite("no daemon", rewritten, protocol, _DNS)
        reply = [match(field("th", "sport"), private_port), from_server, match(meta("l4proto"), protocol)]
        yield "replies", "from port 53", [*reply, put(source, _DNS)]


def _begin_grace_period() -> Iterator[nft.Rule]:
    """The last rules: queries that still have port 53 reach no daemon."""
    port = field("udp", "dport")
    refused = match(field("ip", "daddr"), FOR_HOST), match(port, _DNS)
    is_first = match(port, f"@{_REFUSING.name}", "!=")
    for comment, conditions, the_set in (("grace period", [is_first], _GRACE), ("only once", [], _REFUSING)):
        update = {"set": {"op": "update", "elem": port, "set": f"@{the_set.name}"}}
        yield "dns", comment, [*refused, *conditions, update]


def _rewrite(comment: str, query: list[Expression], protocol: str, port: int) -> Iterator[nft.Rule]:
    """Give queries another port. The kernel would update a UDP checksum of 0, which means none (RFC 768): see
    ``nft_payload_csum_inet`` in Linux 6.12's net/netfilter/nft_payload.c."""
    change = put(field(protocol, "dport"), port)
    if protocol == "udp":
        checksum = field("udp", "checksum")
        yield "dns", f"{comment}, no checksum", [match(checksum, 0), *query, change, put(checksum, 0)]
    yield "dns", comment, [*query, change]
