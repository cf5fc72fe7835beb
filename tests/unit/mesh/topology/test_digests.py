"""Topology digests: equal for equal topologies, and answered when a description is missing."""

from dataclasses import replace

from mesh.builders import summary
from mesh.stage import Stage
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.digests import CHANNEL, REPLY_INTERVAL_SECONDS, DigestReplies, digest
from tulle.mesh.topology.topology import placeholder
from tulle.mesh.wire_protocol import GossipMessage

TWO = PeerName(2)


def test_the_digest_ignores_order_and_placeholders() -> None:
    one, two = summary(1, 2), summary(2, 1)
    assert digest([one, two]) == digest([two, one, placeholder(PeerName(3))])


def test_version_uid_and_short_id_change_the_digest() -> None:
    one = summary(1)
    others = [replace(one, version=one.version + 1), replace(one, uid=one.uid + 1), replace(one, short_id=77)]
    assert len({digest([peer]) for peer in (one, *others)}) == 4
    assert digest([one]) != digest([one, summary(2)])
    assert digest([replace(one, short_id=None)]) != digest([replace(one, short_id=0)])


def test_a_difference_in_a_quiet_mesh_is_answered_at_a_limited_rate() -> None:
    replies = DigestReplies()
    assert replies.must_reply(TWO, True, 100.0)
    assert not replies.must_reply(TWO, True, 100.1)
    assert replies.must_reply(PeerName(3), True, 100.1)
    assert replies.must_reply(TWO, True, 100.0 + REPLY_INTERVAL_SECONDS)


def test_when_the_topology_has_changed_all_are_answered_again() -> None:
    replies = DigestReplies()
    assert replies.must_reply(TWO, True, 100.0)
    replies.reset()
    assert replies.must_reply(TWO, True, 100.1)


def test_during_changes_only_a_repeated_difference_is_answered() -> None:
    replies = DigestReplies()
    assert not replies.must_reply(TWO, False, 100.0)
    assert replies.must_reply(TWO, False, 130.0)
    assert not replies.must_reply(TWO, False, 160.0)
    replies.matches(TWO)
    assert not replies.must_reply(TWO, False, 190.0)


def test_tulle_peers_get_digests_and_others_complete_descriptions() -> None:
    stage = Stage()
    natives, other = stage.meet(2), stage.meet(3, is_tulle=False)
    stage.pass_time(10)
    stage.sent(natives)
    stage.sent(other)
    stage.pass_time(40)
    assert {1, 2, 3} <= set(stage.told(other))
    gossip = [one for one in stage.sent(natives) if isinstance(one, GossipMessage)]
    assert {one.payload for one in gossip if one.channel == CHANNEL} == {digest(stage.mesh.peers().values())}


def test_a_peer_that_lacks_something_gets_everything() -> None:
    stage = Stage()
    link = stage.meet(2)
    stage.pass_time(10)
    stage.sent(link)
    stage.give(link, GossipMessage(CHANNEL, TWO, digest(stage.mesh.peers().values())))
    assert not stage.told(link)
    stage.give(link, GossipMessage(CHANNEL, TWO, digest([summary(2)])))
    assert set(stage.told(link)) == {1, 2}


def test_a_weave_net_peer_cannot_request_everything_by_digest() -> None:
    stage = Stage()
    link = stage.meet(2, is_tulle=False)
    stage.pass_time(10)
    stage.sent(link)
    stage.give(link, GossipMessage(CHANNEL, TWO, b"anything"))
    assert not stage.told(link)
