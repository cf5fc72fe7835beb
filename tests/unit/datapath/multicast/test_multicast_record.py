from ipaddress import IPv4Address, IPv6Address, ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from datapath.multicast.interests import four, interests, six
from testlib.multicast_groups import group_of
from tulle.datapath.multicast.record import (
    Group,
    Interest,
    address_of,
    is_flooded,
    parse_group,
    prunable_groups,
)
from tulle.errors import BadMessage


@given(st.one_of(four, six))
def test_a_group_is_its_address(address: IPv4Address | IPv6Address) -> None:
    assert address_of(group_of(address)) == address


@pytest.mark.parametrize("address", ["10.0.0.1", "255.255.255.255", "fe80::1"])
def test_other_addresses_are_no_groups(address: str) -> None:
    with pytest.raises(BadMessage):
        parse_group(ip_address(address).packed)


@pytest.mark.parametrize(
    "address", ["224.0.0.1", "224.0.0.251", "ff02::1", "ff02::fb", "ff02::1:ff00:1", "ff12::1", "ff01::1"]
)
def test_link_local_groups_are_flooded(address: str) -> None:
    group = group_of(ip_address(address))
    assert is_flooded(group)
    assert prunable_groups([group]) == frozenset()


@pytest.mark.parametrize("address", ["224.0.1.1", "239.255.255.250", "239.0.0.1", "ff05::c", "ff0e::1"])
def test_wider_groups_go_to_members(address: str) -> None:
    group = group_of(ip_address(address))
    assert not is_flooded(group)
    assert prunable_groups([group]) == {group}


@given(interests, interests)
def test_different_records_have_an_order(one: Interest, two: Interest) -> None:
    assert (one == two) == (one.order == two.order)


def test_a_newer_version_comes_after_an_older_one_whatever_it_contains() -> None:
    old = Interest(1, frozenset({Group(b"x" * 16)}), True)
    assert Interest(2).order > old.order
