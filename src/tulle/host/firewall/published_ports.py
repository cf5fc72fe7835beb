"""Writes the DNAT rules of published ports, which balance connections over backends on any host.

``PublishedPortsTable`` owns the table ``tulle-published``, with the ports that all hosts publish. Ports that
a container publishes only on its own host get the same rules in a separate table (the function ``table``, for
``core.containers.port_mappings``).

Every host chooses a backend by the same hash of the client's address and port. So another host can take over
the address of a failed host, and the connections continue.

tulle takes no port from other software. A local process that listens on a port keeps its clients. Ports that
other container engines publish also take precedence, because their DNAT chains run just before tulle's.

A change replaces only the rules of the affected *forwards*. A ``Forward`` is one port, one range of ports, or
a *group*: ``MIN_GROUP`` or more *similar* ports, which differ only in their numbers. For example, a new
backend for the single ports 8001 to 8100 changes one forward, not 100. The comment of a forward's rules ends
with a digest of these rules, so a new daemon can *adopt* the previous daemon's table and keep the rules that
it would write again.

The table also has the rules of two other modules. ``retry`` lets a TCP client that one backend refuses try
another. ``restricted_ports`` skips the DNAT for clients that the host's own firewall refuses.
"""

import asyncio
import hashlib
import itertools
import logging
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import NamedTuple

import msgspec

from tulle.host.firewall import marks, restricted_ports, retry
from tulle.host.firewall.foreign.port_rules import Restriction, restrictions
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.firewall.source_routing import SourceRouting
from tulle.host.firewall.table import Firewall
from tulle.host.firewall.tables import PUBLISHED
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.conntrack import ConntrackEntry, Place, forget_udp
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import LOCAL_TABLE, Rtnl
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    HAS_SOCKET,
    IS_LOCAL,
    LOOPBACK,
    RETURN,
    any_of,
    field,
    hashed,
    jump,
    mapped,
    match,
    meta,
    prefix,
)
from tulle.host.nftables.owned_table import Table
from tulle.host.reconcile.objects import KernelObject, Route, Sysctl, restore
from tulle.host.reconcile.reconciler import Difference
from tulle.networks.ipv6 import with_prefix
from tulle.networks.mac_address import network_of
from tulle.networks.port_ranges import PortRange
from tulle.resources.balancing import hash_buckets, share_count
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend, reachable_over

log = logging.getLogger(__name__)


MIN_GROUP = 16
"""From this many similar ports on, they share their rules."""
_GROUP_COMMENT = "ports from "
_PRIORITY = -99
_PORTS, _HOOKS = "ports", ("prerouting", "output")
_CHAINS = nft.Chain(_PORTS), *(nft.Chain(hook, hook, "nat", _PRIORITY) for hook in _HOOKS)
_DIGEST = " #"
"""Precedes the digest in a comment."""
FAMILIES = {4: "ip", 6: "ip6"}
ANY: Mapping[int, IPv4Address | IPv6Address] = {4: IPv4Address(0), 6: IPv6Address(0)}
"""Stands for all addresses of the host, by IP version."""
_UNREACHABLE = IPv6Network("::1"), IPv6Network("fe80::/10")
"""A port that is published at all addresses leaves these out, because the kernel does not always forward
connections to them. A client of "localhost" or the host's name is refused there, and continues with IPv4.
"""
_REFUSALS = {"tcp": {"type": "tcp reset"}, "udp": {"type": "icmpx", "expr": "port-unreachable"}}
"""How IPv6 clients of a port without IPv6 backends are rejected. Otherwise the host's firewall might drop
their packets silently.
"""

BackendsByPort = Mapping[Port, frozenset[Backend]]
_Similar = tuple[Port, frozenset[tuple[IPv4Address, bool]]]
"""What similar ports share: the port without its number, and each backend's address and ``ipv4_only``."""


class Forward(NamedTuple):
    """A port or range ``at`` an address of this host, and its backends (``targets``, throughout the module).

    For a group of similar ports, ``port`` is the first of them, and ``group`` has a pair for each: the
    published port number, and the port in the containers.
    """

    port: Port
    targets: frozenset[Backend]
    at: IPv4Address | IPv6Address
    group: tuple[tuple[int, int], ...] = ()


