"""The IPv6 addresses of containers follow from the IPv4 ones."""

import re
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, ip_address
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

import tulle
from tulle.networks.ipv6 import PREFIX, interface_with_prefix, subnet_with_prefix, with_prefix, without_prefix


def test_an_address_is_the_prefix_and_the_ipv4_address() -> None:
    address = interface_with_prefix(IPv4Interface("10.32.0.5/12"))
    assert str(address) == "fd74:756c:6c65::a20:5/108"
    assert address.ip == ip_address("fd74:756c:6c65::10.32.0.5")  # as a user can write it


@given(st.ip_addresses(v=4), st.ip_addresses(v=4), st.integers(0, 32))
def test_both_versions_have_the_same_subnets(one: IPv4Address, other: IPv4Address, length: int) -> None:
    subnet = IPv4Network((one, length), strict=False)
    assert without_prefix(with_prefix(one)) == one
    assert interface_with_prefix(IPv4Interface((one, length))).network == subnet_with_prefix(subnet)
    assert (with_prefix(other) in subnet_with_prefix(subnet)) == (other in subnet)


def test_other_addresses_map_to_no_container() -> None:
    for text in ("::a20:5", "fe80::1", "fd74:756c:6c65:1::a20:5", "fd74:756c:6c65::1:a20:5"):
        assert without_prefix(IPv6Address(text)) is None


def test_the_kernel_programs_have_the_same_prefix() -> None:
    source = Path(tulle.__file__).parent.joinpath("host/bpf/guard.h").read_text()
    found = re.search(r"#define IPV6_PREFIX (0x[0-9a-f]+), (0x[0-9a-f]+), 0\n", source)
    assert found
    words = [int(word, 16).to_bytes(4) for word in found.groups()]
    assert b"".join(words) == PREFIX.network_address.packed[:8]
