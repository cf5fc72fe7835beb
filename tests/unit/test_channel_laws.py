"""Laws that every channel must obey for any sender, order and repetition of messages.

For each kind there are *authors*, who say ever new things, and *readers*, who hear some of them, from the
authors or from each other. Merging loses nothing and never goes back; what a reader has heard, alone or as
part of what another knows, is no news to it; and readers who have heard the same know the same.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, ClassVar

import pytest
from channel_models import (
    ALL,
    AUTHORS,
    NOW,
    RANGE,
    READER,
    Containers,
    Groups,
    Keys,
    Kind,
    Names,
    Networks,
    Notes,
    OfChannel,
    Versions,
)
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from tulle.ipam import weave
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import IpamConfig
from tulle.ipam.ring import Ring
from tulle.mesh.peer_summary import ConnectionSummary, PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.encoding import Descriptions
from tulle.mesh.topology.topology import Topology
from tulle.resources.channel import ID_SIZE, PublishedPort, SettingsChannel

pytestmark = pytest.mark.slow

BOUNDS = int(RANGE.network_address), int(RANGE.broadcast_address) + 1
READERS = range(3)


class Settings(OfChannel):
    """What users set on all hosts, and remove again."""

    added = 0

    def make(self, name: PeerName) -> SettingsChannel:
        return SettingsChannel()

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        channel, setting = self.authors[author], PublishedPort("tcp", 443, rng.choice(("web", "api")), 80)
        if setting in channel.all():
            channel.remove(setting)
        else:
            self.added += 1  # ids are never used twice, but Hypothesis repeats random bytes
            channel.add(rng.randbytes(1) + self.added.to_bytes(ID_SIZE - 1), setting)
        return self.everything(channel)


class Rings(OfChannel):
    """Who owns which addresses: each author gives away what it has, and says how much is free."""

    def make(self, name: PeerName) -> Allocator:
        allocator = Allocator(IpamConfig(name, 7, RANGE, RANGE), Random(1))
        if name != READER:
            allocator.merge("weave", _written(Ring(*BOUNDS).divide(AUTHORS)), READER, False, NOW)
        return allocator

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        allocator, heir = self.authors[author], rng.choice(AUTHORS)
        ring, owned = allocator.ring, allocator.ring.owned_ranges(author)
        if owned and heir != author:
            ring = ring.grant(rng.choice(owned), heir)
        ring = ring.report_free(author, lambda piece: rng.randrange(piece.size + 1))
        self.hear(allocator, _written(ring))
        return [_written(ring)]

    def everything(self, reader: Allocator) -> list[bytes]:
        return [_written(reader.ring)] if reader.ring.entries else []


class Peers(Kind):
    """The topology, in the form that peers of our kind use."""

    def __init__(self) -> None:
        self.versions = dict.fromkeys(AUTHORS, 1)

    def reader(self) -> Topology:
        return Topology(PeerSummary(READER, "reader", 7, 1, 9, ()))

    def say(self, author: PeerName, rng: Random) -> list[bytes]:
        self.versions[author] += rng.randrange(1, 3)
        others = rng.sample([one for one in ALL if one != author], rng.randrange(3))
        links = tuple(ConnectionSummary(one, "192.0.2.1:6783", True, rng.random() < 0.5) for one in others)
        peer = PeerSummary(author, "", 7, self.versions[author], author, links)
        return [Descriptions({}).encode([peer])]

    def everything(self, reader: Topology) -> list[bytes]:
        known = sorted(reader.peers.items())
        said = [peer for name, peer in known if name != READER and name not in reader.placeholders]
        return [Descriptions({}).encode(said)]

    def hear(self, reader: Topology, payload: bytes) -> bool:
        return bool(reader.merge(Descriptions(reader.peers).decode(payload)).fresh)


def _written(ring: Ring) -> bytes:
    return weave.encode_state(weave.State({}, None, ring), READER, NOW.wall)


class Laws(RuleBasedStateMachine):
    """Authors say things; readers hear them from anybody, late, twice, or never until the end."""

    kind_of_state: ClassVar[type[Kind]]

    def __init__(self) -> None:
        super().__init__()
        self.kind = self.kind_of_state()
        self.readers = [self.kind.reader() for _ in READERS]
        self.said: list[bytes] = []

    @rule(author=st.sampled_from(AUTHORS), rng=st.randoms(use_true_random=False))
    def says(self, author: PeerName, rng: Random) -> None:
        self.said += self.kind.say(author, rng)

    @precondition(lambda self: self.said)
    @rule(reader=st.sampled_from(READERS), which=st.integers(0, 1000))
    def hears(self, reader: int, which: int) -> None:
        self._hear(reader, [self.said[which % len(self.said)]])

    @rule(reader=st.sampled_from(READERS), other=st.sampled_from(READERS))
    def hears_all_that_another_knows(self, reader: int, other: int) -> None:
        self._hear(reader, self.kind.everything(self.readers[other]))

    @invariant()
    def nobody_hears_news_from_itself(self) -> None:
        for reader in self.readers:
            assert not any(self.kind.hear(reader, payload) for payload in self.kind.everything(reader))

    def teardown(self) -> None:
        orders: list[Sequence[bytes]] = [self.said, self.said[::-1], sorted(self.said)]
        for reader, order in zip(self.readers, orders, strict=True):
            for payload in order:
                self.kind.hear(reader, payload)
        assert len({tuple(self.kind.everything(reader)) for reader in self.readers}) == 1

    def _hear(self, number: int, payloads: list[bytes]) -> None:
        """Once it is heard it is no news, and nor is what the reader knew before."""
        reader = self.readers[number]
        before = self.kind.everything(reader)
        for payload in payloads:
            self.kind.hear(reader, payload)
        after = self.kind.everything(reader)
        assert not any(self.kind.hear(reader, payload) for payload in [*payloads, *before])
        assert self.kind.everything(reader) == after


_PROFILE = settings(max_examples=40, stateful_step_count=25, deadline=None)


def _laws_of(kind: type[Kind]) -> Any:
    machine = type(f"LawsOf{kind.__name__}", (Laws,), {"kind_of_state": kind})
    machine.TestCase.settings = _PROFILE  # type: ignore[attr-defined]
    return machine.TestCase  # type: ignore[attr-defined]


TestContainers = _laws_of(Containers)
TestGroups = _laws_of(Groups)
TestKeys = _laws_of(Keys)
TestNetworks = _laws_of(Networks)
TestNotes = _laws_of(Notes)
TestNames = _laws_of(Names)
TestSettings = _laws_of(Settings)
TestVersions = _laws_of(Versions)
TestRings = _laws_of(Rings)
TestPeers = _laws_of(Peers)