class PublishedPortsTable:
    """Owns the table of the ports that all hosts publish. A ``reconciler.Part``.

    The table works while no daemon runs. The next daemon leaves it unchanged until its first ``publish``,
    which comes when it knows the containers of all hosts.
    """

    def __init__(
        self, firewall: Firewall, bridge: str, addresses: Sequence[IPv4Network | IPv6Network] = ()
    ) -> None:
        """With ``addresses``, ports open only at loopback and at the host's addresses in those subnets."""
        self._firewall, self._addresses = firewall, addresses
        self._bridge = bridge
        self._table = firewall.tables.own(PUBLISHED)
        self._source_routing = SourceRouting(firewall.tables, bridge)
        self._lock = asyncio.Lock()

        # What the last ``publish`` has set
        self.ports: BackendsByPort = {}
        self.draining: BackendsByPort = {}  # backends that get no new connections, but keep their open ones
        self.restrictions: Sequence[Restriction] = ()
        self.neighbours: Mapping[IPv4Address, str] = {}
        """The bridge's permanent neighbour entries: the MAC addresses of backends that ARP does not reach."""
        self._bridge_index = 0  # the ifindex of the bridge that has these entries; 0: none has

        # Derived from ``ports``, so that a change touches only its own rules
        self._similar: dict[_Similar, BackendsByPort] = {}  # the ports, by what they share
        self._comments: dict[Forward, str] = {}  # the forwards in the kernel, with the comment of their rules

        # The cache of ``find_restrictions``: its last inputs, and their result
        self._found_for: object = None
        self._found: Sequence[Restriction] = ()

        # A previous daemon's table
        self.adopted = False  # whether the kernel still has it, because nothing was published since
        self._adopted_comments: set[str] = set()  # the comments of its rules, without the digests

    @property
    def source_routed(self) -> int:
        """The number of host addresses whose replies follow a routing rule for their source."""
        return self._source_routing.address_count

    @property
    def is_changing(self) -> bool:
        return self._lock.locked()

    async def start(self) -> None:
        """Continue with the table of a previous daemon. Raises OSError."""
        comments = await asyncio.to_thread(self._table.comments)
        self._adopted_comments = {comment.partition(_DIGEST)[0] for comment in comments}
        self.adopted = await asyncio.to_thread(PUBLISHED.exists)
        await self._firewall.set_publishes(self.adopted)

    def has_adopted(self, port: Port) -> bool:
        """Whether the previous daemon may have published this port; for groups and ranges, assume so."""
        has_groups = any(comment.startswith(_GROUP_COMMENT) for comment in self._adopted_comments)
        return has_groups or port.size > 1 or f"port {port}" in self._adopted_comments

    async def find_restrictions(self, ports: Iterable[Port]) -> Sequence[Restriction]:
        """The clients to which other firewalls' input rules currently limit these ports. Cached."""
        foreign = self._firewall.foreign
        ranges = {PortRange(port.protocol, port.number, port.numbers[-1]) for port in ports}
        inputs = foreign.fingerprint, ranges
        if inputs != self._found_for:
            self._found = tuple(await asyncio.to_thread(restrictions, foreign.tables, ranges))
            self._found_for = inputs
        return self._found

    async def publish(
        self,
        ports: BackendsByPort,
        neighbours: Mapping[IPv4Address, str],
        draining: BackendsByPort | None = None,
        restricted: Sequence[Restriction] = (),
    ) -> None:
        """Publish exactly these ports. A port without backends only keeps its open connections.

        This prepares the firewall and the neighbour entries, changes the rules, and then deletes the UDP
        conntrack entries of removed backends. ``__init__`` describes ``neighbours`` and ``draining``.
        ``restricted`` comes from ``find_restrictions``. Raises OSError and UserError.
        """
        async with self._lock:
            changed = _changed(self.ports, ports) | _changed(self.draining, draining or {})
            was_adopted = self.adopted  # then any port may have had other backends
            await self._publish(ports, neighbours, restricted)
            self.draining = draining or {}
            await move_udp_clients(self._with_draining(changed), also_others=was_adopted)

    def _with_draining(self, ports: Iterable[Port]) -> BackendsByPort:
        nobody = frozenset[Backend]()
        return {port: self.ports.get(port, nobody) | self.draining.get(port, nobody) for port in ports}

    async def _restore(self) -> None:
        async with self._lock:  # other ports may have been published since the comparison
            self._bridge_index = 0  # set all neighbour entries again, because they may be gone
            await self._publish(self.ports, self.neighbours, self.restrictions)
            await move_udp_clients(self._with_draining(self.ports))

    async def _publish(
        self, ports: BackendsByPort, neighbours: Mapping[IPv4Address, str], restricted: Sequence[Restriction]
    ) -> None:
        """Make the kernel match these arguments. The caller holds the lock."""
        if ports:
            await self._firewall.set_publishes(True)  # lets the DNATed packets pass tulle's main firewall
            objects = [Forwarding(self._bridge), *loopback_access(self._bridge)]
            await asyncio.to_thread(restore, objects)
        await self._update_neighbours(neighbours)
        await asyncio.to_thread(self._load, ports, restricted)
        self.ports, self.restrictions, self.adopted = ports, restricted, False
        await self._source_routing.set_wanted(bool(ports))
        if not ports:
            await self._firewall.set_publishes(False)

    async def _update_neighbours(self, neighbours: Mapping[IPv4Address, str]) -> None:
        index = bridge_index(self._bridge)
        changed = _changed(self.neighbours, neighbours)
        new = {address: neighbours[address] for address in changed if address in neighbours}
        gone = changed - new.keys()
        if self.adopted:  # only the kernel knows the previous daemon's entries
            in_kernel = await asyncio.to_thread(_backend_neighbours, index)
            gone |= in_kernel - neighbours.keys()
        is_same_bridge = index == self._bridge_index
        missing = new if is_same_bridge else neighbours  # a new bridge has none
        await asyncio.to_thread(_set_neighbours, self._bridge, index, missing, gone)
        self._bridge_index, self.neighbours = index, neighbours

    def _load(self, ports: BackendsByPort, restricted: Sequence[Restriction]) -> None:
        """Write the rules for ``ports``: only the changed forwards if possible, or else the whole table."""
        similar, old_forwards, new_forwards = _regrouped(self._similar, self.ports, ports)
        comments = dict(self._comments)  # a copy, since the kernel may refuse the change
        # 1. The rules to remove, by their comment. A forward without rules has no comment.
        outdated = [comments.pop(forward) for forward in old_forwards - new_forwards if forward in comments]
        # 2. The rules to add, by forward. Afterwards, ``comments`` has all forwards of the new table.
        rules_for = partial(rules_of, refuses=nft.can_reject())
        added = {forward: rules_for(forward) for forward in sorted(new_forwards - old_forwards, key=_comment)}
        for forward, rules in added.items():
            if rules:
                _, comments[forward], _ = rules[0]  # all rules of a forward have the same comment
        # 3. Write. The *guards* skip the DNAT for restricted clients. If they change, the whole table is
        # written. An adopted table is an exception, because ``_change_rules`` replaces its guards anyway.
        guards = restricted_ports.rules(restricted, self._bridge)
        can_change_in_place = self.adopted or restricted == self.restrictions
        if not ports:
            self._table.remove()
        else:
            is_done = False
            if can_change_in_place:
                is_done = self._change_rules(outdated, list(added.values()), guards)
            if not is_done:
                of_each_forward = (added.get(forward) or rules_for(forward) for forward in comments)
                self._write_whole_table([*guards, *itertools.chain.from_iterable(of_each_forward)])
        self._similar, self._comments = similar, comments

    def _write_whole_table(self, rules: Sequence[nft.Rule]) -> None:
        commands = partial(cluster_table, rules, self._addresses)
        try:
            self._table.write(commands(spares_listeners=True))
        except FileNotFoundError:  # the kernel lacks nft_socket, so only the daemon notices listeners
            self._table.write(commands(spares_listeners=False))

    def _change_rules(
        self, outdated: Sequence[str], new: Sequence[Sequence[nft.Rule]], guards: Sequence[nft.Rule]
    ) -> bool:
        """Remove the rules with the ``outdated`` comments, and add the rules of each ``new`` forward.

        Returns False if the whole table must be written instead.
        """
        if not self.adopted:
            return self._table.change_rules(outdated, itertools.chain(*new))
        # This is the first change, so ``new`` has all forwards. Keep each of the previous daemon's forwards
        # whose rules are all there, with the same digest. Replace all other rules, even the common ones.
        found = self._table.adopt()  # the number of rules with each comment
        wanted = Counter(comment for rules in new for _, comment, _ in rules)
        kept = {comment for comment, count in wanted.items() if found[comment] == count}
        missing = [rule for rules in new for rule in rules if rule[1] not in kept]  # rule[1]: its comment
        common = [*guards, *_common_rules(self._addresses, spares_listeners=True)]
        with suppress(FileNotFoundError):  # a chain is missing, or the kernel cannot look for sockets
            if kept:
                return self._table.change_rules(found.keys() - kept, [*missing, *common])
        return False

    async def differences(self, complete: bool) -> list[Difference]:
        """See ``reconciler.Part``. Without ``complete``, nothing was notified since the last check."""
        if self.ports and interfaces.index_of(self._bridge) != self._bridge_index:  # it is gone, or new
            return [Difference("firewall", "the ports that all hosts publish", "were removed", self._restore)]
        found = await self._table.differences(complete, self._restore) if self.ports else []
        if complete and not found and self._lost_neighbours():
            what = "the neighbour entries of backends"
            found.append(Difference("firewall", what, "were removed", self._restore, expected=True))
        return found + await self._source_routing.differences(complete)

    def _lost_neighbours(self) -> bool:
        """Whether the backends' permanent neighbour entries have disappeared.

        Checking one entry is enough, because the kernel deletes all neighbours of a link that goes down. An
        entry also counts as lost if a local container's announcement has made it an ordinary one.
        """
        address = next(iter(self.neighbours), None)
        if address is None or self.is_changing:
            return False
        with Rtnl() as rtnl:
            found = rtnl.get(netlink.find_neighbour(self._bridge_index, address))
        return found is None or not found.is_permanent

    async def default_denies(self) -> list[str]:
        """Other firewalls' chains that drop by default, and that published ports bypass. Raises UserError."""
        return await self._firewall.default_denies()

    def rejection(self, port: Port) -> str:
        """The reason and remedy if firewalld rejects the clients of a port; otherwise ""."""
        accepted = self._firewall.strict_forward_ports
        if accepted is None or all(any(number in span for span in accepted) for number in port.numbers):
            return ""
        return (
            "firewalld rejects its clients; set StrictForwardPorts=no in /etc/firewalld/firewalld.conf,"
            " and run `firewall-cmd --reload`"
        )

    def is_gateway_of(self, address: IPv4Address) -> bool:
        """Whether this address is in a container network whose gateway this host is."""
        return any(address in network for network in self._firewall.routed.networks)


