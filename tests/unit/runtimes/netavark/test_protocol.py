from ipaddress import IPv4Interface, IPv4Network

import msgspec
import pytest

from tulle.errors import UserError
from tulle.networks.chosen_addresses import chosen_addresses, chosen_mac
from tulle.networks.ipv6 import interface_with_prefix
from tulle.networks.network import SHARED, Network
from tulle.runtimes.netavark.protocol import Call, connect_request

IDENT = "db0123456789" + "c" * 52
CALL = """{"container_id": "%s", "container_name": "web", "port_mappings": null,
  "network": {"name": "tulle", "id": "1", "driver": "tulle", "internal": false, "subnets": null},
  "network_options": {"interface_name": "eth0", "aliases": ["db", "c", "%s"], "static_ips": null,
  "static_mac": null}}"""


def test_aliases_and_the_short_id_are_names() -> None:
    call = msgspec.json.decode(CALL % (IDENT, IDENT[:12]), type=Call)
    assert connect_request("/run/netns/a", call, "").names == ("web", "db", "c", IDENT[:12])


def test_unknown_options_of_a_container_are_refused() -> None:
    call = msgspec.json.decode(CALL % (IDENT, IDENT[:12]), type=Call)
    call.network_options.options = {"mtu": "900"}
    with pytest.raises(UserError, match="mtu=900"):
        connect_request("/run/netns/a", call, None)


@pytest.mark.parametrize("mac", ["zz", "02:00:00:00:00", "01:00:00:00:00:07"])
def test_mac_addresses_that_no_container_can_have(mac: str) -> None:
    with pytest.raises(UserError):
        chosen_mac(mac, SHARED, ())


def test_mac_addresses_that_users_choose() -> None:
    shop = Network(name="shop", subnet="10.40.1.0/24")
    assert chosen_mac("02:AB:00:00:00:07", SHARED, ()) == "02:ab:00:00:00:07"
    assert chosen_mac("76:6E:00:07:00:01", shop, ["76:6e:00:07:00:01"]) is None
    with pytest.raises(UserError, match="shop"):
        chosen_mac("02:AB:00:00:00:07", shop, ())


def test_the_mac_address_of_a_former_container_is_not_taken_as_chosen() -> None:
    isolated, shared = "76:6e:00:07:00:01", "76:6F:01:02:03:04"
    assert chosen_mac(isolated, SHARED, ()) is None
    assert chosen_mac(shared, SHARED, ()) == shared.lower()  # it fits still
    for mac in (isolated, shared):
        assert chosen_mac(mac, Network(name="shop", subnet="10.40.1.0/24"), ["76:6e:00:07:00:02"]) is None


def test_all_addresses_of_a_container_can_be_given_again() -> None:
    given = [IPv4Interface("10.40.1.7/24"), interface_with_prefix(IPv4Interface("10.40.1.7/24"))]
    for texts in (map(str, given), (str(one.ip) for one in given)):
        (chosen,) = chosen_addresses(list(texts), IPv4Network("10.40.1.0/24"))
        assert chosen.interface == given[0]
    for wrong in ("fd00::7", "10.40.2.7", "10.40.1.7.1"):
        with pytest.raises(UserError):
            chosen_addresses([wrong], IPv4Network("10.40.1.0/24"))
