"""Serves DNS on port 53 of tulle's addresses without binding that port.

A socket on port 53 of any one address keeps every other process from binding the wildcard address: Docker's
``-p 53:53``, Pi-hole, dnsmasq. So the DNS server binds a private port, and nftables rewrites the port of
queries and replies.

The rewrite is stateless, and happens after all input filters and before all output filters. Firewalls and
conntrack therefore see port 53 in both directions. The rewriting ``rules`` are in the main table, because
each further base chain slows all of the host's traffic. A second table, ``tulle-resolver``, keeps other
software's port mappings from capturing the queries. It has only NAT chains, which see only the first packet
of a connection.

While no daemon runs, the kernel refuses queries. The host's processes then ask their next DNS server, which
replies NXDOMAIN for containers' names. To bridge a restart, the first refusal begins a *grace period*, in
which NXDOMAIN replies to this host are dropped, so that the clients retry. Names that the other server knows
are not delayed.

The chain "dns" handles each packet to or from port 53 in this order:

1. A reply is dropped if it is an NXDOMAIN in the grace period. Any other reply leaves the chain.
2. A query to one of tulle's addresses gets the private port.
3. If no daemon listens there, the query gets port 53 back. This step needs ``nft_socket``.
4. A UDP query to ``FOR_HOST`` that has port 53 now will be refused, so the first begins the grace period.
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
"""The length of the grace period in seconds, so that no lookup fails during a restart of 10 seconds."""
_DNS = 53
_EXPIRING = {"flags": ["timeout", "dynamic"], "size": 4}
_GRACE = nft.Set("grace", "inet_service", (), _EXPIRING | {"timeout": GRACE_PERIOD})
"""A set that serves as a timer: it contains port 53 during the grace period."""
_REFUSING = nft.Set("refusing", "inet_service", (), _EXPIRING | {"timeout": 24 * 3600})
"""Contains port 53 after the first refusal. It prevents a second grace period until a daemon replaces the
table.
"""
_RCODE = bits(transport(offset=(8 + 3) * 8, length=8), 0x0F)  # the low half of byte 3 after the UDP header
_IS_NXDOMAIN = match(_RCODE, 3)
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
    """Keeps the rules for port 53 in step with the DNS server's sockets.

    ``set_ports`` rewrites the main table with new private ports. ``previous``: the previous daemon's private
    ports, which that table has until then. All methods raise OSError and UserError.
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
        # A write delays containers' queries. So if the previous daemon's rules already have this port, leave
        # the write to ``finish_start``. FOR_HOST always needs a write, which ends the grace period.
        if address == FOR_HOST or self._previous.get(address) != private_port:
            await self._write()
        return can_rewrite

    async def finish_start(self) -> None:
        """Replace the previous daemon's rules, unless ``forward`` has done so. Without DNS, remove them."""
        if not self._table.was_written:
            await self._write()

    async def leave(self) -> None:
        """Prepare for the daemon's stop.

        Normally the rules stay: they provide the grace period, and systemd may keep the sockets open, in
        which queries then wait for the next daemon. If the kernel lacks ``nft_socket``, the rules are
        removed, because clients would not recognize the kernel's refusals (see ``_rules``).
        """
        if self._private_ports and not await asyncio.to_thread(nft.can_find_sockets):
            self._private_ports = {}
            await self._write()

    async def _write(self) -> None:
        ports = self._private_ports
        await self._set_ports(ports)
        await self._table.want(RESOLVER.commands(_CHAINS, _nat_rules(ports)) if ports else [])
        self._previous = {}


def _nat_rules(addresses: Iterable[str]) -> Iterator[nft.Rule]:
    """Keep other software's DNAT, such as Docker's `-p 53:53`, away from queries to these addresses.

    Only the first matching NAT rule applies, so these rules DNAT a query to its unchanged destination.
    """
    yield from ((chain.name, "other traffic", [_NO_QUERY, RETURN]) for chain in _CHAINS)
    for address in addresses:
        query = [match(field("ip", "daddr"), address), TCP_UDP]
        unchanged = {"dnat": {"family": "ip", "addr": address}}
        if address == str(DEFAULT_RESOLVER):
            yield "arriving", "no port mapping of others", [*query, unchanged]
        yield "local", "no port mapping of others", [*query, unchanged]


def rules(private_ports: PrivatePorts, checks_socket: bool) -> Iterator[nft.Rule]:
    """The rules for the main table. They must be the last in its chain "delivered".

    "delivered" is the last input chain, and sends queries and replies to the chain "dns". "untracked" is the
    first output chain, where the daemon's replies get port 53.

    ``checks_socket``: the kernel has ``nft_socket``, so the rules can tell whether the daemon listens.
    """
    if not private_ports:
        return
    for end in ("dport", "sport"):
        yield "delivered", f"DNS by its {end}", [match(field("th", end), _DNS), goto("dns")]
    # A reply has the source port 53, which the set contains only during the grace period.
    is_reply_in_grace_period = match(field("udp", "sport"), f"@{_GRACE.name}")
    yield "dns", "ask again", [is_reply_in_grace_period, _IS_NXDOMAIN, DROP]
    yield "dns", "other replies", [_NO_QUERY, RETURN]
    for address, private_port in private_ports.items():
        yield from _rules(address, private_port, checks_socket)
    yield from _begin_grace_period()


def parse_ports(comments: Iterable[str]) -> PrivatePorts:
    """Recover a previous daemon's private ports from the comments of its rules."""
    return {found[1]: int(found[2]) for comment in comments if (found := _REPLY_COMMENT.fullmatch(comment))}


def _rules(address: str, private_port: int, checks_socket: bool) -> Iterator[nft.Rule]:
    """Rewrite the port of the queries to one address, and of their replies.

    With ``checks_socket``, a query gets port 53 back if no daemon listens. Otherwise the kernel's refusal
    would quote the private port, which the client does not know, and the client would wait for its timeout.
    """
    to_server, from_server = (match(field("ip", end), address) for end in ("daddr", "saddr"))
    for protocol in ("udp", "tcp"):
        source, destination = field(protocol, "sport"), field(protocol, "dport")
        query = [to_server, match(destination, _DNS)]
        rewritten = [to_server, match(destination, private_port)]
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
    """The chain's last rules. A query that still has port 53 here reaches no daemon, and will be refused."""
    port = field("udp", "dport")
    refused = match(field("ip", "daddr"), FOR_HOST), match(port, _DNS)
    is_first = match(port, f"@{_REFUSING.name}", "!=")

    def add_to(timer: nft.Set) -> Expression:
        return {"set": {"op": "update", "elem": port, "set": f"@{timer.name}"}}

    yield "dns", "grace period", [*refused, is_first, add_to(_GRACE)]
    yield "dns", "only once", [*refused, add_to(_REFUSING)]


def _rewrite(comment: str, query: list[Expression], protocol: str, port: int) -> Iterator[nft.Rule]:
    """Change the destination port of the queries that match.

    A UDP checksum of 0 means "no checksum" (RFC 768), but the kernel would update it like any other
    (``nft_payload_csum_inet`` in Linux 6.12's net/netfilter/nft_payload.c). So such queries get a separate
    rule, which sets the checksum back to 0.
    """
    change = put(field(protocol, "dport"), port)
    if protocol == "udp":
        checksum = field("udp", "checksum")
        yield "dns", f"{comment}, no checksum", [match(checksum, 0), *query, change, put(checksum, 0)]
    yield "dns", comment, [*query, change]
