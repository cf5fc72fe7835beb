"""Published ports: connections to them go to containers on any host.

One table has the ports of all hosts. Those that a container publishes only on its own host have the same
rules in a table of their own (``core.containers.port_mappings``).

Every host distributes connections in the same way, by the client's address and port. So another host can take
over an address of one that failed, and the connections continue.

Programs of this host keep their ports. Those that other container engines publish also come first, because
their rules have the priority before ours.
"""

import asyncio
import hashlib
import logging
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import NamedTuple

from tulle.host.containers.bridge import bridge_index
from tulle.host.firewall import marks, nft
from tulle.host.firewall.expressions import (
    HAS_SOCKET,
    IS_LOCAL,
    RETURN,
    field,
    hashed,
    mapped,
    match,
    meta,
    prefix,
)
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.firewall.owned_table import OwnedTable
from tulle.host.firewall.table import Firewall
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.connections import Connection, forget_udp
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.netlink.requests import LOCAL_TABLE, Rtnl
from tulle.host.reconcile.objects import KernelObject, Route, Sysctl, restore
from tulle.host.reconcile.reconciler import Difference
from tulle.networks.ipv6 import with_prefix
from tulle.resources.ingress import Port, Target

log = logging.getLogger(__name__)

TABLE = "tulle-published"
SHARES = 256
"""Connections are divided into so many equal shares, and each belongs to one container."""
_PRIORITY = -99
_PORTS, _HOOKS = "ports", ("prerouting", "output")
FAMILIES = {4: "ip", 6: "ip6"}
ANY: Mapping[int, IPv4Address | IPv6Address] = {4: IPv4Address(0), 6: IPv6Address(0)}
"""Stands for all addresses of the host, by IP version."""
_LOOPBACK = IPv4Network("127.0.0.0/8")
"""Only for programs of this host. The kernel would refuse others only after the address is replaced."""
_UNREACHABLE = IPv6Network("::1"), IPv6Network("fe80::/10")
"""Addresses of the host whose connections the kernel does not always forward. They are refused, so that
clients of "localhost" or the host's name continue with IPv4."""

Behind = Mapping[Port, frozenset[Target]]
"""The containers behind each port."""


class Forward(NamedTuple):
    """A port at an address of this host, and the containers behind it. With a ``number`` of ports from there
    on, each leads to the same port of the containers."""

    port: Port
    targets: frozenset[Target]
    at: IPv4Address | IPv6Address
    number: int = 1


@lru_cache(4096)
def shares(targets: frozenset[Target]) -> Mapping[Target, Sequence[int]]:
    """The share of each container. If one ends, only its own share moves to others."""
    chosen = sorted(targets)
    if len(chosen) == 1:  # as for thousands of ports of one container
        return {chosen[0]: list(range(SHARES))}
    weights = {
        target: hashlib.shake_128(f"{target.address}:{target.port}".encode()).digest(4 * SHARES)
        for target in chosen
    }
    found: dict[Target, list[int]] = {target: [] for target in chosen}
    for number in range(SHARES if chosen else 0):
        place = slice(4 * number, 4 * number + 4)
        found[max(chosen, key=lambda target: (weights[target][place], target))].append(number)
    return {target: numbers for target, numbers in found.items() if numbers}


