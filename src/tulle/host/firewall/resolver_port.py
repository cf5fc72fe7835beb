"""Serves DNS on port 53 of tulle's addresses without binding that port.

A socket on port 53 of any one address keeps every other process from binding the wildcard address: Docker's
``-p 53:53``, Pi-hole, dnsmasq. So the DNS server binds a private port, and this nftables table rewrites the
port of queries and replies.

The rewrite is stateless, and happens after all input filters and before all output filters. Firewalls and
conntrack therefore see port 53 in both directions.
"""

import asyncio
from collections.abc import Iterator

from tulle.host.containers.bridge import DEFAULT_RESOLVER
from tulle.host.firewall import nft
from tulle.host.firewall.expressions import HAS_SOCKET, RETURN, field, match, put
from tulle.host.firewall.owned_table import OwnedTable
from tulle.host.reconcile.reconciler import Difference

TABLE = "tulle-resolver"
FOR_HOST = "127.0.53.53"
"""The address for the host's resolv.conf. Container engines copy that file without loopback addresses."""
PRIVATE_PORTS = range(6753, 6763)
"""The DNS server binds the first free one. They are below the ephemeral ports."""
_DNS = 53
_CHAINS = (
    nft.Chain("arriving", "prerouting", "nat", -110),  # before the port mappings of Docker and of tulle
    nft.Chain("local", "output", "nat", -110),
    nft.Chain("queries", "input", "filter", 1000),
    nft.Chain("replies", "output", "filter", -1000),
)
_OTHER_TRAFFIC: tuple[nft.Rule, ...] = (
    ("queries", "other traffic", [match(field("th", "dport"), _DNS, "!="), RETURN]),
    (
        "replies",
        "other traffic",
        [match(field("th", "sport"), {"range": [PRIVATE_PORTS[0], PRIVATE_PORTS[-1]]}, "!="), RETURN],
    ),
)
"""All of the host's packets pass these chains, so for speed all but DNS leave them at the first rule."""


class ResolverPort:
    """The table. A ``reconciler.Part``; all methods raise OSError."""

    def __init__(self) -> None:
        self._table = OwnedTable(TABLE)
        self._private_ports: dict[str, int] = {}

    @property
    def is_used(self) -> bool:
        return bool(self._private_ports)

    async def forward(self, address: str, private_port: int) -> None:
        """Deliver queries for port 53 of this address to the socket at ``private_port``."""
        self._private_ports[address] = private_port
        await self._load()

    async def remove(self) -> None:
        """Remove the table, also one of a previous daemon."""
        self._private_ports.clear()
        await asyncio.to_thread(self._table.remove)

    async def differences(self, complete: bool) -> list[Difference]:
        """See ``reconciler.Part``."""
        return await self._table.differences(complete, self._load)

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
        commands = nft.whole_table(TABLE, _CHAINS, [*_OTHER_TRAFFIC, *rules]) if rules else []
        await asyncio.to_thread(self._table.write, commands)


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
        yield "queries", "to the private port", [*query, put(destination, private_port)]
        if checks_socket:
            yield "queries", "the daemon listens", [*rewritten, HAS_SOCKET, RETURN]
            yield "queries", "no daemon", [*rewritten, put(destination, _DNS)]
        yield "replies", "from port 53", [from_server, match(source, private_port), put(source, _DNS)]
