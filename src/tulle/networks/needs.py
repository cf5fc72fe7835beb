"""Tracks which hosts need each isolated network, so that a network in use is not removed.

A host needs the networks on which it has containers, running or stopped. It lists them in its advertisements
(notes), but these disappear with its daemon while its containers keep running. So all hosts store the last
needs of the others. The stored needs of an absent host apply until it returns. They are deleted when it has
left or was removed, which shows in that it is not a member and owns no addresses.

The host's private routes are stored with its needs, so that both sides of a partition avoid the same subnets.
They then choose the same subnet for a new network.
"""

import math
from collections.abc import Container, Iterable, Set
from ipaddress import IPv4Network

import msgspec

from tulle.events import Save
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.networks.host_advertisements import HostAdvertisements
from tulle.networks.lifecycle import Need, Removal, prevents
from tulle.networks.network import Network, is_id

KIND = "network-needs"

MAX_NEEDS = 4096
"""Maximum number of stored needs of one host. It equals the number of networks that a host can create."""

MAX_ROUTES = 64
"""Maximum number of stored routes of one host. The widest are kept, because they matter most."""

NOTES_TIMEOUT = 5.0
"""Seconds to wait for the notes of a host that has returned. After that, it is assumed to have none."""


class HostNeeds(msgspec.Struct, frozen=True):
    """The stored record of what one host last advertised."""

    peer: PeerName
    running: frozenset[str] = frozenset()  # the IDs of the networks on which it has running containers
    stopped: frozenset[str] = frozenset()  # the IDs of the networks on which it has only stopped containers
    routes: frozenset[str] = frozenset()  # the subnets of its routes


def _bounded(peer: PeerName, running: Set[str], stopped: Set[str], routes: Set[IPv4Network]) -> HostNeeds:
    """A host's needs, limited to ``MAX_NEEDS`` valid IDs, because it can advertise anything. Networks with
    running containers take precedence.
    """
    kept = frozenset([*filter(is_id, sorted(running)), *filter(is_id, sorted(stopped))][:MAX_NEEDS])
    widest = sorted(routes, key=lambda route: (route.prefixlen, route))[:MAX_ROUTES]
    return HostNeeds(
        peer, kept.intersection(running), kept.intersection(stopped), frozenset(map(str, widest))
    )


def restored_needs(records: Iterable[tuple[str, str, bytes]]) -> list[HostNeeds]:
    return [msgspec.json.decode(value, type=HostNeeds) for kind, _, value in records if kind == KIND]


class NetworkNeeds:
    """Combines the current notes of connected hosts with the stored needs of absent hosts.

    Another host with stored needs is in one of three states:

        absent     not in ``_connected``            its stored needs apply, as ``Need.ABSENT``
        awaited    connected, but without notes     the same, until its notes arrive or ``NOTES_TIMEOUT`` ends
        present    connected, and not awaited       its notes apply, and are copied to its stored needs
    """

    def __init__(self, me: PeerName, hosts: HostAdvertisements, stored: Iterable[HostNeeds] = ()) -> None:
        self._me, self._hosts = me, hosts
        self._last = {needs.peer: needs for needs in stored}  # what each other host advertised last
        # The arguments of the last ``update``. None makes the first call see a change.
        self._connected: Set[PeerName] = frozenset()
        self._owners: Set[PeerName] | None = None
        self._members: Container[PeerName] = ()
        self._awaited: dict[PeerName, float] = {}
        """The deadlines for the notes of hosts that have returned."""
        self._unsaved: list[Save] = []  # the next ``update`` returns them, including those from ``tick``
        self.changes = 0
        """Increases whenever the stored needs change."""

    def of(self, network: Network) -> dict[PeerName, Need]:
        """The hosts that need this network, each with its reason."""
        needs = dict.fromkeys(self._hosts.with_containers(network), Need.STOPPED)
        needs |= dict.fromkeys(self._hosts.users(network), Need.RUNNING)
        for peer, last in self._last.items():
            is_absent = peer not in self._connected or peer in self._awaited
            if is_absent and (network.id in last.running or network.id in last.stopped):
                needs[peer] = Need.ABSENT
        return needs

    def preventing(self, network: Network, removal: Removal = Removal.BY_NAME) -> dict[PeerName, Need]:
        """The hosts whose need keeps this network in the cluster, although a user has removed its copy.

        ``removal`` is the user's command. With the default, stopped containers of present hosts are ignored.
        """
        return {peer: need for peer, need in self.of(network).items() if prevents(need, removal)}

    def is_needed_elsewhere(self, network: Network) -> bool:
        return bool(self.of(network).keys() - {self._me})

    def running(self, network: Network) -> set[PeerName]:
        """The hosts with running containers on a network, now or when they were last connected."""
        remembered = (peer for peer, last in self._last.items() if network.id in last.running)
        return {*self._hosts.users(network), *remembered}

    def last_routes(self) -> set[IPv4Network]:
        """The routes that the other hosts have now, or had when they were last connected."""
        return set(map(IPv4Network, {route for last in self._last.values() for route in last.routes}))

    # -- calls of the node

    def update(
        self, connected: Set[PeerName], owners: Set[PeerName], now: Instant, members: Container[PeerName] = ()
    ) -> list[Save]:
        """Update the stored needs from the hosts' advertisements (notes), and return the records to save.

        ``owners``: the hosts that own a part of the address range. ``members``: the permanent hosts of an
        encrypted cluster, which may own nothing while Docker chooses their addresses. The three collections
        are compared by identity, so pass the same objects until they change.
        """
        changed = self._hosts.changed_needs()
        if connected is not self._connected or owners is not self._owners or members is not self._members:
            changed |= connected - self._connected  # the hosts that have just connected
            self._connected, self._owners, self._members = connected, owners, members
            for peer in self._last.keys() - connected - owners:
                if peer not in members:
                    self._remember(HostNeeds(peer))  # it has left: delete its needs
            self._awaited = {peer: deadline for peer, deadline in self._awaited.items() if peer in connected}
        for peer in sorted((changed & connected) - {self._me}):
            if self._hosts.has_notes(peer):
                self._read_notes(peer)
            elif peer in self._last:
                self._awaited[peer] = now.mono + NOTES_TIMEOUT
        unsaved, self._unsaved = self._unsaved, []
        return unsaved

    def tick(self, now: Instant) -> None:
        """Stop waiting for the notes of returned hosts after ``NOTES_TIMEOUT``."""
        for peer in [peer for peer, deadline in self._awaited.items() if deadline <= now.mono]:
            self._read_notes(peer)

    def next_deadline(self) -> float:
        return min(self._awaited.values(), default=math.inf)

    def _read_notes(self, peer: PeerName) -> None:
        """Replace a host's stored needs by what its notes say. A host without notes needs nothing."""
        if self._awaited.pop(peer, None) is not None:  # its needs no longer count as ABSENT
            self.changes += 1
        running, with_containers = self._hosts.networks_of(peer)
        self._remember(_bounded(peer, running, with_containers - running, self._hosts.routes_of(peer)))

    def _remember(self, needs: HostNeeds) -> None:
        """Store a host's needs if they have changed. Empty needs delete its record."""
        nothing = HostNeeds(needs.peer)
        if needs == self._last.get(needs.peer, nothing):
            return
        self.changes += 1
        if needs == nothing:
            del self._last[needs.peer]
            self._unsaved.append(Save(KIND, str(needs.peer), None))
        else:
            self._last[needs.peer] = needs
            self._unsaved.append(Save(KIND, str(needs.peer), msgspec.json.encode(needs, order="sorted")))
