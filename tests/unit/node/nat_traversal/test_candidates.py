"""Which candidate addresses a host announces, and which of a peer's candidates it tries."""

from ipaddress import IPv4Interface, IPv4Network, IPv6Interface

import pytest

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.node.nat_traversal.candidates import MAX_LOCAL, MAX_SEEN, LocalAddresses
from tulle.node.nat_traversal.path_offers import MAX_CANDIDATES, Candidate, Origin
from tulle.node.reach import Reach, outside

HOME = IPv4Interface("192.168.1.5/24")
SEEN = UdpAddress("198.51.100.7", 20000)


@pytest.fixture
def here() -> LocalAddresses:
    made = LocalAddresses(6783, IPv4Network("10.32.0.0/12"))
    made.set_local(outside([HOME]))
    return made


def local(ip: str, port: int = 6783) -> Candidate:
    return Candidate(Origin.LOCAL, UdpAddress(ip, port))


def test_candidates_are_interface_addresses_and_those_seen_by_others(here: LocalAddresses) -> None:
    here.set_seen([SEEN])
    assert here.candidates() == (local("192.168.1.5"), Candidate(Origin.SEEN, SEEN))


def test_an_address_that_others_see_unchanged_is_announced_once(here: LocalAddresses) -> None:
    here.set_seen([UdpAddress("192.168.1.5", 6783)])
    assert here.candidates() == (local("192.168.1.5"),)


def test_the_number_of_candidates_is_limited(here: LocalAddresses) -> None:
    here.set_local(outside(IPv4Interface(f"192.168.{n}.1/24") for n in range(20)))
    here.set_seen(UdpAddress("198.51.100.7", n) for n in range(1, 20))
    origins = [candidate.origin for candidate in here.candidates()]
    assert origins == [Origin.LOCAL] * MAX_LOCAL + [Origin.SEEN] * MAX_SEEN
    assert len(origins) <= MAX_CANDIDATES


def test_both_families_are_announced(here: LocalAddresses) -> None:
    six = [IPv6Interface(f"2001:db8::{n}/64") for n in range(1, 9)]
    here.set_local(outside([*six, IPv6Interface("fe80::5/64"), IPv6Interface("::1/128"), HOME]))
    assert here.candidates()[:2] == (local("192.168.1.5"), local("2001:db8::1"))
    assert len(here.candidates()) == 1 + MAX_LOCAL


def test_only_hosts_with_ipv6_send_there(here: LocalAddresses) -> None:
    theirs = [local(ip) for ip in ("2001:db8::9", "::1", "fe80::9", "ff02::1", "::", "fd74:756c:6c65::a20:5")]
    assert here.valid_candidates(theirs) == ()
    here.set_local(outside([HOME, IPv6Interface("2001:db8::1/64")]))
    assert here.valid_candidates(theirs) == (local("2001:db8::9"),)


def test_changes_are_distinguished_from_repetitions(here: LocalAddresses) -> None:
    assert here.set_seen([SEEN])
    assert not here.set_seen([SEEN, SEEN])
    assert not here.set_local(outside([HOME]))
    assert here.set_local(outside([IPv4Interface("192.168.2.5/24")]))


def test_overlay_and_loopback_addresses_are_no_candidates(here: LocalAddresses) -> None:
    assert not here.set_local(outside([HOME, IPv4Interface("10.40.0.1/12"), IPv4Interface("127.0.0.1/8")]))


@pytest.mark.parametrize(
    "ip",
    [
        "224.0.0.251",
        "239.1.2.3",
        "255.255.255.255",
        "127.0.0.1",
        "0.0.0.0",
        "0.1.2.3",
        "169.254.169.254",
        "10.32.0.1",
        "192.168.1.255",
        "192.168.1.5",
    ],
)
def test_unusable_addresses_are_not_tried(here: LocalAddresses, ip: str) -> None:
    assert here.valid_candidates([local(ip), local("203.0.113.9")]) == (local("203.0.113.9"),)


def test_port_zero_is_no_port(here: LocalAddresses) -> None:
    assert here.valid_candidates([local("203.0.113.9", 0)]) == ()


def test_an_address_announced_twice_is_tried_once(here: LocalAddresses) -> None:
    assert here.valid_candidates([local("203.0.113.9")] * 3) == (local("203.0.113.9"),)


def test_private_addresses_are_tried(here: LocalAddresses) -> None:
    """The peer may be on the same LAN; if not, a few packets to an address there cost nothing."""
    assert here.valid_candidates([local("192.168.1.6"), local("172.16.0.1")]) == (
        local("192.168.1.6"),
        local("172.16.0.1"),
    )


def test_reserved_addresses_that_clouds_use_are_tried(here: LocalAddresses) -> None:
    assert here.set_local(outside([IPv4Interface("240.1.0.5/24")]))
    assert here.valid_candidates([local("240.1.0.6")]) == (local("240.1.0.6"),)


def test_the_most_useful_addresses_are_announced(here: LocalAddresses) -> None:
    bridges = [IPv4Interface(f"172.{n}.0.1/16") for n in range(17, 27)]
    here.set_local(outside([HOME, *bridges]))
    assert here.candidates()[0] == local("192.168.1.5")


def test_nothing_is_sent_through_a_vpn(here: LocalAddresses) -> None:
    """Its route may use the container network, and tulle would then send its packets through itself."""
    vpn = IPv4Interface("100.64.0.1/24")
    here.set_local({HOME: Reach.NETWORK, vpn: Reach.TUNNEL})
    here.set_seen([UdpAddress("100.64.0.1", 6783)])
    assert here.candidates() == (local("192.168.1.5"),)
    assert here.valid_candidates([local("100.64.0.2"), local("192.168.1.6")]) == (local("192.168.1.6"),)


def test_a_floating_address_is_neither_announced_nor_tried() -> None:
    addresses, floating = LocalAddresses(6783, None), local("192.0.2.50")
    addresses.set_local(
        {IPv4Interface("192.0.2.1/24"): Reach.NETWORK, IPv4Interface("192.0.2.50/32"): Reach.FLOATING}
    )
    addresses.set_seen([floating.endpoint])
    assert addresses.candidates() == (local("192.0.2.1"),)
    assert addresses.valid_candidates([floating]) == ()