def _changed[K](before: Mapping[K, object], after: Mapping[K, object]) -> set[K]:
    """The keys that were added, removed, or given another value."""
    return {key for key, _ in before.items() ^ after.items()}


def _comment(forward: Forward) -> str:
    return f"{_GROUP_COMMENT if forward.group else 'port '}{forward.port}"


def _similarity(port: Port, targets: frozenset[Backend]) -> _Similar:
    """The key that similar ports share.

    A range is similar only to itself, and so is a port whose backends listen on different ports.
    """
    if port.size == 1 and len({target.port for target in targets}) == 1:
        return port._replace(number=0), frozenset((target.address, target.ipv4_only) for target in targets)
    return port, frozenset()


def _regrouped(
    similar: Mapping[_Similar, BackendsByPort], before: BackendsByPort, after: BackendsByPort
) -> tuple[dict[_Similar, BackendsByPort], set[Forward], set[Forward]]:
    """Apply the change from ``before`` to ``after`` to ``similar``, which has the ports by ``_similarity``.

    Returns the updated mapping, the old forwards and the new forwards. Both sets of forwards cover only the
    changed ports and the ports that are similar to them.
    """
    affected: dict[_Similar, dict[Port, frozenset[Backend]]] = {}

    def members(port: Port, targets: frozenset[Backend]) -> dict[Port, frozenset[Backend]]:
        """The ports that are similar to this port, as a copy that may be changed."""
        key = _similarity(port, targets)
        if key not in affected:
            affected[key] = dict(similar.get(key, {}))
        return affected[key]

    for port in _changed(before, after):
        if targets := before.get(port):
            del members(port, targets)[port]
        if targets := after.get(port):
            members(port, targets)[port] = targets
    regrouped: dict[_Similar, BackendsByPort] = {**similar, **affected}
    for key, ports in affected.items():
        if not ports:
            del regrouped[key]
    old = {forward for key in affected for forward in _forwards(similar.get(key, {}))}
    new = {forward for ports in affected.values() for forward in _forwards(ports)}
    return regrouped, old, new


