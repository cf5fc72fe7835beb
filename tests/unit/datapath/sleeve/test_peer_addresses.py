"""The candidate addresses of a peer."""

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.sleeve.peer_addresses import MAX_ANNOUNCED, MAX_SOURCES, PeerAddresses


def place(number: int) -> UdpAddress:
    return UdpAddress("10.0.0.1", number)


def test_the_current_address_comes_first_and_none_twice() -> None:
    ways = PeerAddresses([place(1), place(2)])
    ways.add_source(place(3))
    ways.current = place(2)
    assert ways.all() == [place(2), place(3), place(1)]


def test_a_known_address_is_no_change() -> None:
    ways = PeerAddresses([place(1)])
    assert not ways.add_source(place(1))
    assert ways.add_source(place(3))
    assert not ways.add_source(place(3))


def test_the_number_of_addresses_is_limited() -> None:
    ways = PeerAddresses(map(place, range(1000)))
    for number in range(2000, 3000):
        ways.add_source(place(number))
    assert len(ways.all()) == MAX_ANNOUNCED + MAX_SOURCES
    assert place(2999) in ways.all()
    assert place(2000) not in ways.all()
