"""WireGuard's endpoints follow the underlay that tulle chooses, even under load."""

import pytest

from lab import Host, Lab, probe, wait_until
from lab.switch import Switch
from tulle.host.wireguard.device import is_available

pytestmark = [
    pytest.mark.wireguard,
    pytest.mark.skipif(not is_available(), reason=f"{probe.KERNEL_LACKS} WireGuard"),
]


def private_share(host: Host) -> float:
    """Of the next 200 KB that the host sends."""

    def sent() -> tuple[int, int]:
        lines = host.run("cat", "/proc/net/dev").stdout.replace(":", " ").splitlines()[2:]
        by_interface = {row[0]: int(row[9]) for row in map(str.split, lines)}
        return by_interface["eth1"], by_interface["eth0"] + by_interface["eth1"]

    before = sent()
    wait_until(lambda: sent()[1] > before[1] + 200_000, what="traffic", interval=0.5)
    private, total = (now - then for now, then in zip(sent(), before, strict=True))
    return private / total


@pytest.mark.parametrize(("prefix", "suffix"), [("10.77.0.", "/24"), ("fd77::", "/64 nodad")], ids=["4", "6"])
def test_busy_traffic_moves_to_the_private_network(lab: Lab, prefix: str, suffix: str) -> None:
    one, two = hosts = lab.make_hosts(2)
    private = Switch(f"{lab.prefix}private")
    lab.adopt(private)
    for host in hosts:
        private.plug(host, "eth1", host.switch_port)
        host.ip(f"address add {prefix}{host.number}{suffix} dev eth1")
        for switch in (lab.switch, private):  # so that packets are always in flight
            switch.run("tc", "qdisc", "add", "dev", host.switch_port, "root", "netem", "delay", "40ms")
    lab.form_cluster(hosts)
    address, client = one.attach(one.container("db")).ip, two.container("web")
    two.attach(client)
    assert client.pings(address)
    client.start("ping", "-q", "-l", "20", "-i", "0.01", "-s", "1000", str(address))

    def uses_private_network() -> bool:
        return all(host.kernel_transports() and private_share(host) > 0.9 for host in hosts)

    two.tulle("host", "connect", f"{prefix}1")
    wait_until(uses_private_network, 30)
    private.rules("meta l4proto udp drop")
    wait_until(lambda: f" endpoint={one.address}:6783 " in two.view("connections"), 30)
    assert private_share(two) < 0.1
    wait_until(lambda: f" {one.address} " in two.tulle("host", "ls"))
    private.rules()
    wait_until(uses_private_network, 60)
    wait_until(lambda: "endpoint=" not in two.view("connections"))
    wait_until(
        lambda: f" {prefix}1 " in two.tulle("host", "ls") and f" {prefix}2 " in one.tulle("host", "ls")
    )