def _forwards(similar: BackendsByPort) -> list[Forward]:
    """A forward for each of these similar ports, or one group if there are at least ``MIN_GROUP``.

    Their ``at`` is only a placeholder, which ``rules_of`` replaces for each IP version.
    """
    if len(similar) < MIN_GROUP:
        return [Forward(port, targets, ANY[4]) for port, targets in similar.items()]
    first = min(similar)
    group = sorted((port.number, next(iter(targets)).port) for port, targets in similar.items())
    return [Forward(first, similar[first], ANY[4], tuple(group))]


def rules_of(forward: Forward, refuses: bool = True) -> list[nft.Rule]:
    """A forward's rules for both IP versions, with their digest in the comments.

    The digest also covers the chains, because a daemon that adopts the table does not rewrite those.
    ``refuses``: reject the clients of an IP version that no backend has. If False, there is no rule for them,
    and they reach a closed port of the host.
    """
    addresses = [ip_address(forward.port.address)] if forward.port.address else ANY.values()
    handled = [at for at in addresses if refuses or reachable_over(at.version, forward.targets)]
    rules = [rule for at in handled for rule in _rules(forward._replace(at=at))]
    digest = hashlib.shake_128(msgspec.json.encode([_CHAINS, retry.CHAINS, retry.SET, rules])).hexdigest(8)
    return [(chain, f"{comment}{_DIGEST}{digest}", expressions) for chain, comment, expressions in rules]


