import errno
import socket
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest

from lab import wait_until
from lab.container import Container
from lab.namespace import Namespace
from netns.support import MAC, Run, link, setting, shown
from tulle.errors import UserError
from tulle.host.containers.bridge import BridgeConfig, add_port, ensure_bridge, mac_of_bridge, remove_bridge
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.netlink import requests as netlink
from tulle.host.netlink import route_conflicts
from tulle.host.netlink.requests import Rtnl
from tulle.host.probes.uplinks import mac_towards

CONFIG = BridgeConfig("tulle", MAC)


def test_a_new_bridge_has_the_requested_settings(host: Namespace, run: Run) -> None:
    made = run(ensure_bridge(CONFIG))
    seen = link(host, "tulle")
    assert (made.name, made.index, made.mac, made.adopted) == ("tulle", seen["ifindex"], MAC, False)
    assert seen["address"] == MAC
    assert seen["mtu"] == 1376
    assert "UP" in seen["flags"]
    options = seen["linkinfo"]["info_data"]
    assert options["stp_state"] == 0
    assert options["mcast_snooping"] == 1
    assert options["mcast_querier"] == 1


def test_an_mtu_that_is_too_small_for_ipv6(host: Namespace, run: Run) -> None:
    for mtu, addresses in ((1250, 0), (1376, 1)):
        run(ensure_bridge(BridgeConfig("tulle", MAC, mtu)))
        assert host.run("ip", "-6", "address", "show", "tulle").stdout.count("fd74:") == addresses


def test_an_existing_bridge_is_adopted_and_corrected(host: Namespace, run: Run) -> None:
    first = run(ensure_bridge(CONFIG))
    host.ip("link set tulle down mtu 1500", "addr flush dev tulle", "rule del pref 6783")
    host.run("ip", "link", "set", "tulle", "type", "bridge", "mcast_snooping", "0", "mcast_querier", "0")
    again = run(ensure_bridge(CONFIG))
    assert again.adopted
    assert again.index == first.index
    seen = link(host, "tulle")
    assert seen["mtu"] == 1376
    assert "UP" in seen["flags"]
    assert seen["linkinfo"]["info_data"]["mcast_querier"] == 1
    assert resolver_state(host) == (["169.254.53.53"], ["169.254.53.53"], 1)


def test_the_bridge_of_an_earlier_daemon_keeps_its_address(host: Namespace, run: Run) -> None:
    assert run(mac_of_bridge("tulle")) is None
    host.ip("link add tulle type veth peer name other")
    assert run(mac_of_bridge("tulle")) is None
    host.ip("link del tulle")
    run(ensure_bridge(CONFIG))
    assert run(mac_of_bridge("tulle")) == MAC


def resolver_state(host: Namespace) -> tuple[list[str], list[str], int]:
    """Resolver addresses on the bridge, sources with a rule, routes in the resolver's table."""
    addresses = [
        info["local"]
        for seen in shown(host, "-4", "addr", "show", "tulle")
        for info in seen["addr_info"]
        if info["scope"] == "link"
    ]
    to_table = [rule for rule in shown(host, "rule") if rule.get("table") == "6783"]
    rules = [rule["src"] for rule in to_table if rule["src"] != "all"]
    return addresses, rules, len(shown(host, "route", "show", "table", "6783"))


