"""Hosts announce their addresses and their subnet."""

from ipaddress import IPv4Interface, IPv6Interface, ip_interface

from tulle.instant import Instant
from tulle.mesh.mesh_events import HostAddresses
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.node.announced_addresses import AnnouncedAddresses
from tulle.node.reach import Reach, outside

NOW = Instant(0.0, 0.0)
ONE, TWO = PeerName(1), PeerName(2)
BOTH = [ip_interface(one) for one in ("10.0.0.2/24", "127.0.0.1/8", "2001:db8::2/64", "::1/128")]


Interfaces = list[IPv4Interface | IPv6Interface]


def told(addresses: Interfaces, own: Interfaces = BOTH) -> HostAddresses:
    """What a host hears from another one with these addresses."""
    one, two = AnnouncedAddresses(ONE, 11, 6783), AnnouncedAddresses(TWO, 22, 7000)
    one.known_peers({name: PeerSummary(name, "", uid, 1, None, ()) for name, uid in ((ONE, 11), (TWO, 22))})
    one.set_own(outside(own), NOW)
    for later, some in enumerate([BOTH, addresses]):
        now = NOW.later(later)
        two.set_own(outside(some), now)
        for payload in two.encode_all("weave", now):
            one.merge("weave", payload, TWO, False, now)
    assert one.changed()
    assert not one.changed()
    heard = one.by_host.get(TWO, HostAddresses())
    assert one.reachable(TWO) == list(heard.announced)[: len(own) // 2]
    return heard


def test_both_addresses_are_announced() -> None:
    assert told(BOTH) == HostAddresses((("10.0.0.2", 7000), ("2001:db8::2", 7000)), "10.0.0.0/24")


def test_a_host_with_one_family_uses_one_of_them() -> None:
    assert told(BOTH, BOTH[:2]) == told(BOTH)


def test_a_single_address_is_announced_with_its_subnet() -> None:
    assert told(BOTH[:2]) == HostAddresses((("10.0.0.2", 7000),), "10.0.0.0/24")
    assert told(BOTH[2:]) == HostAddresses((("2001:db8::2", 7000),), "2001:db8::/64")
    assert told([ip_interface("10.0.0.2/32")]) == told(BOTH[:2])
    assert told([]) == HostAddresses()


def test_a_host_without_an_outside_address_sends_nothing() -> None:
    one = AnnouncedAddresses(ONE, 11, 6783)
    one.set_own(outside(BOTH[1:2]), NOW)
    assert one.encode_all("weave", NOW) == []
    assert one.outbox == []


def test_every_network_is_announced_in_which_a_host_may_be_reached() -> None:
    private, vpn, docker = map(ip_interface, ("192.168.7.2/24", "100.64.0.2/10", "172.17.0.1/16"))
    one, two = AnnouncedAddresses(ONE, 11, 6783), AnnouncedAddresses(TWO, 22, 7000)
    one.known_peers({TWO: PeerSummary(TWO, "", 22, 1, None, ())})
    two.set_own(outside([BOTH[0], private]) | {vpn: Reach.TUNNEL, docker: Reach.INSIDE}, NOW)
    for payload in two.encode_all("weave", NOW):
        one.merge("weave", payload, TWO, False, NOW)
    assert one.changed()
    assert one.by_host[TWO].announced == (("10.0.0.2", 7000), ("192.168.7.2", 7000))