class IngressTable:
    """The table with these ports. It works while no daemon runs, and the next one leaves it as it is until it
    knows the containers of all hosts. A ``reconciler.Part``."""

    def __init__(self, firewall: Firewall, bridge: str) -> None:
        self._firewall = firewall
        self._bridge = bridge
        self._table = OwnedTable(TABLE)
        self._lock = asyncio.Lock()
        self.ports: Behind = {}
        self.draining: Behind = {}
        """Containers that get no new connections, but keep their open ones."""
        self.neighbours: Mapping[IPv4Address, str] = {}
        self._index = 0
        """Of the bridge that knows the neighbours."""
        self.adopted = False
        """Whether an earlier daemon published ports."""
        self._adopted_rules: set[str] = set()

    @property
    def is_changing(self) -> bool:
        """Whether ports are being published."""
        return self._lock.locked()

    async def start(self) -> None:
        """Continue with the table of an earlier daemon. Raises OSError."""
        self._adopted_rules = await asyncio.to_thread(self._table.comments)
        self.adopted = await asyncio.to_thread(nft.exists, TABLE)
        await self._firewall.set_publishes(self.adopted)

    def has_adopted(self, port: Port) -> bool:
        """Whether the earlier daemon published this port."""
        return _comment(port) in self._adopted_rules

    async def publish(
        self, ports: Behind, neighbours: Mapping[IPv4Address, str], draining: Behind | None = None
    ) -> None:
        """Publish exactly these ports. One without containers only keeps its open connections.

        ``neighbours``: the MAC addresses of containers that do not answer if this host looks for them. Raises
        OSError and UserError.
        """
        async with self._lock:
            changed = _changed(self.ports, ports) | _changed(self.draining, draining or {})
            adopted = self.adopted
            await self._publish(ports, neighbours)
            self.draining = draining or {}
            await move_udp_clients(self._keeping_flows(changed), adopted)

    def _keeping_flows(self, ports: Iterable[Port]) -> Behind:
        nobody = frozenset[Target]()
        return {port: self.ports.get(port, nobody) | self.draining.get(port, nobody) for port in ports}

    async def _restore(self) -> None:
        async with self._lock:  # others may have been published since the comparison
            await self._publish(self.ports, self.neighbours)
            await move_udp_clients(self._keeping_flows(self.ports))

    async def _publish(self, ports: Behind, neighbours: Mapping[IPv4Address, str]) -> None:
        if ports:
            await self._firewall.set_publishes(True)
            objects = [Forwarding(self._bridge), *loopback_access(self._bridge)]
            await asyncio.to_thread(restore, objects)
        self._index = bridge_index(self._bridge)
        gone = self.neighbours.keys() - neighbours.keys()
        await asyncio.to_thread(_know, self._bridge, self._index, neighbours, gone)
        self.neighbours = neighbours
        await asyncio.to_thread(self._load, ports)
        self.ports, self.adopted = ports, False
        if not ports:
            await self._firewall.set_publishes(False)

    def _load(self, ports: Behind) -> None:
        """Replace only the rules of changed ports if possible: a thousand ports take seconds."""
        changed = _changed(self.ports, ports)
        rules = (rule for forward in _forwards(ports, changed & ports.keys()) for rule in _rules(forward))
        if ports and self._table.change_rules(set(map(_comment, changed)), rules):
            return
        forwards = _forwards(ports, ports)
        try:
            self._table.write(table(forwards, spares_programs=True) if ports else [])
        except FileNotFoundError:  # the kernel cannot look for sockets, so only the daemon does
            self._table.write(table(forwards))

    async def differences(self, complete: bool) -> list[Difference]:
        """See ``reconciler.Part``."""
        if self.ports and interfaces.index_of(self._bridge) != self._index:
            return [Difference("firewall", "the ports that all hosts publish", "were removed", self._restore)]
        return await self._table.differences(complete, self._restore) if self.ports else []


def _changed(before: Behind, after: Behind) -> set[Port]:
    return {port for port in {*before, *after} if before.get(port) != after.get(port)}


def _comment(port: Port) -> str:
    return f"port {port}"


def _forwards(ports: Behind, some: Iterable[Port]) -> list[Forward]:
    return [Forward(port, ports[port], at) for port in sorted(some) for at in ANY.values()]


async def move_udp_clients(ports: Mapping[Port, Iterable[Target]], also_others: bool = False) -> None:
    """Let the rules decide again about clients of these ports that are not with these containers.
    ``also_others``: and about the clients of all other ports that were published.

    The kernel leads a client of UDP to the same place for as long as it sends, also if that is a closed port.
    """
    right = {
        port.number: {
            (address, target.port)
            for target in targets
            for address in (target.address, with_prefix(target.address))
        }
        for port, targets in ports.items()
        if port.protocol == "udp"
    }

    def work() -> None:
        own = all_addresses()

        def is_wrong(connection: Connection) -> bool:
            if connection.asked.port in right and (
                connection.asked.address in own or connection.asked.address.is_loopback
            ):
                return connection.answering not in right[connection.asked.port]
            if connection.mark & marks.MASK == marks.ROUTED and connection.seen_as.port in right:
                # A container has sent first. Its masqueraded flow takes the peer's packets for this port.
                return connection.source not in right[connection.seen_as.port]
            return also_others and connection.mark & marks.MASK == marks.PUBLISHED

        forget_udp(is_wrong)

    try:
        if right or also_others:
            await asyncio.to_thread(work)
    except OSError as error:
        log.warning("clients of published UDP ports stay where they are until they pause: %s", error)


