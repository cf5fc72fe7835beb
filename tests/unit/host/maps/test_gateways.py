"""Keys of the map that routes an address to a gateway host."""

from ipaddress import IPv4Address, IPv4Network, IPv6Network

import pytest

from tulle.host.maps.egress import CLIENTS, GATEWAYS, ClientAddress, Destination, is_gateway
from tulle.networks.mac_address import NetworkNumber, isolated_mac, mac_bytes

KEYS = [
    (Destination(0, IPv4Network("192.168.8.0/24")), "98000000 00000000 00000000000000000000ffffc0a80800"),
    (Destination(0, IPv4Network("0.0.0.0/0")), "80000000 00000000 00000000000000000000ffff00000000"),
    (Destination(0x1234, IPv6Network("2001:db8::/32")), "40000000 12340000 20010db8000000000000000000000000"),
]


@pytest.mark.parametrize(("to", "raw"), KEYS)
def test_the_kernel_reads_network_and_prefix(to: Destination, raw: str) -> None:
    assert GATEWAYS.key.pack(to) == bytes.fromhex(raw)
    assert GATEWAYS.key.unpack(bytes.fromhex(raw)) == to


def test_the_kernel_reads_the_address_of_a_client() -> None:
    client, raw = ClientAddress(0x1234, IPv4Address("10.5.0.7")), bytes.fromhex("12340000 0a050007")
    assert (CLIENTS.key.pack(client), CLIENTS.key.unpack(raw)) == (raw, client)


def test_no_container_has_the_mac_address_of_gateways() -> None:
    number = NetworkNumber(0x1234)
    assert is_gateway(mac_bytes("76:6e:12:34:00:00"))
    assert not any(
        is_gateway(mac_bytes(isolated_mac(number, one))) for one in IPv4Network("10.5.0.0/28").hosts()
    )
