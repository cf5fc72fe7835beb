"""The encrypted kernel transport, against another kernel played by the test."""

from dataclasses import replace

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import Hop, ShortId
from tulle.datapath.tap_frame import ControlFrame, decode
from tulle.datapath.transport import AddressConfirmed, Established, Lost, Neighbour, SendFrame, TransportState
from tulle.datapath.wireguard import (
    RENEWAL,
    CorrectEndpoint,
    WireguardPeer,
    WireguardTransport,
    inside_address,
    is_inside,
)
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName

NOW = Instant(1000.0, 0.0)
LINK, PEER = LinkId(11), PeerName(2)
OWN, THEIRS = b"a" * 32, b"b" * 32
INSIDE = inside_address(THEIRS)
SECRET = Neighbour(LINK, PEER, ShortId(2), "10.0.0.2", "10.0.0.1", 77, native=True, secret=True)
ADOPTED = replace(SECRET, link=LinkId(-3), remote_ip="", outbound=False, translated=True)

KNOWN = THEIRS


class Book:
    """What is known of the peer."""

    def __init__(self, said: bytes | str = KNOWN) -> None:
        self.said = said
        self.transport = WireguardTransport(OWN, 1376, 6783, 99, lambda _: self.said)
        self.transport.own_short_id(ShortId(1), NOW)

    def answer(self, come_from: str = INSIDE) -> list[object]:
        """Have the peer's kernel answer what is asked; everything else that the transport says."""
        news: list[object] = []
        while events := self.transport.collect():
            for event in events:
                if not isinstance(event, SendFrame):
                    news.append(event)
                    continue
                asked = decode(event.data)
                payload = asked.payload[:4] + b"\x02" + asked.payload[5:]
                back = ControlFrame(asked.src, asked.dst, asked.ethertype, payload, come_from)
                self.transport.frame(back.encode(), NOW)
        return news


def test_a_peer_is_reached_at_its_address_inside() -> None:
    book = Book()
    book.transport.link_up(SECRET, NOW)
    assert book.answer() == [Established(LINK, 1376)]
    assert book.transport.status(LINK).encrypted
    assert book.transport.hop(LINK) == Hop(INSIDE, inside_address(OWN))
    assert book.transport.changed_peers() == {WireguardPeer(THEIRS, INSIDE, UdpAddress("10.0.0.2", 6783))}
    assert book.transport.changed_peers() is None
    assert (book.transport.outside(INSIDE), book.transport.outside("240.0.0.1")) == ("10.0.0.2", "")
    assert is_inside(INSIDE)
    assert not is_inside("10.0.0.2")
    assert not is_inside("fd00::1")


def test_an_answer_over_another_path_is_ignored() -> None:
    book = Book()
    book.transport.link_up(SECRET, NOW)
    assert book.answer(come_from="10.0.0.2") == []
    assert book.transport.status(LINK).state is TransportState.TRYING


def test_a_path_starts_when_the_key_is_known_and_restarts_with_a_new_key() -> None:
    book = Book("no key yet")
    book.transport.link_up(SECRET, NOW)
    assert book.answer() == []
    assert book.transport.status(LINK).reason == "no key yet"
    assert (book.transport.hop(LINK), book.transport.changed_peers()) == (None, frozenset())
    book.said = KNOWN
    assert book.transport.keys_changed(NOW)
    assert not book.transport.keys_changed(NOW)
    assert book.answer() == [Established(LINK, 1376)]
    book.said = b"c" * 32
    assert book.transport.keys_changed(NOW)
    assert isinstance(book.answer()[0], Lost)
    assert {one.key for one in book.transport.changed_peers() or ()} == {b"c" * 32}


def test_without_a_device_nothing_is_sent_until_there_is_one_again() -> None:
    book = Book()
    book.transport.link_up(SECRET, NOW)
    book.answer()
    book.transport.device_changed("the module is gone", NOW)
    assert book.transport.collect() == [Lost(LINK, "the module is gone")]
    assert book.transport.status(LINK).reason == "the module is gone"
    book.transport.device_changed("", NOW)
    assert book.transport.status(LINK).state is TransportState.LOST
    assert book.answer() == [Established(LINK, 1376)]


def test_a_peer_that_does_not_answer_is_created_again() -> None:
    """Its clock may have been set back, and the kernel refuses handshakes with earlier times."""
    book = Book()
    book.transport.link_up(SECRET, NOW)
    book.transport.changed_peers()
    for tenths in range(10 * int(RENEWAL) + 1):
        book.transport.tick(NOW.later(tenths / 10))
    assert [one.attempt for one in book.transport.changed_peers() or ()] == [1]
    book.answer()
    book.transport.tick(NOW.later(2 * RENEWAL))
    assert book.transport.changed_peers() is None


