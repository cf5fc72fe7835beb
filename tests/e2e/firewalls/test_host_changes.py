"""What other processes change on a host is restored within seconds, logged once, and counted."""

import json
import re
import time

import pytest

from lab import Host, Lab, wait_until
from lab.container import Container

pytestmark = pytest.mark.wireguard

CHANGES = {
    "rules, addresses and routes, as by `netplan apply`": """
        ip rule flush; ip rule add pref 32766 lookup main; ip rule add pref 32767 lookup default
        ip -6 rule flush; ip -6 rule add pref 32766 lookup main
        ip addr flush dev tulle; ip route flush table 6783""",
    "devices down": "for name in tulle tulle-vx tulle-tap PORT; do ip link set $name down; done",
    "devices renamed": """
        ip link set tulle down; ip link set tulle name br7; ip link set br7 up
        ip link set tulle-vx down; ip link set tulle-vx name vxlan7""",
    "the bridge deleted": "ip link del tulle",
    "a device moved into another namespace": """
        unshare --net sleep 30 >/dev/null 2>&1 &
        while [ /proc/$!/ns/net -ef /proc/$$/ns/net ]; do sleep 0.05; done; ip link set tulle-vx netns $!""",
    "devices changed": """
        ip link add other type bridge; ip link set tulle-vx master other; ip link set PORT nomaster
        ip link set tulle address 02:00:00:00:99:99 mtu 1280 arp off; ip link set tulle-vx mtu 1000
        ip link set tulle type bridge stp_state 1; ip link set PORT mtu 1000; ip link del other""",
    "options of ports": """
        bridge link set dev PORT state 0 learning off; bridge link set dev PORT isolated on flood off
        bridge link set dev tulle-vx flood off learning off state 0
        for name in tulle-vx PORT; do bridge link set dev $name neigh_suppress on locked on guard on; done""",
    "the forwarding table flushed": "bridge fdb flush dev tulle",
    "tc hooks and settings": """
        for name in tulle-vx tulle-tap PORT; do tc qdisc del dev $name clsact; done
        sysctl -qw net.ipv4.conf.tulle.arp_ignore=0 net.ipv4.conf.tulle.src_valid_mark=0
        sysctl -qw net.ipv4.ip_forward=0""",
    "a tc filter, the firewall and a setting": """
        tc filter del dev tulle-vx egress; nft flush ruleset; sysctl -qw net.ipv4.conf.tulle.forwarding=0""",
    "a rule too many": "nft insert rule inet tulle input drop",
}

STATE = """
ip -o -4 addr | awk '{print $2, $4}' | sort; ip rule; ip route show table 6783
ip -6 rule; ip -6 route show table 6783
nft list tables | sort | while read -r table; do nft list $table; done
cd /proc/sys/net/ipv4; cat ip_forward conf/tulle/arp_ignore conf/tulle/src_valid_mark conf/tulle/forwarding
for name in tulle tulle-vx tulle-tap PORT; do
    ip -d link show $name | sed -E 's/^[0-9]+: //'
    tc filter show dev $name ingress; tc filter show dev $name egress
done | grep -oE '^tulle[^@ ]*|mtu [0-9]+ |master [^ ]+|[<,]UP|NOARP|isolated on|stp_state .|direct-action'
bridge -d link show | grep -oE 'state [a-z]+|[a-z_]+ (on|off)' | sort | uniq -c
mac=$(ip link show tulle | grep -o 'ether [^ ]*' | cut -c 7-); echo $mac
bridge fdb get $mac br tulle | grep -o permanent
"""
"""What matters of a host's network, without what is new in a new device."""


def shell(host: Host, command: str) -> str:
    return host.run("sh", "-c", command, check=False).stdout


def settled(host: Host, command: str) -> str:
    """What a command prints when nothing changes any more: hosts tell each other what firewalls need."""
    while True:
        before = shell(host, command)
        time.sleep(1)
        if shell(host, command) == before:
            return before


def counters(host: Host) -> dict[str, float]:
    """The counters in the metrics, by name and labels."""
    lines = re.findall(r"^(tulle_\S*_total\S*) (\S+)$", host.http("GET", "/metrics")[1], re.MULTILINE)
    return {name: float(value) for name, value in lines}


@pytest.fixture
def pair(lab: Lab) -> tuple[Host, Container, str]:
    """A host that is exposed, a container on it, and the address of one elsewhere."""
    one, two = lab.cluster(2)
    here, there = one.container("here"), two.container("there")
    one.attach(here)
    far = str(two.attach(there).ip)
    one.tulle("daemon", "expose", "10.33.0.1/12")
    wait_until(lambda: here.pings(far), what="containers reach each other")
    return one, here, far


def test_foreign_changes_are_repaired(pair: tuple[Host, Container, str]) -> None:
    one, here, far = pair
    port = json.loads(shell(one, "ip -j link show master tulle type veth"))[0]["ifname"]
    wait_until(
        lambda: "bpf" in shell(one, f"tc filter show dev {port} ingress"), what="the port has its program"
    )
    state = STATE.replace("PORT", port)
    before, counted = settled(one, state), counters(one)
    for what, change in CHANGES.items():
        shell(one, change.replace("PORT", port))
        wait_until(lambda: shell(one, state) == before, what=f"{what}: restored", interval=0.3)
    one.nft("add table ip f; add chain ip f out { type filter hook output priority 0; policy drop; }")
    wait_until(lambda: "let out" in shell(one, "nft list table ip f"), what="a strict output chain")
    addresses = here.addresses()
    shell(one, f"ip link del {port}")
    wait_until(lambda: here.addresses() == addresses, what="a deleted interface is back")
    wait_until(lambda: here.pings(far), what="containers reach each other again")
    wait_until(lambda: one.knows(f"{one.name}-here"), what="the container has its name")
    assert all(value >= counted.get(counter, 0) for counter, value in counters(one).items())
    _, metrics = one.http("GET", "/metrics")
    for kind in ("address", "firewall", "link", "program", "route", "rule", "sysctl"):
        assert re.search(rf'tulle_repairs_total{{kind="{kind}"}} [1-9]', metrics), kind
    assert "Traceback" not in one.log.read_text()


def test_a_process_that_keeps_undoing_repairs_is_reported_until_it_stops(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    insisting = "while :; do ip addr del 169.254.53.53/32 dev tulle 2>/dev/null; sleep 0.1; done"
    process = one.start("sh", "-c", insisting)
    said = "keeps changing the address 169.254.53.53/32 of tulle"
    wait_until(lambda: said in str(one.report()["Warnings"]), 60, what="status says so", interval=1)
    process.kill()
    wait_until(lambda: "169.254.53.53" in one.run("ip", "address").stdout, 45, "the address is back")
    wait_until(lambda: said not in str(one.report()["Warnings"]), what="the warning ends")
    assert one.log.read_text().count(said) == 1


def test_dockers_nftables_backend_may_rewrite_its_chain(lab: Lab) -> None:
    """Docker 29 does so for each container that starts or stops on one of its bridges."""
    (host,) = lab.cluster(1)
    chain = "ip docker-bridges raw-PREROUTING"
    host.nft("add table ip docker-bridges")
    host.nft(f"add chain {chain} {{ type filter hook prerouting priority raw; }}")
    for container in range(2):
        rule = f'ip daddr 172.17.0.{container + 2} iifname != "docker0" counter drop'
        host.nft(f"flush chain {chain}\nadd rule {chain} {rule}")
        wait_until(lambda: "bridged by tulle" in host.run("nft", "list", "chain", *chain.split()).stdout)
    assert "docker-bridges" not in host.log.read_text() + host.view("status")