def loopback_access(bridge: str) -> list[KernelObject]:
    """What this host needs to reach containers through 127.0.0.1 and ::1.

    The kernel must route loopback addresses to the bridge, and accept ::1 in answers from there. The firewall
    drops IPv4 packets with such addresses from containers, and the kernel IPv6 ones.
    """
    found: list[KernelObject] = [Sysctl(f"ipv4/conf/{bridge}/route_localnet", "1")]
    if _has_ipv6(bridge):
        found.append(Route(bridge, IPv6Network("::1"), LOCAL_TABLE))
    return found


def _has_ipv6(bridge: str) -> bool:
    return sysctl.read(f"ipv6/conf/{bridge}/disable_ipv6") == "0"


def _know(
    bridge: str, index: int, neighbours: Mapping[IPv4Address, str], former: Iterable[IPv4Address]
) -> None:
    def addresses(address: IPv4Address) -> Iterable[IPv4Address | IPv6Address]:
        return (address, with_prefix(address)) if _has_ipv6(bridge) else (address,)

    with Rtnl() as rtnl:
        for address, mac in neighbours.items():
            rtnl.send([netlink.permanent_neighbour(index, ip, mac) for ip in addresses(address)])
        for address in former:
            rtnl.send([netlink.forget_neighbour(index, ip) for ip in addresses(address)])


async def remove() -> None:
    """Remove the table, if there is one. Raises OSError."""
    await asyncio.to_thread(OwnedTable(TABLE).remove)


def table(
    forwards: Sequence[Forward],
    name: str = TABLE,
    family: str = "inet",
    priority: int = _PRIORITY,
    spares_programs: bool = False,
) -> list[nft.Command]:
    """The commands that replace a table. ``spares_programs``: a program that listens gets the clients
    of other machines at once, also while no daemon runs."""
    spared = [[match(field("ip", "daddr"), prefix(_LOOPBACK))]] if family != "ip6" else []
    spared += [[IS_LOCAL, HAS_SOCKET]] if spares_programs else []
    local = [IS_LOCAL, {"jump": {"target": _PORTS}}]
    rules = [rule for forward in forwards for rule in _rules(forward, family == "inet")]
    rules += [("prerouting", "", [*matches, RETURN]) for matches in spared]
    rules += [(hook, "", local) for hook in _HOOKS]
    chains = [nft.Chain(_PORTS), *(nft.Chain(hook, hook, "nat", priority) for hook in _HOOKS)]
    return nft.whole_table(name, chains, rules, family=family)


def _rules(forward: Forward, is_inet: bool = True) -> Iterable[nft.Rule]:
    """One rule for all containers with the same port inside: the time that the kernel needs for a table grows
    with the square of its sets and maps."""
    (protocol, first), family = forward.port, FAMILIES[forward.at.version]
    ports = {"range": [first, first + forward.number - 1]} if forward.number > 1 else first
    arriving = [match(meta("nfproto"), f"ipv{forward.at.version}")] if is_inet else []
    arriving.append(match(field(protocol, "dport"), ports))
    if not forward.at.is_unspecified:
        arriving.append(match(field(family, "daddr"), str(forward.at)))
    elif forward.at.version == 6:
        arriving += [match(field(family, "daddr"), prefix(subnet), "!=") for subnet in _UNREACHABLE]
    client = hashed([field(family, "saddr"), field(protocol, "sport")], SHARES)
    by_port: dict[int, dict[int, str]] = {}
    for target, numbers in shares(forward.targets).items():
        address = str(target.address if family == "ip" else with_prefix(target.address))
        by_port.setdefault(target.port, {}).update(dict.fromkeys(numbers, address))
    for port, addresses in by_port.items():
        to = {
            "family": family,
            "addr": mapped(client, addresses) if len(forward.targets) > 1 else addresses[0],
        }
        translation = {"dnat": to | ({"port": port} if forward.number == 1 else {})}
        yield _PORTS, _comment(forward.port), [*arriving, *marks.publish(), translation]
