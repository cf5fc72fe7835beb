"""Allow rules: parsing, storing and matching."""

from ipaddress import IPv4Address, IPv4Interface

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.errors import UserError
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import SHARED, Network
from tulle.networks.port_ranges import PortRange
from tulle.resources.policy import (
    PING,
    TCP,
    UDP,
    AmbiguousRules,
    accepts,
    format_rules,
    parse_rules,
    permits,
    prefixed_addresses,
    restricted_ports,
)

pytestmark = pytest.mark.gate

SHOP = Network(name="shop", subnet="10.9.0.0/24")
WEB = "10.9.0.7"


@pytest.mark.parametrize(
    ("text", "rules"),
    [
        ("web:5432, backup", "web:5432, backup"),
        (" Web : 5432/TCP\r\n\tbackup,,\u00a0backup. ", "web:5432/tcp, backup"),
        ('"web:80,443" outside:53/udp', "web:80, web:443, outside:53/udp"),
        ("my_app-1.shop:8000-8010", "my_app-1.shop:8000-8010"),
        ("10.9.0.0/24:80-80 10.9.0.7/32 1password", "10.9.0.0/24:80, 10.9.0.7, 1password"),
        ("10.32.0.2/12, 10.9.0.7/24:80", "10.32.0.2, 10.9.0.7:80"),
        ("web, backup:5432", "web, backup:5432"),
        ("web:5432,backup", "web:5432, backup"),
        ("web,backup, from, udp:53", "web, backup, from, udp:53"),
        ("", "nobody"),
        ("nobody, web", "web"),
        ("# clients:\nweb:80  # the site, not: api\n#old:81\njob:82\n", "web:80, job:82"),
    ],
)
def test_rules_are_parsed_as_users_write_them(text: str, rules: str) -> None:
    assert format_rules(parse_rules(text)) == rules


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("web:http", "names no port"),
        ("web:0", "names no port"),
        ("web#1:80", "does not say who"),
        ("web:65536", "names no port"),
        ("web:90-80", "names no port"),
        ("web:80/sctp", "names no port"),
        ("web:", "names no port"),
        ("5432", "does not say who"),
        (":5432", "does not say who"),
        ("*", "does not say who"),
        ("nobody:80", "does not say who"),
        ("outside:80 except 192.0.2.7", "because of 'except'"),
        ("web:53 udp", "because of 'udp'"),
        ("outside from 192.0.2.0/24 to any port 80", "because of 'to'"),
        ("10.9.0.300", "is not an address"),
        ("fd00::1", "also hold for IPv6"),
        ("web:1-1000, db:1-1000", "limit 1024"),
        ("a," * 20_000, "limit"),
    ],
    ids=lambda text: text[:20],
)
def test_wrong_rules_are_explained(text: str, said: str) -> None:
    with pytest.raises(UserError, match=said):
        parse_rules(text)


@pytest.mark.parametrize(
    ("text", "narrower"),
    [
        ("web,backup:5432", "web:5432, backup:5432"),
        ("job, outside,web:80,443/tcp", "job, outside:80, web:80, outside:443/tcp, web:443/tcp"),
        ("outside:80 from 198.51.100.0/24", "198.51.100.0/24:80"),
        ("web, outside:80,443 from 192.0.2.7, db:22", "web, 192.0.2.7:80, 192.0.2.7:443, db:22"),
        ("outside from 192.0.2.7, 192.0.2.8", "192.0.2.7, 192.0.2.8"),
    ],
)
def test_ambiguous_rules_have_their_narrower_meaning(text: str, narrower: str) -> None:
    with pytest.raises(AmbiguousRules) as raised:
        parse_rules(text)
    assert raised.value.narrower == parse_rules(narrower)
    assert f"write {narrower!r}" in str(raised.value)


@given(st.text('ab01.:,/- "tcpud', max_size=30) | st.text(max_size=10))
def test_stored_rules_keep_their_meaning(text: str) -> None:
    try:
        rules = parse_rules(text)
    except UserError:
        return
    assert parse_rules(format_rules(rules)) == rules