async def move_udp_clients(ports: Mapping[Port, Iterable[Backend]], also_others: bool = False) -> None:
    """Delete the conntrack entries of UDP flows to these ports that go to none of the port's backends.

    The client's next packet then gets a current backend. Otherwise conntrack would keep a flow at its old
    backend for as long as the client sends, even if that backend's port is closed.

    ``also_others``: also delete the flows of all published ports that are not in ``ports``.
    """
    by_number: dict[int, list[Port]] = {}
    for port in ports:
        for number in port.numbers if port.protocol == "udp" else ():
            by_number.setdefault(number, []).append(port)

    def is_misdirected(outside: Place, inside: Place) -> bool | None:
        """Whether a flow to the host's port ``outside`` ends at an ``inside`` that is not its backend.

        Returns None if ``outside`` is not in ``ports``.
        """
        published = [
            port for port in by_number.get(outside.port, ()) if port.is_open_at(str(outside.address))
        ]
        if not published:
            return None
        return not any(
            inside.port - target.port == outside.port - port.number  # the same offset in a range
            and inside.address in (target.address, with_prefix(target.address))
            for port in published
            for target in ports[port]
            if inside.address.version == 4 or not target.ipv4_only
        )

    def work() -> None:
        own = all_addresses()

        def is_wrong(connection: ConntrackEntry) -> bool:
            mark = connection.mark & marks.MASK
            verdict = None  # stays None if the flow is for none of ``ports``
            if connection.original.address in own or connection.original.address.is_loopback:
                verdict = is_misdirected(connection.original, connection.translated)
            elif mark == marks.ROUTED:
                # A container's outbound flow can be masqueraded to the published port. Packets to that port
                # then go to this container as replies, so check the flow in that direction.
                verdict = is_misdirected(connection.seen_as, connection.source)
            if verdict is not None:
                return verdict
            return also_others and mark == marks.PUBLISHED

        forget_udp(is_wrong)

    try:
        if by_number or also_others:
            await asyncio.to_thread(work)
    except OSError as error:
        log.warning("clients of published UDP ports stay where they are until they pause: %s", error)