def test_the_resolver_address_moves_and_goes(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    run(ensure_bridge(BridgeConfig("tulle", MAC, resolver=IPv4Address("169.254.1.1"))))
    assert resolver_state(host) == (["169.254.1.1"], ["169.254.1.1"], 1)
    run(ensure_bridge(BridgeConfig("tulle", MAC, resolver=None)))
    assert resolver_state(host)[:2] == ([], [])


def test_a_host_without_ipv6_gets_a_route_only_to_containers(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    for address, error in (("2001:db8::80", errno.ENETUNREACH), ("fd74:756c:6c65::a20:1", 0)):
        with host.socket(socket.AF_INET6, socket.SOCK_DGRAM) as udp:
            assert udp.connect_ex((address, 80)) == error


def test_a_route_to_the_bridge_is_no_uplink(host: Namespace, run: Run) -> None:
    async def uplink() -> str:
        return mac_towards(IPv4Network("10.40.0.0/24"))

    run(ensure_bridge(CONFIG))
    host.ip("route add 10.32.0.0/12 dev tulle table 6786", "rule add pref 32768 iif lo lookup 6786")
    assert run(uplink()) == ""


def test_rules_of_older_versions_get_the_protocol_that_networkd_keeps(host: Namespace, run: Run) -> None:
    host.ip("rule add pref 6783 from 169.254.53.53 lookup 6783")
    host.run("ip", "-6", "rule", "add", "pref", "6783", "from", "fd74:756c:6c65::53", "lookup", "6783")
    run(ensure_bridge(CONFIG))
    for family in ("-4", "-6"):
        rules = shown(host, family, "-details", "rule")
        assert {rule["protocol"] for rule in rules} == {"kernel"}
        assert [rule["priority"] for rule in rules].count(6783) == 1


def test_the_resolver_address_of_older_versions_becomes_deprecated(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    host.ip("address change 169.254.53.53/32 dev tulle preferred_lft forever")
    assert "deprecated" not in host.run("ip", "-4", "address").stdout
    run(ensure_bridge(CONFIG))
    assert "deprecated" in host.run("ip", "-4", "address").stdout


def test_without_ipv6_the_bridge_keeps_an_address_that_resolved_accepts(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    run(ensure_bridge(BridgeConfig("tulle", MAC, mtu=1200)))
    assert "169.254.53.53/32 scope link tulle" in host.run("ip", "-4", "address").stdout


def test_icmp_replies_reach_addresses_of_dockers_ipv6_subnets(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    (route,) = shown(host, "route", "get", "fd00:6::9", "from", "fd74:756c:6c65::53", "ipproto", "58")
    assert route["dev"] == "tulle"


def test_the_ipv6_rules_fit_before_priority_10(host: Namespace, run: Run) -> None:
    host.run("ip", "-6", "rule", "add", "pref", "10", "table", "77")
    run(ensure_bridge(CONFIG))
    rules = shown(host, "-6", "rule")
    assert (rules[0]["table"], rules[-2]["table"]) == ("local", "77")
    host.run("ip", "-6", "rule", "del", "pref", "8")
    run(ensure_bridge(CONFIG))
    assert shown(host, "-6", "rule") == rules


def test_the_bridge_ignores_router_advertisements_and_answers_arp_only_for_itself(
    host: Namespace, run: Run
) -> None:
    run(ensure_bridge(CONFIG))
    assert setting(host, "ipv6/conf/tulle/accept_ra") == "0"
    assert setting(host, "ipv6/conf/tulle/autoconf") == "0"
    assert setting(host, "ipv4/conf/tulle/arp_ignore") == "1"


def test_the_bridge_queries_ipv6_listeners_on_a_host_without_ipv6(host: Namespace, run: Run) -> None:
    host.run("sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.addr_gen_mode=1")
    run(ensure_bridge(CONFIG))
    addresses = [info["local"] for info in shown(host, "-6", "addr", "show", "tulle")[0]["addr_info"]]
    assert [address for address in addresses if address.startswith("fe80:")]


def test_another_kind_of_interface_of_that_name_is_refused(host: Namespace, run: Run) -> None:
    host.ip("link add tulle type veth peer name other")
    with pytest.raises(UserError, match="not a bridge; remove or rename it") as refused:
        run(ensure_bridge(CONFIG))
    assert refused.value.status == 409
    assert link(host, "tulle")["linkinfo"]["info_kind"] == "veth"


def test_removal_leaves_nothing_and_may_be_repeated(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    run(remove_bridge("tulle"))
    run(remove_bridge("tulle"))
    assert [seen["ifname"] for seen in shown(host, "link")] == ["lo"]
    assert [rule for rule in shown(host, "rule") if rule.get("table") == "6783"] == []


def test_ports_join_once_and_transports_get_all_multicast(host: Namespace, run: Run) -> None:
    run(ensure_bridge(CONFIG))
    host.ip("link add p1 type veth peer name x1", "link add p2 type veth peer name x2")
    for _ in range(2):
        run(add_port("tulle", "p1"))
        run(add_port("tulle", "p2", transport=True))
    routers = {}
    for name in ("p1", "p2"):
        seen = link(host, name)
        assert seen["master"] == "tulle"
        assert "UP" in seen["flags"]
        routers[name] = seen["linkinfo"]["info_slave_data"]["multicast_router"]
    assert routers == {"p1": 1, "p2": 2}


def test_a_missing_port_or_bridge_is_reported(host: Namespace, run: Run) -> None:
    with pytest.raises(UserError, match="there is no bridge tulle"):
        run(add_port("tulle", "p1"))
    run(ensure_bridge(CONFIG))
    with pytest.raises(UserError, match="there is no interface p1"):
        run(add_port("tulle", "p1"))


def test_multicast_goes_to_members_only(
    run: Run, wiring: VethConfig, make_container: Callable[[], Container]
) -> None:
    """As soon as the bridge counts itself as a querier, about a second after it was made."""
    sender, member, other = (make_container() for _ in range(3))
    for number, space in enumerate((sender, member, other), 1):
        target = run(find_container(space.reference))
        run(attach(target, [IPv4Interface(f"10.32.0.{number}/12")], wiring))
    with (
        member.join("239.1.2.3", 5000) as hears,
        other.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0x0008) as overhears,
        sender.socket() as sending,
    ):

        def reaches_members_only() -> bool:
            sending.sendto(b"hello", ("239.1.2.3", 5000))
            assert hears.recv(100) == b"hello"
            overhears.settimeout(0.1)
            try:
                while b"hello" not in overhears.recv(2000):
                    pass
            except TimeoutError:
                return True
            return False

        wait_until(reaches_members_only)


def test_the_bridges_routing_rules_come_before_those_of_a_vpn(host: Namespace, run: Run) -> None:
    """As `wg-quick` and Tailscale add them. They also get between the rules of an earlier version."""
    run(ensure_bridge(CONFIG))
    host.ip("link add vpn type veth peer name other", "link set vpn up", "link set other up")
    host.ip("route add default dev vpn table 52", "route add default dev vpn table 51820")
    host.ip("rule add not fwmark 51820 table 51820", "rule add table main suppress_prefixlength 0")
    host.ip("rule add pref 1 table 77")
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    former = "rule add pref 6780 fwmark 0x74756d iif tulle table main"
    for change in (["rule add pref 5270 table 52"], ["rule add pref 100 table 52", former]):
        host.ip(*change)
        run(ensure_bridge(CONFIG))
        for packet, device in {
            "10.32.0.1 from 169.254.53.53": "tulle",
            "10.32.0.1 mark 0x74756d": "tulle",
            "192.0.2.1 from 10.32.0.1 iif tulle mark 0x74756d": "vpn",
        }.items():
            assert f" dev {device} " in host.run("sh", "-c", f"ip route get {packet}").stdout
    run(remove_bridge("tulle"))
    assert "tulle" not in host.run("ip", "rule").stdout
    assert "6783" not in host.run("ip", "rule").stdout


def test_another_kind_of_interface_of_that_name_is_not_removed(host: Namespace, run: Run) -> None:
    host.ip("link add tulle type veth peer name other")
    run(remove_bridge("tulle"))
    assert link(host, "tulle")["linkinfo"]["info_kind"] == "veth"


@pytest.mark.parametrize("next_hop", ["via 192.168.77.1", "dev vpn"])
def test_the_split_default_route_of_a_vpn_overlaps_no_range(host: Namespace, run: Run, next_hop: str) -> None:
    host.ip("link add vpn up type veth", "address add 192.168.77.2/24 dev vpn")
    host.ip(f"route add 0.0.0.0/1 {next_hop}", f"route add 128.0.0.0/1 {next_hop}")
    run(route_conflicts.check_range(IPv4Network("10.32.0.0/12"), "tulle"))
    run(route_conflicts.check_subnet(IPv4Network("172.20.0.0/16"), "tulle"))
    with pytest.raises(UserError, match="through vpn"):
        run(route_conflicts.check_range(IPv4Network("192.168.0.0/16"), "tulle"))


@pytest.mark.parametrize("subnet", ["10.9.0.0/24", "fd09::/64"])
def test_a_restored_route_keeps_its_metric(host: Namespace, subnet: str) -> None:
    version = 6 if ":" in subnet else 4

    def remove_and_restore() -> None:
        with Rtnl() as rtnl:
            routes = rtnl.dump(netlink.list_routes(77, family=netlink.FAMILY[version]))
            assert len(routes) == 2
            rtnl.send([*map(netlink.delete_route, routes), *map(netlink.append_route, routes)])

    host.ip("link add one up type veth peer name other")
    host.ip(*(f"route add {subnet} dev one metric {metric} table 77" for metric in (5, 700)))
    host.inside(remove_and_restore)
    listed = host.run("ip", f"-{version}", "route", "show", "table", "77").stdout
    assert ("metric 5 " in listed, "metric 700 " in listed) == (True, True)


@pytest.mark.gate
def test_foreign_routing_rules_with_similar_marks_stay(host: Namespace, run: Run) -> None:
    """In tulle's bits, these marks equal its own. Without the first rule, traffic would bypass a VPN."""
    host.ip("rule add pref 200 not fwmark 0x1234 table 77", "rule add pref 100 fwmark 0x3214 table 78")
    before = host.run("ip", "rule").stdout
    run(ensure_bridge(CONFIG))
    run(remove_bridge("tulle"))
    assert host.run("ip", "rule").stdout == before
