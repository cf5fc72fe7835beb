"""The key pairs for relayed traffic change while gossip is late, with real encryption."""

from random import Random
from types import SimpleNamespace

import pytest
from host.sleeve.sleeve_ends import MTU, SMALL, End, addressed
from membership.members_lab import Lab

from tulle.datapath.tables import ShortId
from tulle.host.sleeve.inbound_sessions import MAX_REMEMBERED
from tulle.mesh.links.key_renewal import MAX_KEY_AGE
from tulle.mesh.peername import PeerName
from tulle.node.keys import OVERLAP, PublicKeys

NAMES = {ShortId(number): PeerName(number) for number in (1, 2)}


class Pair:
    def __init__(self) -> None:
        self.lab = Lab(2)
        self.keys = {name: PublicKeys(name, 7, MTU, Random(name), self.lab.hosts[name]) for name in NAMES}
        self.ends = {name: End(name) for name in NAMES}
        for name in NAMES:
            self.keys[name].known_peers(dict.fromkeys(NAMES, SimpleNamespace(uid=7)))
            self.ends[name].names = NAMES
        self.lab.introduce()
        self.wait(0)

    def wait(self, seconds: float) -> None:
        """Without gossip."""
        self.lab.now = self.lab.now.later(seconds)
        for name, keys in self.keys.items():
            keys.tick(self.lab.now)
            for order in keys.collect(self.lab.now):
                self.ends[name].sealed.set_keys(order)

    def gossip(self) -> None:
        self.lab.settle(1)
        self.wait(0)

    def send(self) -> list[list[bytes]]:
        """A frame for each end."""
        return [self.ends[3 - name].send(addressed(SMALL, dst=name, src=3 - name)) for name in NAMES]

    def deliver(self, frames: list[list[bytes]]) -> int:
        for end, parcels in zip(self.ends.values(), frames, strict=True):
            end.got.clear()
            end.take(*parcels)
        return sum(len(end.got) for end in self.ends.values())


@pytest.mark.parametrize("renewing", [(1,), (1, 2)])
def test_no_frame_is_lost_or_repeated_whenever_gossip_arrives(renewing: tuple[int, ...]) -> None:
    pair = Pair()
    for _ in range(3):
        overtaken = pair.send()
        assert all(pair.keys[name].renew(pair.lab.now) for name in renewing)
        pair.wait(0)
        early = pair.send()
        assert pair.deliver(early) == 2
        pair.gossip()
        assert pair.deliver(pair.send()) == pair.deliver(overtaken) == 2
        assert pair.deliver(early) == pair.deliver(overtaken) == 0
        pair.wait(OVERLAP)
        assert pair.deliver(early) == pair.deliver(overtaken) == 0


def test_after_a_day_neither_old_frames_nor_old_private_keys_are_of_use() -> None:
    pair = Pair()
    recorded, keys = pair.send(), pair.keys[1]
    leaked = {keys._private.current, keys._private.next}
    for _ in range(2):
        assert keys.next_deadline() <= pair.lab.now.mono + MAX_KEY_AGE
        pair.wait(MAX_KEY_AGE)
        pair.gossip()
        pair.wait(OVERLAP)
        assert pair.deliver(recorded) == 0
        assert pair.deliver(pair.send()) == 2
    assert not leaked & {keys._private.previous, keys._private.current, keys._private.next}


@pytest.mark.slow
def test_many_sessions_renew_the_key_before_any_is_forgotten() -> None:
    pair = Pair()
    receiver = pair.ends[2].sealed
    for _ in range(MAX_REMEMBERED // 2):
        pair.ends[1].sealed.path_lost(3)
        assert pair.deliver(pair.send()) == 2
    assert receiver.needs_new_key()
    assert [pair.keys[2].renew(pair.lab.now) for _ in range(2)] == [True, False]
    pair.gossip()
    assert not receiver.needs_new_key()
    pair.wait(OVERLAP)
    assert not receiver._inbound