@pytest.mark.parametrize(
    ("rules", "network", "outside", "sender", "protocol", "port", "is_accepted"),
    [
        ("web:80", SHOP, False, WEB, UDP, 80, True),
        ("web:80/tcp", SHOP, False, WEB, UDP, 80, False),
        ("web:80", SHOP, False, WEB, PING, 0, True),
        ("web:80", SHOP, False, WEB, 47, 0, False),
        ("web", SHOP, False, WEB, 47, 0, True),
        ("web", SHOP, False, "10.9.0.8", TCP, 80, False),
        ("web", SHOP, True, WEB, TCP, 80, False),
        ("10.9.0.0/29", SHOP, False, WEB, TCP, 80, True),
        ("10.9.0.0/29", SHOP, True, WEB, TCP, 80, False),
        ("outside", SHOP, True, WEB, TCP, 80, True),
        ("outside", SHOP, True, None, TCP, 80, True),
        ("outside", SHOP, False, "192.0.2.1", TCP, 80, False),
        ("192.0.2.0/24", SHOP, True, "192.0.2.1", TCP, 80, True),
        ("192.0.2.0/24", SHOP, True, None, TCP, 80, False),
        ("192.0.2.0/24", SHOP, False, "192.0.2.1", TCP, 80, False),
        ("192.0.2.0/24", SHARED, False, "192.0.2.1", TCP, 80, True),
        (
            "192.0.2.0/24",
            Network(name="n", subnet=SHOP.subnet, gateway=WEB),
            False,
            "192.0.2.1",
            TCP,
            1,
            True,
        ),
        ("0.0.0.0/0", SHOP, False, WEB, TCP, 80, True),
        ("0.0.0.0/0", SHOP, False, "192.0.2.1", TCP, 80, False),
    ],
)
def test_rules_accept_the_expected_senders(
    rules: str,
    network: Network,
    outside: bool,
    sender: str | None,
    protocol: int,
    port: int,
    is_accepted: bool,
) -> None:
    endpoint = Endpoint(Container("db", "", ""), network, (IPv4Interface("10.9.0.2/24"),), "", "", "port", 1)
    allowed, _ = permits(parse_rules(rules), endpoint, lambda _: [int(IPv4Address(WEB))])
    address = None if sender is None else IPv4Address(sender)
    assert accepts(allowed, outside, address, protocol, port) == is_accepted


def test_a_rule_for_too_many_ports_and_senders_is_left_out() -> None:
    endpoint = Endpoint(Container("db", "", ""), SHOP, (), "", "", "port", 1)
    allowed, left_out = permits(parse_rules("web:8000-9000, web:80"), endpoint, lambda _: range(1000))
    assert (len(allowed), format_rules(left_out)) == (3000, "web:8000-9000")


@pytest.mark.parametrize(("rules", "is_accepted"), [("anna", True), (WEB, True), ("10.9.0.0/29", False)])
def test_a_vpn_client_is_allowed_by_its_name_or_its_own_address(rules: str, is_accepted: bool) -> None:
    endpoint = Endpoint(Container("db", "", ""), SHOP, (IPv4Interface("10.9.0.2/24"),), "", "", "port", 1)
    client = IPv4Address(WEB)
    allowed, _ = permits(parse_rules(rules), endpoint, lambda _: [int(client)], int(client).__eq__)
    assert accepts(allowed, True, client, TCP, 80) == is_accepted
    assert not accepts(allowed, True, client + 1, TCP, 80)


def test_addresses_that_look_like_subnets_are_found() -> None:
    found = prefixed_addresses("10.32.0.2/12:80, 10.9.0.0/24, 10.9.0.7/32, 10.9.0.7/99, web:53/udp")
    assert found == [IPv4Interface("10.32.0.2/12")]


@pytest.mark.parametrize(
    ("rules", "restricted"),
    [
        ("outside", []),
        ("0.0.0.0/0:80-82, outside:53/udp", []),
        ("web, outside:81/tcp, outside:53/tcp", [("tcp", 80, 80), ("tcp", 82, 82), ("udp", 53, 53)]),
        ("outside:53, 192.0.2.7", [("tcp", 80, 82)]),
    ],
)
def test_clients_of_dockers_ports_are_outside(rules: str, restricted: object) -> None:
    published = PortRange("tcp", 80, 82), PortRange("udp", 53, 53)
    assert list(restricted_ports(parse_rules(rules), published)) == restricted


def test_both_remedies_for_an_ambiguous_list_keep_its_other_rules() -> None:
    with pytest.raises(AmbiguousRules) as raised:
        parse_rules("shop,backup:5432, outside:80")
    assert str(raised.value) == (
        "'shop,backup:5432' is ambiguous; write 'shop:5432, backup:5432, outside:80', or"
        " 'shop, backup:5432, outside:80' for all ports"
    )