def loopback_access(bridge: str) -> list[KernelObject]:
    """What this host needs to reach containers through 127.0.0.1 and ::1.

    The kernel must route loopback addresses to the bridge, and accept ::1 in replies from there. Containers
    cannot abuse this: the firewall drops their packets with IPv4 loopback addresses, and the kernel drops
    their packets with ::1.
    """
    found: list[KernelObject] = [Sysctl(f"ipv4/conf/{bridge}/route_localnet", "1")]
    if _has_ipv6(bridge):
        found.append(Route(bridge, IPv6Network("::1"), LOCAL_TABLE))
    return found


def _has_ipv6(bridge: str) -> bool:
    return sysctl.read(f"ipv6/conf/{bridge}/disable_ipv6") == "0"


def _backend_neighbours(index: int) -> set[IPv4Address]:
    """The addresses of containers on isolated networks that have a permanent entry on the bridge."""
    with Rtnl() as rtnl:
        permanent = [entry for entry in rtnl.dump(netlink.list_neighbours(index)) if entry.is_permanent]
    return {
        IPv4Address(ip_address(entry.ip).packed[-4:])  # an IPv6 entry can outlive the IPv4 entry
        for entry in permanent
        if network_of(entry.mac)
    }


def _set_neighbours(
    bridge: str, index: int, neighbours: Mapping[IPv4Address, str], former: Iterable[IPv4Address]
) -> None:
    """Give the bridge permanent neighbour entries for ``neighbours``, and delete the ``former`` entries."""

    def addresses(address: IPv4Address) -> Iterable[IPv4Address | IPv6Address]:
        return (address, with_prefix(address)) if _has_ipv6(bridge) else (address,)

    with Rtnl() as rtnl:
        for address, mac in neighbours.items():
            rtnl.send([netlink.permanent_neighbour(index, ip, mac) for ip in addresses(address)])
        for address in former:
            rtnl.send([netlink.forget_neighbour(index, ip) for ip in addresses(address)])


def table(forwards: Sequence[Forward], own_table: Table, priority: int) -> list[nft.Command]:
    """The commands that replace a table with the ports of one container."""
    rules = [rule for forward in forwards for rule in _rules(forward, is_inet=False)]
    chains = [chain._replace(priority=priority) for chain in _CHAINS]
    return own_table.commands(chains, [*rules, *_hook_rules(own_table.family)])


def cluster_table(
    rules: Sequence[nft.Rule], addresses: Sequence[IPv4Network | IPv6Network], spares_listeners: bool
) -> list[nft.Command]:
    """The commands that replace the table of all hosts' ports. For the options, see ``_hook_rules``."""
    all_rules = [*rules, *_common_rules(addresses, spares_listeners)]
    return PUBLISHED.commands([*_CHAINS, *retry.CHAINS, restricted_ports.CHAIN], all_rules, [retry.SET])


def _common_rules(addresses: Sequence[IPv4Network | IPv6Network], spares_listeners: bool) -> list[nft.Rule]:
    return [*_hook_rules("inet", addresses, spares_listeners), *retry.common_rules()]


