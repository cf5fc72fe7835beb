"""Routes the connections that processes of this host open to containers to the bridge.

A route to the range of the containers would change more: the host could not reach other machines in that
range any more, would answer their connections on the bridge, and would choose another source for its replies
to containers. So the firewall marks new connections to exactly those addresses that containers have.

From the host to a container:

1. The chain ``chosen`` sends a connection's first packet to ``first_packets``, which gives the connection the
   mark ``OF_HOST`` if its destination is in the set ``containers``.
2. ``chosen`` gives each of its packets the mark ``ROUTED``, so the kernel routes it again, to the bridge.
   If another firewall has overwritten the connection's mark, ``lost_marks`` restores that first.
3. ``source`` SNATs it. For TCP, the source is a link-local address that differs between hosts: two hosts that
   choose the same source port would otherwise end each other's connections. For other protocols, it is the
   containers' default gateway, the only address outside their subnet to which all of them have a route.
4. Replies return like the replies to any external client (``host/bpf/gateway.h``). ``answers`` marks them
   ``ROUTED``, so that reverse-path filters find the route back to the container.

The firewall only sees packets that have some route, and a host may have no default route. So container
addresses get a *route of last resort*, in a table that is consulted after all others.

From a container to the host: applications look for their host at their default gateway. If a container is in
the set ``admitted``, ``answers`` marks its connections to that address ``ROUTED``, and tulle's main table
then lets them reach the host's services. Other containers get only DNS and ping there.

The table also remembers the machines in that range that have replied to this host, so that ``status`` can
report a container that takes the address of such a machine.

``gateway.inside`` is the containers' range. ``gateway.address`` and ``RESOLVER_6`` are their default gateway,
which is also the DNS server's address, with the ports 53, ``REDIRECTED_DNS`` and ``PRIVATE_PORTS``.
"""

import asyncio
import zlib
from collections.abc import Iterable, Iterator, Set
from ipaddress import IPv4Address, IPv4Network, IPv6Address

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import HOST_SOURCES, HOST_SOURCES_6, Gateway, neighbour_rule
from tulle.host.firewall.resolver_port import PRIVATE_PORTS
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.firewall.tables import HOST_ACCESS, OwnTables
from tulle.host.netlink.own_interfaces import RESOLVER_6, bridge_index
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.reserved_subnets import change_routes, set_routes
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    HAS_SNAT,
    IS_FIRST,
    IS_LOCAL,
    IS_REPLY,
    IS_REQUEST,
    NOT_TRANSLATED,
    RETURN,
    TCP_UDP,
    any_of,
    bits,
    connection,
    field,
    jump,
    match,
    meta,
    prefix,
    put,
    span,
    tracked_destination,
)
from tulle.host.nftables.nfnetlink import key_of
from tulle.host.reconcile.objects import KernelObject, Route
from tulle.host.reconcile.reconciler import Difference
from tulle.host.reconcile.routing_rules import RoutingRules, Rule
from tulle.networks.ipv6 import link_local_address, with_prefix

_SETS = {4: "containers", 6: "containers6"}
_ADMITTED, _MACHINES = "admitted", "machines"
_MACHINE_OPTIONS = {"flags": ["timeout", "dynamic"], "timeout": 7 * 24 * 3600, "size": 4096}
_TCP_RESET = 0x04
_NAT = 0x30
"""The status bits of connections with SNAT or DNAT."""
_CHAINS = (
    nft.Chain("first_packets"),
    nft.Chain("from_range"),
    nft.Chain("lost_marks"),
    nft.Chain("chosen", "output", "route", -149),  # after the mangle table, which may change marks
    nft.Chain("source", "postrouting", "nat", 98),
    nft.Chain("answers", "prerouting", "filter", -150),
)
"""No chain here removes the packet marks. Each base chain slows all of the host's packets, so the main table
(``ruleset``) does that in chains that it has anyway."""
_ROUTING_TABLE = 6786
_LAST_RESORT = RoutingRules((Rule(_ROUTING_TABLE, incoming="lo"),), 32768, first=False)


