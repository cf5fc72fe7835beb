"""Hosts that reach each other over more than one underlay."""

from lab import Host, Lab, wait_until
from lab.switch import Switch


def second_network(lab: Lab, hosts: list[Host]) -> Switch:
    """An underlay in which the hosts have the addresses 10.77.0.1 and so on."""
    switch = Switch(f"{lab.prefix}second")
    lab.adopt(switch)
    for number, host in enumerate(hosts, 1):
        switch.plug(host, "eth1", f"second{number}")
        host.ip(f"address add 10.77.0.{number}/24 dev eth1")
    return switch


def uses(host: Host, network: str) -> bool:
    """Whether the only connection of a host is established in this underlay."""
    lines = [line.split() for line in host.view("connections").splitlines()]  # two while one replaces another
    return len(lines) == 1 and lines[0][1].startswith(network) and lines[0][2] == "established"


def test_the_specified_underlay_is_used_and_another_one_while_it_fails(lab: Lab) -> None:
    one, two = hosts = lab.make_hosts(2)
    private = second_network(lab, hosts)
    one.launch()
    two.launch(one)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    two.tulle("host", "connect", "10.77.0.1")
    for host in hosts:
        wait_until(lambda: uses(host, "10.77."), what="the connection uses the address that was named")  # noqa: B023
    private.rules("drop")
    wait_until(lambda: here.pings(address, wait=1), what="a ping over the other network")
    wait_until(lambda: uses(one, "10.99."), what="a connection in the other network")
    private.rules()
    wait_until(lambda: uses(one, "10.77."), what="the preferred network is used again")
    assert here.pings(address)


def test_a_vpn_through_the_container_network_is_no_path(lab: Lab) -> None:
    """Some VPNs look for endpoints by themselves, and find the addresses of exposed hosts."""
    one, two, three = lab.cluster(3)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    ends = [host.tulle("daemon", "expose").split()[0].partition("/")[0] for host in (one, two)]
    for number, host in enumerate((one, two)):
        host.ip(
            f"link add vpn0 type vxlan id 9 remote {ends[1 - number]} dstport 4790 dev tulle",
            f"address add 100.64.0.{number + 1}/24 dev vpn0",
            "link set vpn0 up mtu 1300",
        )
    lab.cut(one, two)
    wait_until(lambda: "relayed" in one.view("connections"), what="the third host relays")
    wait_until(lambda: here.pings(address), what="a ping over the third host")
    assert "100.64.0." not in one.view("connections") + three.view("connections")
