"""Hosts with IPv4, IPv6 or both form one mesh."""

import pytest

from lab import Host, Lab, Mode, probe, wait_until

pytestmark = pytest.mark.wireguard

# Drops the dials between h2 and h3 over IPv4 until one over IPv6 has passed, as at the end of an outage.
IPV6_FIRST = """
table bridge ipv6_first {
    set opened { type inet_service; flags dynamic; }
    chain forward {
        type filter hook forward priority 300
        ip6 saddr != fd99::1 ip6 daddr != fd99::1 tcp sport 6783 add @opened { tcp sport }
        ip saddr != 10.99.0.1 ip daddr != 10.99.0.1 tcp flags == syn tcp dport != @opened drop
    }
}
"""


def test_hosts_without_a_common_family_reach_each_other(lab: Lab) -> None:
    """The host between them has both. It is specified in each notation of an address."""
    both, four, six = lab.host(families="46"), lab.host(families="4"), lab.host(families="6")
    both.launch()
    four.begin_launch(f"::ffff:{both.address}")
    six.begin_launch(f"[{both.addresses[1]}]:6783".upper())
    for host in (four, six):
        host.wait_ready()
    here, there = four.container("a"), six.container("b")
    four.attach(here)
    address = six.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping over the relay")
    assert here.pings(address, size=3000)
    assert f"-> [{both.addresses[1]}]:6783" in six.view("connections")
    assert f"-> {both.address}:6783" in four.view("connections")


def established(host: Host) -> str:
    """The addresses of the established connections."""
    links = host.report()["Router"]["Connections"]
    return " ".join(link["Address"] for link in links if link["State"] == "established")


def test_a_zone_is_a_part_of_an_address(lab: Lab) -> None:
    """Hosts on one switch need no addresses but those that their kernels make."""
    one, two = lab.make_hosts(2)
    show = ("ip", "-6", "-o", "address", "show", "dev", "eth0", "scope", "link")
    local = wait_until(lambda: one.run(*show).stdout, what="a link-local address").split()[3]
    one.launch()
    two.launch(f"{local.partition('/')[0]}%eth0")
    wait_until(lambda: "%eth0]:6783" in established(two), what="a connection on the link")
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping across")


def test_when_one_family_fails_the_other_takes_over(lab: Lab) -> None:
    one, two = hosts = [lab.host(families="46") for _ in range(2)]
    one.launch()
    two.launch(one)
    lab.wait_connected(hosts)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping")
    for failing, left in (("4", "fd99::"), ("6", "10.99.0.")):
        lab.partition([one], [two], families=failing)
        wait_until(lambda left=left: left in established(one), 60, f"a connection without IPv{failing}")  # type: ignore[misc]
        wait_until(lambda: here.pings(address), what="a ping over the other family")
        lab.heal()


def test_hosts_connect_over_ipv4_even_if_a_dial_over_ipv6_succeeds_first(lab: Lab) -> None:
    """Over IPv6, the default MTU would not fit."""
    hosts = [lab.host(families="46") for _ in range(3)]
    lab.switch.nft(IPV6_FIRST)
    hosts[0].launch()
    for host in hosts[1:]:
        host.launch(hosts[0])
    lab.wait_connected(hosts)
    assert "6783" in lab.switch.run("nft", "list", "set", "bridge", "ipv6_first", "opened").stdout
    assert "fd99::" not in established(hosts[1])


def test_hosts_behind_firewalls_find_a_direct_path(lab: Lab) -> None:
    """Both firewalls accept only replies, so neither host can connect to the other.

    They stand for routers. Without the ports, tulle would take the rule for a default deny, and open its own.
    """
    relay, one, two = lab.host(families="6"), lab.host(families="6"), lab.host(families="6")
    relay.launch()
    for host in (one, two):
        host.nft(
            "table inet outside { chain input { type filter hook input priority 0; "
            'iifname "eth0" ct state new meta l4proto { tcp, udp } th dport 1024-65535 drop; }; }'
        )
        host.launch(relay)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping over the relay")
    wait_until(lambda: f"~> [{two.address}]:6783" in one.view("connections"), 60, "a direct path")
    lab.cut(one, relay)
    assert here.pings(address)


@pytest.mark.parametrize("program", ["ip6tables-nft", "ip6tables-legacy"])
@pytest.mark.mode(Mode.KERNEL_PATH)
def test_a_firewall_that_drops_by_default_accepts_other_hosts(lab: Lab, program: str) -> None:
    one, two = hosts = [lab.host(families="6") for _ in range(2)]
    if "Table does not exist" in one.run(program, "-S", check=False).stderr:
        pytest.skip(f"{probe.KERNEL_LACKS}{program}")
    for host in hosts:
        host.run(program, "-A", "INPUT", "-p", "icmpv6", "-j", "ACCEPT")
        host.run(program, "-A", "INPUT", "-m", "conntrack", "--ctstate", "ESTABLISHED", "-j", "ACCEPT")
        host.run(program, "-P", "INPUT", "DROP")
    one.launch()
    two.launch(one)
    lab.wait_connected(hosts)
    wait_until(one.kernel_transports, what="tunnels")


def test_frames_take_the_other_family_if_only_they_are_blocked(lab: Lab) -> None:
    one, two = lab.host(families="46"), lab.host(families="46")
    lab.switch.rules("ether type ip6 meta l4proto udp drop")
    one.launch()
    two.launch(one.addresses[1])
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    wait_until(lambda: here.pings(address), 60, "a ping over IPv4")
    assert f"[{two.addresses[1]}]" in established(one), "the connection itself still runs over IPv6"
