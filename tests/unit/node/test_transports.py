"""Which transport takes the frames of a link."""

from node.world import FakeTransport
from tulle.datapath.tables import ShortId, TransportKind
from tulle.datapath.transport import Answered, Established, Lost, SendControl, Silent, TransportState
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkDown, LinkId, LinkUp
from tulle.mesh.peername import PeerName
from tulle.node.transport_choice import GRACE, NEW_LINK_TIMEOUT
from tulle.node.transports import (
    MTU_CHECK_INTERVAL,
    NoTransportYet,
    PathMtuIncreased,
    TransportChanged,
    Transports,
)

NOW = Instant(1.0, 1.0)
SETTLED = NOW.later(GRACE)
LINK, PEER = LinkId(7), PeerName(2)


def up(*transports: str, key: bytes | None = None, trusted: bool = False) -> LinkUp:
    return LinkUp(LINK, PEER, "10.0.0.2", "10.0.0.1", True, 5, transports, key, trusted, True)


class Two:
    """A fast transport and a slow one, and one link that both ends can do either on."""

    def __init__(self) -> None:
        self.fast, self.slow = FakeTransport("fast"), FakeTransport("slow")
        self.fast.works = self.slow.works = False
        self.both = Transports([self.fast, self.slow])
        self.both.link_up(up("fast", "slow"), ShortId(3), NOW)
        assert self.both.collect(NOW) == []

    def choices(self) -> list[tuple[str | None, str]]:
        happened = [event for _, event in self.both.collect(SETTLED)]
        return [(event.transport, event.reason) for event in happened if isinstance(event, TransportChanged)]


def test_the_best_working_transport_is_chosen_and_the_next_best_when_it_fails() -> None:
    two = Two()
    two.slow.events = [Established(LINK, 1200)]
    assert two.choices() == [("slow", "full-size frames pass (mtu 1200)")]
    two.fast.events = [Established(LINK, 1376)]
    assert two.choices() == [("fast", "full-size frames pass (mtu 1376)")]
    two.fast.events = [Lost(LINK, "blocked")]
    assert two.choices() == [("slow", "blocked")]
    two.slow.events = [Lost(LINK, "blocked too")]
    assert two.choices() == [(None, "blocked too")]
    assert two.both.kind(LINK) is None


def test_a_worse_transport_coming_or_going_changes_nothing() -> None:
    two = Two()
    two.fast.events = [Established(LINK, 1376)]
    assert len(two.choices()) == 1
    two.slow.events = [Established(LINK, 1200), Lost(LINK, "gone")]
    assert two.choices() == []
    assert two.both.kind(LINK) is TransportKind.VXLAN


def test_if_one_transport_does_not_answer_the_others_are_tested() -> None:
    two = Two()
    two.fast.events = [Established(LINK, 1376), Silent(LINK)]
    assert len(two.choices()) == 1
    assert (two.fast.doubted, two.slow.doubted) == ([], [LINK])
    two.both.link_down(LinkDown(LINK, PEER, "over"), NOW)
    two.fast.events = [Silent(LINK)]
    assert two.choices() == []


def test_a_new_link_without_a_working_transport_is_reported() -> None:
    two = Two()
    at = NOW.later(NEW_LINK_TIMEOUT)
    assert two.both.next_deadline() <= at.mono
    two.both.tick(at)
    assert [event for _, event in two.both.collect(at)] == [NoTransportYet(LINK)]
    two.both.tick(at.later(10))
    assert two.both.collect(at.later(10)) == []


def test_an_increased_path_mtu_is_detected() -> None:
    two = Two()

    def noticed(seconds: float) -> list[LinkId]:
        now = Instant(NOW.mono + seconds, 1.0)
        return [event.link for _, event in two.both.collect(now) if isinstance(event, PathMtuIncreased)]

    two.fast.lacking, two.slow.path_mtu = 1426, 1400
    assert noticed(MTU_CHECK_INTERVAL) == []
    two.slow.path_mtu = 1500
    assert noticed(2 * MTU_CHECK_INTERVAL) == [LINK]
    assert noticed(2 * MTU_CHECK_INTERVAL + 0.1) == []
    assert noticed(3 * MTU_CHECK_INTERVAL) == [LINK]
    two.fast.lacking = None
    assert noticed(4 * MTU_CHECK_INTERVAL) == []


def test_control_messages_find_their_transport_by_the_number_both_ends_use() -> None:
    two = Two()
    assert two.both.index(LINK, "slow") == 1
    two.both.control(LINK, 1, 4, b"x", NOW)
    assert two.slow.controls == [(LINK, 4, b"x")]
    two.both.control(LINK, 2, 4, b"x", NOW)
    two.both.control(LinkId(99), 0, 4, b"x", NOW)
    assert two.fast.controls == []


def test_transports_that_one_end_does_not_offer_are_not_used() -> None:
    fast = FakeTransport("fast")
    transports = Transports([fast])
    transports.link_up(up("sleeve"), ShortId(3), NOW)
    transports.control(LINK, 0, 1, b"", NOW)
    transports.short_id_changed(LINK, ShortId(4), NOW)
    transports.link_down(LinkDown(LINK, PEER, "over"), NOW)
    assert fast.links == {}
    assert fast.controls == []


def test_the_status_says_which_end_does_not_offer_a_transport() -> None:
    for turned_off, reason in (
        ({}, "the peer does not offer it"),
        ({"fast": "turned off here"}, "turned off here"),
    ):
        transports = Transports([FakeTransport("fast"), FakeTransport("slow")], turned_off)
        transports.link_up(up("slow"), ShortId(3), NOW)
        (name, status), (other, _) = transports.statuses(LINK, 1.0)
        assert (name, status.state, status.reason, other) == ("fast", TransportState.UNUSABLE, reason, "slow")


def test_frames_are_encrypted_with_a_password_unless_both_subnets_are_trusted() -> None:
    for key, trusted, secret in ((None, False, False), (b"k", False, True), (b"k", True, False)):
        fast = FakeTransport("fast")
        Transports([fast]).link_up(up("fast", key=key, trusted=trusted), None, NOW)
        assert fast.links[LINK].secret is secret


def test_events_of_closed_links_are_dropped() -> None:
    two = Two()
    two.both.link_down(LinkDown(LINK, PEER, "over"), NOW)
    two.both.link_down(LinkDown(LINK, PEER, "over"), NOW)
    two.fast.events = [Established(LINK, 1376), Answered(ShortId(3)), SendControl(LINK, 0, b"")]
    assert two.both.collect(NOW) == [("fast", Answered(ShortId(3)))]
    assert two.both.statuses(LINK, 1.0) == []
    assert two.both.next_deadline() == float("inf")