def _hook_rules(
    family: str, addresses: Sequence[IPv4Network | IPv6Network] = (), spares_listeners: bool = False
) -> list[nft.Rule]:
    """The base chains' rules, which send connections to this host's addresses to the chain "ports".

    ``addresses``: if not empty, ports are open only in these subnets and at loopback. ``spares_listeners``:
    skip the DNAT for external clients if a local process listens on the port. The process then gets its
    clients immediately, even while no daemon runs.
    """
    # Only local processes may connect to a loopback address. The kernel checks that too late, after the DNAT.
    skipped = [[match(field("ip", "daddr"), prefix(LOOPBACK))]] if family != "ip6" else []
    if spares_listeners:
        skipped.append([IS_LOCAL, HAS_SOCKET])
    rules: list[nft.Rule] = [("prerouting", "", [*matches, RETURN]) for matches in skipped]
    subnets = [
        [match(field(FAMILIES[subnet.version], "daddr"), prefix(subnet))] for subnet in (*addresses, LOOPBACK)
    ]
    destinations = subnets if addresses else [[]]  # the conditions of each jump; [[]]: one jump for all
    rules += [(hook, "", [*only, IS_LOCAL, jump(_PORTS)]) for hook in _HOOKS for only in destinations]
    return rules


def _rules(forward: Forward, is_inet: bool = True) -> Iterable[nft.Rule]:
    """The rules of a forward for the IP version of ``forward.at``. ``is_inet``: the table has both versions.

    Backends with the same port share one rule and its map, because the time to load a table grows with the
    square of the number of its sets and maps.
    """
    published, family = forward.port, FAMILIES[forward.at.version]
    protocol = published.protocol
    arriving = [match(meta("nfproto"), f"ipv{forward.at.version}")] if is_inet else []
    arriving.append(match(field(protocol, "dport"), _numbers(forward)))
    if not forward.at.is_unspecified:
        arriving.append(match(field(family, "daddr"), str(forward.at)))
    elif forward.at.version == 6:
        arriving += [match(field(family, "daddr"), prefix(subnet), "!=") for subnet in _UNREACHABLE]
    targets = reachable_over(forward.at.version, forward.targets)
    if not targets:
        yield _PORTS, _comment(forward), [*arriving, {"reject": _REFUSALS[protocol]}]
        return
    # The client is hashed to a *bucket*, and each backend owns some buckets. With ``affinity``, the hash
    # leaves out the source port, so that all connections of a client reach one backend.
    client = [field(family, "saddr"), *([] if published.affinity else [field(protocol, "sport")])]
    bucket = hashed(client, share_count(len(targets)))
    by_port: dict[int, dict[int, str]] = {}  # for each port in the containers, the address of each bucket
    # For a group, or a port with a range, an address or affinity, a backend's buckets depend only on its
    # address. So a container gets the same buckets on all its ports.
    by_address = published.is_extended or bool(forward.group)
    for target, buckets in hash_buckets(targets, by_address).items():
        address = str(target.address if family == "ip" else with_prefix(target.address))
        by_port.setdefault(target.port, {}).update(dict.fromkeys(buckets, address))
    for port, addresses in by_port.items():
        # The map has only the buckets of this rule's backends. Other clients continue with the next rule. A
        # single backend owns all buckets, and needs no map.
        backend = mapped(bucket, addresses) if len(targets) > 1 else addresses[0]
        dnat = {"dnat": {"family": family, "addr": backend} | _new_port(forward, port)}
        yield _PORTS, _comment(forward), [*arriving, *marks.publish(), dnat]
    # One retry rule serves both IP versions. So it comes with IPv4, unless the port has only one address.
    has_retry_rule = forward.at.version == 4 or published.address
    if protocol == "tcp" and len(targets) > 1 and has_retry_rule:
        yield retry.rule_for(_numbers(forward), _comment(forward))


def _numbers(forward: Forward) -> object:
    """The forward's published port numbers as an nftables value: a set, a range or one number."""
    numbers = forward.port.numbers
    if forward.group:
        return any_of([number for number, _ in forward.group])
    return {"range": [numbers[0], numbers[-1]]} if len(numbers) > 1 else numbers[0]


def _new_port(forward: Forward, inner: int) -> dict[str, object]:
    """The "port" argument of the DNAT statement; empty if a range keeps its numbers.

    ``inner``: the port in the containers that corresponds to the forward's first port.
    """
    port = forward.port
    if port.size == 1 and not forward.group:
        return {"port": inner}
    if port.size > 1 and inner == port.number:
        return {}
    pairs = forward.group or zip(port.numbers, itertools.count(inner))  # (published, in the containers)
    return {"port": mapped(field(port.protocol, "dport"), dict(pairs))}
