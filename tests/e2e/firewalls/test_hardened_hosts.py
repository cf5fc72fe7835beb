"""Tunnels, VPN clients and backends on other hosts work beside reverse-path rules and cleared marks."""

import pytest

from e2e.port_clients import outside_client, publish
from e2e.vpn_clients import add, closed_network, reach_each_other, started
from lab import Lab, Mode, wait_until
from lab.reach import Echo, is_allowed
from lab.vpn_client import GatewayHost, VpnClient

pytestmark = pytest.mark.wireguard

HARDENING = """table inet admin {
    chain spoofing {
        type filter hook prerouting priority raw; icmpv6 type nd-neighbor-solicit accept
        fib saddr . iif oif missing drop
    }
    chain marks { type filter hook forward priority mangle; meta mark set meta mark and 0xffffff00; }
    chain forward { type filter hook forward priority filter; policy drop; }
}"""


@pytest.mark.parametrize("lab", ["46"], indirect=True)
@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_clients_reach_a_container_on_another_host(lab: Lab) -> None:
    one, two = closed_network(lab, GatewayHost, GatewayHost)
    for host in (one, two):
        host.nft(HARDENING)
    (box, _), client, laptop = started(two, "web"), outside_client(lab), VpnClient(lab)
    with Echo(box, 443):
        publish([one], "443", "web")
        assert all(is_allowed(client, address, 443) for address in one.addresses)
    laptop.turn_on(add(one, "anna", "--through", "h1")["h1"])
    reach_each_other(laptop, "anna", box, "web")
    lab.wait_connected([one, two])
    wait_until(lambda: not any(each["Code"].startswith("packets-") for each in one.report()["Problems"]))