class HostAccessTable:
    """A ``reconciler.Part``. Its table works while no daemon runs."""

    def __init__(self, own_tables: OwnTables, gateway: Gateway, port: int) -> None:
        """``port``: the mesh port. Connections to it are for other hosts, whatever address these have."""
        self._gateway, self._port = gateway, port
        self._table = own_tables.own(HOST_ACCESS)
        self._lock = asyncio.Lock()
        self.addresses: set[int] = set()
        """The IPv4 addresses of the containers that this host reaches."""
        self.admitted: set[int] = set()

    async def start(self) -> None:
        """Load the table, with the addresses that a previous daemon left. Raises OSError."""
        self.addresses = await asyncio.to_thread(self._members, _SETS[4])
        self.admitted = await asyncio.to_thread(self._members, _ADMITTED)
        await self._load()

    async def shadowed_machines(self) -> list[IPv4Address]:
        """Addresses at which this host reached a machine lately, and now a container. Raises OSError."""
        machines = await asyncio.to_thread(self._members, _MACHINES) if self.addresses else set()
        return sorted(map(IPv4Address, machines & self.addresses))

    def _members(self, set_name: str) -> set[int]:
        return {int.from_bytes(key_of(member), "big") for member in HOST_ACCESS.members(set_name)}

    async def change(self, reached: Set[int], gone: Set[int]) -> None:
        """Add and remove reachable container addresses. Raises OSError."""
        async with self._lock:
            added, removed = reached - self.addresses, gone & self.addresses
            self.addresses |= added
            self.addresses -= removed
            await self._change_sets(_SETS, added, removed)

    async def admit(self, addresses: set[int]) -> None:
        """Let exactly these containers reach this host at their default gateway. Raises OSError."""
        async with self._lock:
            before, self.admitted = self.admitted, addresses
            await self._change_sets({4: _ADMITTED}, addresses - before, before - addresses)

    async def _change_sets(self, sets: dict[int, str], added: Set[int], removed: Set[int]) -> None:
        new, gone = ([ip for ip in _with_ipv6(ipv4) if ip.version in sets] for ipv4 in (added, removed))
        if new or gone:
            try:
                await asyncio.to_thread(self._table.change_addresses, sets, new, gone)
            except OSError:  # another process has removed the table, or changed it
                await asyncio.to_thread(self._replace)

    async def route(self, addresses: Iterable[int]) -> None:
        """Give exactly these addresses a route of last resort. Raises OSError, UserError."""
        wanted = set(map(IPv4Address, addresses))
        await asyncio.to_thread(set_routes, bridge_index(self._gateway.bridge), _ROUTING_TABLE, wanted)

    async def change_routes(self, added: Iterable[int], removed: Iterable[int]) -> None:
        """Like ``route``, but other routes stay."""
        changes = set(map(IPv4Address, added)), set(map(IPv4Address, removed))
        await asyncio.to_thread(change_routes, bridge_index(self._gateway.bridge), _ROUTING_TABLE, *changes)

    async def _load(self) -> None:
        async with self._lock:
            await asyncio.to_thread(self._replace)

    def _replace(self) -> None:
        addresses = _with_ipv6(self.addresses)
        sets = [
            nft.Set(name, f"ipv{version}_addr", [str(ip) for ip in addresses if ip.version == version])
            for version, name in _SETS.items()
        ]
        sets.append(nft.Set(_ADMITTED, "ipv4_addr", [str(IPv4Address(number)) for number in self.admitted]))
        machines = [str(IPv4Address(address)) for address in self._members(_MACHINES)]
        sets.append(nft.Set(_MACHINES, "ipv4_addr", machines, _MACHINE_OPTIONS))
        self._table.write(HOST_ACCESS.commands(_CHAINS, _rules(self._gateway, self._port), sets))

    def describe(self) -> list[KernelObject]:
        """What this host needs besides the table."""
        bridge, inside = self._gateway.bridge, self._gateway.inside
        return [Route(bridge, inside, _ROUTING_TABLE), _LAST_RESORT] if inside is not None else []

    async def differences(self, complete: bool) -> list[Difference]:
        return await self._table.differences(complete, self._load)


