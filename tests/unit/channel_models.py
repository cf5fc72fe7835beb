"""Each gossip channel behind one interface, with the changes that hosts make to it."""

from abc import ABC, abstractmethod
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from random import Random
from typing import Any
from unittest.mock import Mock

from announcements import describe

from testlib.multicast_groups import group_of
from tulle.datapath.multicast.channel import GroupChannel
from tulle.instant import Instant
from tulle.mesh.channel import Channel
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.networks.channel import NetworkChannel
from tulle.networks.host_advertisements import (
    HostAdvertisements,
    has_isolated_address,
    has_shared_address,
    uses_network,
)
from tulle.networks.network import Network
from tulle.node.keys import PublicKeys
from tulle.node.versions import PeerVersions
from tulle.resources.containers.channel import MIN_TOMBSTONES, ContainersChannel
from tulle.resources.containers.record import Claim, ClaimKind, ContainerRecord, HostRecord

NOW = Instant(1000.0, 1_700_000_000.0)
READER = PeerName(9)
AUTHORS = [PeerName(1), PeerName(2), PeerName(3)]
ALL = [*AUTHORS, READER]
RANGE = IPv4Network("10.32.0.0/28")


class Kind(ABC):
    """One kind of state: how to make those who hold it, and what they say."""

    @abstractmethod
    def reader(self) -> Any:
        """Somebody who says nothing of its own."""

    @abstractmethod
    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        """Something new of one author."""

    @abstractmethod
    def everything(self, reader: Any) -> list[bytes]:
        """All that a reader knows, in the same form for the same knowledge."""

    @abstractmethod
    def hear(self, reader: Any, payload: bytes) -> bool:
        """Whether anything of this was news."""


class OfChannel(Kind):
    """Those that the mesh knows as a ``Channel``; the authors are of the same kind."""

    def __init__(self) -> None:
        self.authors = {name: self.make(name) for name in AUTHORS}

    @abstractmethod
    def make(self, name: PeerName) -> Any:
        """A channel of this peer."""

    def reader(self) -> Channel:
        made: Channel = self.make(READER)
        return made

    def everything(self, reader: Channel) -> list[bytes]:
        return reader.encode_all("weave", NOW)

    def hear(self, reader: Channel, payload: bytes) -> bool:
        return bool(reader.merge("weave", payload, AUTHORS[0], False, NOW).fresh)


class Groups(OfChannel):
    """Who listens to which multicast."""

    def make(self, name: PeerName) -> GroupChannel:
        made = GroupChannel(name)
        made.known_peers(frozenset(ALL))
        return made

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        wanted = {group_of(IPv4Address("239.1.1.0") + rng.randrange(4)) for _ in range(rng.randrange(3))}
        self.authors[author].want(wanted, "", NOW)
        self.authors[author].tick(Instant(NOW.mono + 10, NOW.wall))
        return self.everything(self.authors[author])


class Keys(OfChannel):
    """Public keys: an author has another in each of its lives."""

    def make(self, name: PeerName, seed: int = 1) -> PublicKeys:
        made = PublicKeys(name, 7, 1376, Random(seed), Mock())
        made.known_peers({one: PeerSummary(one, "", 7, 1, None, ()) for one in ALL})
        return made

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        before = self.everything(self.authors[author])
        self.authors[author] = self.make(author, rng.getrandbits(32))
        for payload in before:
            self.hear(self.authors[author], payload)
        return self.everything(self.authors[author])


class Networks(OfChannel):
    """Networks that come and go, even while a host has containers on them."""

    def make(self, name: PeerName) -> NetworkChannel:
        made = NetworkChannel(name)
        made.hosts.known_peers(frozenset(ALL))
        return made

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        channel, name = self.authors[author], rng.choice(("shop", "blog"))
        there = channel.find(name)
        if there is None:
            channel.create(Network(name=name, subnet=""), NOW)
        elif rng.random() < 0.5:
            addresses = {there.id: [there.range[rng.randrange(9)]]} if rng.random() < 0.5 else {}
            describe(channel, [there] if rng.random() < 0.5 else [], [], addresses)
        elif not channel.hosts.users(there):
            channel.remove(there, NOW)
        return self.everything(channel)


class Notes(OfChannel):
    """What hosts say of their containers."""

    def make(self, name: PeerName) -> HostAdvertisements:
        made = HostAdvertisements(name)
        made.known_peers(frozenset(ALL))
        return made

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        notes = self.authors[author]
        given = [IPv4Interface((rng.randrange(1 << 24, 1 << 32), rng.randrange(8, 25)))]
        used = [Network(name=f"n{rng.randrange(9)}", subnet="10.1.0.0/24")]
        facts = [has_isolated_address(used[0].id, one.ip) for one in given]
        notes.advertise("", [uses_network(used[0]), *facts, *map(has_shared_address, given)])
        return self.everything(notes)


class Versions(OfChannel):
    """Versions of tulle: an author may be replaced by another one in each of its lives."""

    def make(self, name: PeerName, version: str = "1") -> PeerVersions:
        made = PeerVersions(name, 7, version)
        made.known_peers({one: PeerSummary(one, "", 7, 1, None, ()) for one in ALL})
        return made

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        before = self.everything(self.authors[author])
        self.authors[author] = self.make(author, f"{rng.randrange(9)}")
        for payload in before:
            self.hear(self.authors[author], payload)
        return self.everything(self.authors[author])


class Names(OfChannel):
    """Names that come and go."""

    def make(self, name: PeerName) -> Nameserver:
        made = Nameserver(name, "tulle.internal")
        made.known_peers(frozenset(ALL))
        return made

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        server, container = self.authors[author], f"c{rng.randrange(3)}"
        if rng.random() < 0.4:
            server.container_gone(container, NOW)
        else:
            server.add(container, rng.choice(("web", "db")), RANGE[1 + rng.randrange(3)], NOW)
        server.collect()
        server.written()
        return self.everything(server)


class Containers(OfChannel):
    """Containers and claims that come and go, at times so many that the author raises its floor."""

    def make(self, name: PeerName) -> ContainersChannel:
        return ContainersChannel(HostRecord(host=name))

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        channel, ident, choice = self.authors[author], f"c{rng.randrange(3)}", rng.randrange(7)
        claim = Claim(kind=ClaimKind.DATA, project="shop", subject=ident, generation=rng.randrange(3))
        channel.outbox.clear()
        if choice < 2:
            channel.put(ContainerRecord(id=ident, name=rng.choice(("web", "db"))))
        elif choice == 2:
            channel.remove(ident)
        elif choice == 3:
            channel.claim(claim)
        elif choice == 4:
            channel.release(claim)
        elif choice == 5:
            for number in range(MIN_TOMBSTONES + 1):
                channel.put(ContainerRecord(id=f"job{number}"))
                channel.remove(f"job{number}")
        else:
            return self.everything(channel)
        return [
            payload
            for sent in channel.outbox[-3:]
            for payload in channel.encode_some("weave", sent.keys, NOW)
        ]