def _attempts_after_silence(book: Book, neighbour: Neighbour) -> list[int]:
    book.transport.link_up(neighbour, NOW)
    for tenths in range(10 * int(RENEWAL) + 1):
        book.transport.tick(NOW.later(tenths / 10))
    return [peer.attempt for peer in book.transport.changed_peers() or ()]


def test_a_replaced_link_keeps_the_session_of_a_peer_that_was_once_created_again() -> None:
    book = Book()
    assert _attempts_after_silence(book, SECRET) == [1]
    book.transport.link_down(LINK, NOW.later(RENEWAL))
    book.transport.link_up(replace(SECRET, link=LinkId(12)), NOW.later(RENEWAL))
    assert book.transport.changed_peers() is None


def test_a_peer_whose_endpoint_only_the_kernel_knows_is_not_created_again() -> None:
    assert _attempts_after_silence(Book(), ADOPTED) == [0]


def test_an_adopted_path_does_not_erase_the_last_address_of_a_host() -> None:
    book = Book()
    book.transport.link_up(SECRET, NOW)
    book.transport.link_down(LINK, NOW)
    book.transport.link_up(ADOPTED, NOW)
    assert book.transport.outside(INSIDE) == SECRET.remote_ip


def test_only_encrypted_links_use_wireguard() -> None:
    book = Book()
    book.transport.link_up(replace(SECRET, secret=False), NOW)
    assert book.answer() == []
    assert book.transport.status(LINK).state is TransportState.UNUSABLE
    assert (book.transport.hop(LINK), book.transport.changed_peers()) == (None, frozenset())


def test_a_host_behind_nat_speaks_first() -> None:
    for outbound, endpoint in ((False, None), (True, UdpAddress("10.0.0.2", 7000))):
        book = Book()
        book.transport.link_up(replace(SECRET, translated=True, outbound=outbound, remote_port=7000), NOW)
        assert [one.endpoint for one in book.transport.changed_peers() or ()] == [endpoint]
        assert book.answer() == [Established(LINK, 1376)]


def test_wireguard_uses_the_endpoint_found_by_the_sleeve() -> None:
    """They share a port, so routers have opened it for both."""
    book = Book()
    book.transport.link_up(replace(SECRET, translated=True), NOW)
    book.transport.changed_peers()
    found = UdpAddress("198.51.100.7", 20000)
    book.transport.found_at(LINK, found)
    assert [one.endpoint for one in book.transport.changed_peers() or ()] == [found]
    book.transport.found_at(LINK, found)
    book.transport.found_at(LinkId(99), found)
    assert book.transport.changed_peers() is None


def test_roaming_is_undone_only_if_the_peer_still_replies_at_its_endpoint() -> None:
    book, private, public = Book(), UdpAddress("10.0.0.2", 6783), UdpAddress("192.0.2.2", 6783)
    transport, confirmed = book.transport, AddressConfirmed(private, "10.0.0.1")
    transport.link_up(SECRET, NOW)
    book.answer()
    assert not transport.endpoints_read({THEIRS: private}, NOW)
    assert not transport.corrections(confirmed, NOW)

    assert transport.endpoints_read({THEIRS: public}, NOW) == {PEER}
    assert transport.endpoint_in_use(PEER) == public
    assert transport.corrections(confirmed, NOW) == [CorrectEndpoint(THEIRS, public, private, "10.0.0.1")]
    assert not transport.endpoints_read({THEIRS: public}, NOW), "corrections back off"

    transport.found_at(LINK, public)
    assert not transport.corrections(confirmed, NOW)


def test_corrections_back_off_even_if_each_seems_to_work_at_first() -> None:
    """The endpoint is read as soon as it is no longer held, usually before the next packet moves it."""
    transport, private, public = Book().transport, UdpAddress("10.0.0.2", 6783), UdpAddress("192.0.2.2", 6783)
    transport.link_up(SECRET, NOW)

    def corrected_at(seconds: range) -> list[int]:
        times = []
        for second in seconds:
            if transport.endpoints_read({THEIRS: public}, NOW.later(second)):
                assert transport.corrections(AddressConfirmed(private, ""), NOW.later(second))
                transport.endpoints_read({THEIRS: private}, NOW.later(second + 2))
                times.append(second)
        return times

    assert corrected_at(range(0, 100, 4)) == [0, 4, 12, 28, 60]
    transport.endpoints_read({THEIRS: private}, NOW.later(200))
    assert corrected_at(range(300, 316, 4)) == [300, 304, 312]