def remove_routing_rule() -> None:
    """Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        _LAST_RESORT.remove(rtnl)


def _with_ipv6(addresses: Iterable[int]) -> list[IPv4Address | IPv6Address]:
    return [address for ipv4 in map(IPv4Address, addresses) for address in (ipv4, with_prefix(ipv4))]


def _rules(gateway: Gateway, port: int) -> Iterator[nft.Rule]:
    of_host = marks.has(marks.CONNECTION, marks.OF_HOST)
    host_number = zlib.crc32(gateway.mac.encode()) % HOST_SOURCES.num_addresses
    tunnels = [match(field("th", "dport"), {"range": [port, port + 1]}), TCP_UDP]
    # An ICMP error about a forwarded first packet matches IS_FIRST too, but it is a reply.
    yield "chosen", "new connections", [IS_FIRST, IS_REQUEST, jump("first_packets")]
    yield "source", "other traffic", [marks.has(marks.CONNECTION, marks.OF_HOST, "!="), RETURN]
    yield "first_packets", "other hosts", [*tunnels, RETURN]
    set_of_host = marks.give(marks.CONNECTION, marks.OF_HOST)
    for protocol, sources, shared in (
        ("ip", HOST_SOURCES, gateway.address),
        ("ip6", HOST_SOURCES_6, RESOLVER_6),
    ):
        to_container = match(field(protocol, "daddr"), f"@{_SETS[sources.version]}")
        new = [to_container, match(meta("oifname"), gateway.bridge, "!=")]
        yield "first_packets", "to containers", [*new, set_of_host]
        for source, only in ((sources[host_number], [match(meta("l4proto"), "tcp")]), (shared, [])):
            replaced = {"snat": {"family": protocol, "addr": str(source)}}
            yield "source", "the address of this host", [of_host, to_container, *only, replaced]
        # If another firewall has overwritten the mark, the SNAT address still identifies the connection.
        seen_as = tracked_destination(protocol, "reply")
        yield "lost_marks", "TCP", [match(seen_as, span(sources)), set_of_host]
        from_gateway = [match(seen_as, str(shared)), NOT_TRANSLATED, to_container]
        yield "lost_marks", "other protocols", [*from_gateway, set_of_host]
    # For all packets: restore the connection's mark, and route requests (``SENT_BY_HOST``) and replies.
    is_lost = HAS_SNAT, marks.has(marks.CONNECTION, marks.OF_HOST, "!=")
    yield "chosen", "lost marks", [*is_lost, jump("lost_marks")]
    yield "chosen", "to the bridge", [*marks.SENT_BY_HOST, marks.give(marks.PACKET, marks.ROUTED)]
    # A neighbour solicitation has the source of the waiting packet (``ndisc_solicit`` in Linux 6.12). Every
    # host has ``RESOLVER_6``, so a remote container would send the advertisement to its own host.
    sender = field("ip6", "saddr")
    solicits = [match(sender, str(RESOLVER_6)), match(field("icmpv6", "type"), "nd-neighbor-solicit")]
    rewrite = put(sender, str(link_local_address(gateway.mac)))
    if nft.supports(rewrite):  # recent kernels let nftables rewrite no headers in a user namespace
        yield "chosen", "neighbours", [*solicits, rewrite]
    yield "answers", *neighbour_rule(gateway)[1:]
    arriving = match(meta("iifname"), gateway.bridge)
    yield "answers", "for reverse path filters", [of_host, arriving, marks.give(marks.PACKET, marks.ROUTED)]
    # From a container to the host, except DNS.
    to_service = [
        arriving,
        match(field("ip", "daddr"), str(gateway.address)),
        match(field("ip", "saddr"), f"@{_ADMITTED}"),
        IS_REQUEST,
        TCP_UDP,
        match(field("th", "dport"), any_of([53, REDIRECTED_DNS, *PRIVATE_PORTS]), "!="),
    ]
    routed = [marks.give(where, marks.ROUTED) for where in (marks.CONNECTION, marks.PACKET)]
    yield "answers", "to services of this host", [*to_service, *routed]
    if gateway.inside is not None:
        yield from _machine_rules(gateway.bridge, gateway.inside)


def _machine_rules(bridge: str, container_range: IPv4Network) -> Iterator[nft.Rule]:
    """Only replies count: other packets with such a source can be forged, or come from routed containers."""
    source = field("ip", "saddr")
    reply = [
        match(source, prefix(container_range)),
        match(meta("iifname"), any_of([bridge, "lo"]), "!="),
        IS_REPLY,
        match(bits(connection("status"), _NAT), 0),  # not for a container that this host masquerades
        IS_LOCAL,
    ]
    is_reset = match(bits(field("tcp", "flags"), _TCP_RESET), _TCP_RESET)
    remember = {"set": {"op": "update", "elem": source, "set": f"@{_MACHINES}"}}
    yield "answers", "replies to this host", [*reply, jump("from_range")]
    yield "from_range", "firewalls reject in the name of absent machines", [is_reset, RETURN]
    yield "from_range", "machines in the range of the containers", [remember]
