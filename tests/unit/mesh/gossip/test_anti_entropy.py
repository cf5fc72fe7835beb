"""Anti-entropy with digests: equal states cost little, and missing records still arrive."""

import pytest

from mesh.stage import RecordingChannel, Stage
from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Keys
from tulle.mesh.gossip.anti_entropy import CHANNEL
from tulle.mesh.gossip.router import COMPARE_DELAY_SECONDS, PERIOD_SECONDS
from tulle.mesh.mesh_events import CloseLink, LinkId, Log
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import GossipMessage, Message

PEER = PeerName(2)


class Coloured(RecordingChannel):
    """A channel that can be compared; a digest is the number of colours, a fine one all of them."""

    def digest(self, fine: bool, now: Instant) -> bytes:
        return b",".join(sorted(self.state)) if fine else b"%d" % len(self.state)

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        if fine:
            return frozenset(self.state - set(theirs.split(b",")))
        return NO_KEYS if theirs == self.digest(False, now) else None


def _stage(is_tulle: bool = True) -> tuple[Stage, Coloured, LinkId]:
    channel = Coloured()
    stage = Stage(channels=(channel,))
    link = stage.meet(2, is_tulle=is_tulle)
    stage.pass_time(10)
    channel.state |= {b"red", b"blue"}
    stage.sent(link)
    return stage, channel, link


def _gossip(messages: list[Message]) -> list[tuple[str, bytes]]:
    return [
        (message.channel, message.payload)
        for message in messages
        if isinstance(message, GossipMessage) and message.channel in ("colours", CHANNEL)
    ]


def _digest(digest: bytes, fine: bool = False) -> GossipMessage:
    return GossipMessage(CHANNEL, PEER, bytes((fine, 7)) + b"colours" + digest)


def test_tulle_peers_get_digests_and_others_complete_states() -> None:
    stage, _, link = _stage()
    stage.pass_time(1.5 * PERIOD_SECONDS)
    sent = _gossip(stage.sent(link))
    assert (CHANNEL, b"\0\x07colours2") in sent
    assert ("colours", b"red") not in sent
    stage, _, link = _stage(is_tulle=False)
    stage.pass_time(1.5 * PERIOD_SECONDS)
    assert ("colours", b"red") in _gossip(stage.sent(link))


def test_a_difference_is_located_with_a_fine_digest_and_then_sent() -> None:
    stage, _, link = _stage()
    stage.give(link, _digest(b"1"))
    assert _gossip(stage.sent(link)) == [(CHANNEL, b"\1\x07coloursblue,red")]
    stage.give(link, _digest(b"red", fine=True))
    assert _gossip(stage.sent(link)) == [("colours", b"blue")]


def test_equal_digests_get_no_reply() -> None:
    stage, _, link = _stage()
    stage.give(link, _digest(b"2"))
    assert not _gossip(stage.sent(link))


def test_the_host_that_began_a_comparison_asks_once_for_what_it_lacks() -> None:
    stage, _, link = _stage()
    stage.give(link, _digest(b"blue,green,red", fine=True))
    assert _gossip(stage.sent(link)) == [(CHANNEL, b"\1\x07coloursblue,red")]
    stage.give(link, _digest(b"blue,red", fine=True))
    assert not _gossip(stage.sent(link))


def test_differences_are_not_answered_again_immediately() -> None:
    stage, _, link = _stage()
    stage.give(link, _digest(b"1"))
    stage.sent(link)
    stage.give(link, _digest(b"1"))
    assert not _gossip(stage.sent(link))


def test_a_difference_is_ignored_while_changes_are_in_flight() -> None:
    stage, _, link = _stage()
    stage.give(link, GossipMessage("colours", PEER, b"green"))
    stage.sent(link)
    stage.give(link, _digest(b"1"))
    assert not _gossip(stage.sent(link))


def test_channels_without_digests_are_compared_by_a_hash_of_their_state() -> None:
    channel = RecordingChannel()
    stage = Stage(channels=(channel,))
    link = stage.meet(2)
    stage.pass_time(10)
    stage.sent(link)
    channel.state |= {b"red", b"blue"}
    stage.pass_time(1.5 * PERIOD_SECONDS)
    (payload,) = {payload for _, payload in _gossip(stage.sent(link)) if b"colours" in payload}
    stage.give(link, GossipMessage(CHANNEL, PEER, payload))
    assert not _gossip(stage.sent(link))
    stage.give(link, _digest(b"another"))
    assert _gossip(stage.sent(link)) == [("colours", b"blue"), ("colours", b"red")]


def test_digests_of_channels_that_we_do_not_have_are_ignored() -> None:
    stage, _, link = _stage()
    stage.give(link, GossipMessage(CHANNEL, PEER, b"\0\x07unknown"))
    assert not _gossip(stage.sent(link))
    assert not [event for event in stage.mesh.collect() if isinstance(event, CloseLink)]


@pytest.mark.parametrize("payload", [b"", b"\0", b"\2\0", b"\0\x05abc", b"\0\x01\xff"])
def test_an_invalid_digest_is_dropped_and_logged(payload: bytes) -> None:
    """A neighbour without digests may have passed it on."""
    stage, _, link = _stage()
    stage.give(link, GossipMessage(CHANNEL, PEER, payload))
    (event,) = stage.mesh.collect()
    assert isinstance(event, Log)
    assert event.level == "warning"


def test_tulle_peers_compare_soon_after_the_topology_has_changed() -> None:
    """A broadcast may have missed somebody meanwhile."""
    stage, _, link = _stage()
    stage.meet(3)
    stage.pass_time(COMPARE_DELAY_SECONDS / 2)
    assert not _gossip(stage.sent(link))
    stage.pass_time(COMPARE_DELAY_SECONDS)
    assert _gossip(stage.sent(link)) == [(CHANNEL, b"\0\x07colours2")]
    stage.pass_time(5)
    assert not _gossip(stage.sent(link))
