"""Addresses of the ring stand for addresses on networks, one for one."""

from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest

from tulle.ipam.ring import Range
from tulle.networks.address_choice import Shares, Window, reserve_of, stand_ins
from tulle.networks.mac_address import NetworkNumber, isolated_mac, network_of
from tulle.networks.network import Network


@pytest.mark.parametrize("allocation_range", ["10.32.0.0/12", "10.0.0.0/24", "192.168.0.0/16", "10.0.0.0/30"])
@pytest.mark.parametrize("subnet", ["172.18.0.0/16", "10.9.0.0/24", "10.9.0.0/28"])
def test_each_ring_address_maps_to_one_in_the_upper_half_of_a_network(
    allocation_range: str, subnet: str
) -> None:
    network, whole = Network(name="shop", subnet=subnet), IPv4Network(allocation_range)
    window = Window.of(network, whole)
    assert window.ring.subnet_of(reserve_of(whole))
    assert reserve_of(whole).subnet_of(whole)
    middle = network.range.network_address + network.range.num_addresses // 2
    for held in (window.ring.network_address + 1, window.ring.broadcast_address - 1):
        if held == window.ring.network_address or held == window.ring.broadcast_address:
            continue
        address = window.on_network(held)
        assert middle < address.ip < network.range.broadcast_address
        assert address.network == network.range
        assert window.contains(address.ip)
        assert window.in_ring(address.ip).ip == held
    assert not window.contains(middle)
    assert not window.contains(network.range.network_address + 2)
    assert not window.contains(network.range.broadcast_address)


@pytest.mark.parametrize("allocation_range", ["10.32.0.0/12", "10.0.0.0/24", "192.168.0.0/16", "10.0.0.0/30"])
@pytest.mark.parametrize("subnet", ["172.18.0.0/16", "10.9.0.0/24", "10.9.0.0/28"])
def test_each_owner_of_the_range_has_its_share_of_a_network(allocation_range: str, subnet: str) -> None:
    network, whole = Network(name="shop", subnet=subnet), IPv4Network(allocation_range)
    shares, window = Shares.of(network, whole), Window.of(network, whole)
    start, size = int(reserve_of(whole).network_address), reserve_of(whole).num_addresses
    middle = start + size // 2 + 1  # the piece that both own a part of is nobody's
    every = dict(shares.of_owner([Range(start, start + size)]))
    parts = [dict(shares.of_owner([part])) for part in (Range(start, middle), Range(middle, start + size))]
    assert (
        len(every) == shares.count == (0 if size < 16 else min(network.range.num_addresses // 4, size // 16))
    )
    assert not parts[0].keys() & parts[1].keys()
    assert len(parts[0] | parts[1]) == max(0, len(every) - 1)
    for address, piece in every.items():
        assert address in network.range
        assert not window.contains(address)
        assert shares.piece(address) == piece
    assert sum(piece.num_addresses for piece in every.values()) == (size if every else 0)
    inside = Network(name="part", subnet="10.32.1.0/24")
    assert not list(Shares.of(inside, IPv4Network("10.32.0.0/12")).of_owner([Range(0, 1 << 32)]))


def test_stand_ins_are_the_addresses_held_only_for_a_network() -> None:
    network, whole = Network(name="shop", subnet="10.9.0.0/24"), IPv4Network("10.32.0.0/12")
    window, shares = Window.of(network, whole), Shares.of(network, whole)
    shared = IPv4Interface("10.32.0.1/12")
    high, low = IPv4Interface("10.9.0.130/24"), IPv4Interface("10.9.0.65/24")
    piece = shares.piece(low.ip)
    assert piece is not None
    pairs = (high, window.in_ring(high.ip)), (low, IPv4Interface((int(piece[3]), piece.prefixlen)))
    for address, stand_in in pairs:
        assert stand_ins(network, whole, [shared, address, stand_in]) == {stand_in}
        assert stand_ins(network, whole, [shared, address]) == set()


def test_a_mac_address_tells_the_network() -> None:
    mac = isolated_mac(NetworkNumber(0x1234), IPv4Address("10.9.5.6"))
    assert mac == "76:6e:12:34:05:06"
    assert network_of(mac) == 0x1234
    assert network_of("02:42:12:34:05:06") == 0
