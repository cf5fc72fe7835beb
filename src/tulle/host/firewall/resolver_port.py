"""Serves DNS on port 53 of tulle's addresses without binding that port.

A socket on port 53 of any one address keeps every other process from binding the wildcard address: Docker's
``-p 53:53``, Pi-hole, dnsmasq. So the DNS server binds a private port, and nftables rewrites the
port of queries and replies.

The rewrite is stateless, and happens after all input filters and before all output filters. Firewalls and
conntrack therefore see port 53 in both directions. Its ``rules`` are in the main table, because each base
chain slows all of the host's traffic. ``tulle-resolver`` has only NAT chains, which see first packets.

Without a daemon, the kernel refuses queries, and the host's processes ask their next server, which does not
know containers' names. So the first refusal begins a grace period in which NXDOMAIN replies are dropped, and
these clients ask again. Names that exist are not delayed.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping

from tulle.host.firewall.tables import RESOLVER, OwnTables
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    DROP,
    HAS_SOCKET,
    RETURN,
    TCP_UDP,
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
SETS = _GRACE, _REFUSING
_CHAINS = (
    nft.Chain("arriving", "prerouting", "nat", -110),  # before the port mappings of Docker and of tulle
    nft.Chain("local", "output", "nat", -110),
)
_REPLY_COMMENT = re.compile(r"DNS replies of ([\d.]+):(\d+) over udp")

PrivatePorts = Mapping[str, int]
"""The port of the DNS server's socket at each address."""


class ResolverPort:
    """``set_ports`` replaces the main table, which has the ``previous`` daemon's ports until then. All
    methods raise OSError and UserError.
    """

    def __init__(
        self,
        own_tables: OwnTables,
        set_ports: Callable[[PrivatePorts], Awaitable[None]],
        previous: PrivatePorts,
    ) -> None:
        self._table, self._set_ports = own_tables.own(RESOLVER), set_ports
        self._private_ports: PrivatePorts = {}
        self._previous = previous  # empty after the first write

    async def forward(self, address: str, private_port: int) -> bool:
        """Deliver queries for port 53 of this address to the socket at ``private_port``. Returns False if
        the kernel does not allow that."""
        can_rewrite = await asyncio.to_thread(nft.can_rewrite)
        self._private_ports = {**self._private_ports, address: private_port} if can_rewrite else {}
        # Containers' queries wait for a write, so a needless one is left to ``finish_start``. For FOR_HOST,
        # it is needed to end the grace period.
        if address == FOR_HOST or self._previous.get(address) != private_port:
            await self._write()
        return can_rewrite

    async def finish_start(self) -> None:
        """Replace the previous daemon's rules, unless ``forward`` has done so. Without DNS, remove them."""
        if not self._table.was_written:
            await self._write()

    async def leave(self) -> None:
        """The daemon stops. The rules stay, for the grace period and for the sockets that systemd keeps.
        Only without ``nft_socket`` are they removed, because clients would not recognize the kernel's
        refusals (see ``_rules``)."""
        if self._private_ports and not await asyncio.to_thread(nft.can_find_sockets):
            self._private_ports = {}
            await self._write()

    async def _write(self) -> None:
        ports = self._private_ports
        await self._set_ports(ports)
        await self._table.want(RESOLVER.commands(_CHAINS, _nat_rules(ports)) if ports else [])
        self._previous = {}


def _nat_rules(addresses: Iterable[str]) -> Iterator[nft.Rule]:
    """The first NAT rule that matches decides, so a translation that changes nothing keeps others away."""
    yield from ((chain.name, "other traffic", [_NO_QUERY, RETURN]) for chain in _CHAINS)
    for address in addresses:
        query = [match(field("ip", "daddr"), address), TCP_UDP]
        unchanged = {"dnat": {"family": "ip", "addr": address}}
        if address == str(DEFAULT_RESOLVER):
            yield "arriving", "no port mapping of others", [*query, unchanged]
        yield "local", "no port mapping of others", [*query, unchanged]


def rules(private_ports: PrivatePorts, checks_socket: bool) -> Iterator[nft.Rule]:
    """The rules for the main table. They must be the last in "delivered"."""
    if not private_ports:
        return
    for end in ("dport", "sport"):
        yield "delivered", f"DNS by its {end}", [match(field("th", end), _DNS), goto("dns")]
    yield "dns", "ask again", [match(field("udp", "sport"), f"@{_GRACE.name}"), _IS_NXDOMAIN, DROP]
    yield "dns", "other replies", [_NO_QUERY, RETURN]
    for address, private_port in private_ports.items():
        yield from _rules(address, private_port, checks_socket)
    yield from _begin_grace_period()


def parse_ports(comments: Iterable[str]) -> PrivatePorts:
    """The argument of ``rules``, from the comments of a previous daemon's rules."""
    return {found[1]: int(found[2]) for comment in comments if (found := _REPLY_COMMENT.fullmatch(comment))}


def _rules(address: str, private_port: int, checks_socket: bool) -> Iterator[nft.Rule]:
    """``checks_socket``: while no daemon listens, queries keep port 53. Otherwise the kernel's refusal would
    quote a port that the client does not know, and the client would wait for its timeout."""
    to_server, from_server = (match(field("ip", end), address) for end in ("daddr", "saddr"))
    for protocol in ("udp", "tcp"):
        source, destination = field(protocol, "sport"), field(protocol, "dport")
        query, rewritten = ([to_server, match(destination, port)] for port in (_DNS, private_port))
        yield from _rewrite("to the private port", query, protocol, private_port)
        if checks_socket:
            yield "dns", "the daemon listens", [*rewritten, HAS_SOCKET, RETURN]
            yield from _rewrite("no daemon", rewritten, protocol, _DNS)
        reply = [match(field("th", "sport"), private_port), from_server, match(meta("l4proto"), protocol)]
        yield (
            "untracked",
            f"DNS replies of {address}:{private_port} over {protocol}",
            [*reply, put(source, _DNS)],
        )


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
