"""Sets up the data paths that ``load.py`` compares."""

from collections.abc import Sequence

from bench.load import Ends
from lab.container import Container
from lab.host import Host
from lab.wait import wait_until
from tulle.host.firewall import tables
from tulle.host.firewall.foreign.outcome import BUSY_RATE
from tulle.mtu import DEFAULT_MTU as MTU

PASSWORD = ("--password", "a long and rather random secret 4711")
_DOCKER_RULES = """*nat
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
COMMIT
*filter
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker0 -j ACCEPT
COMMIT
"""


def like_a_docker_host(host: Host) -> None:
    """Enable forwarding, and add Docker's NAT and filter rules."""
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    host.run("iptables-restore", "--noflush", text=_DOCKER_RULES)


def pause_firewall_check(hosts: Sequence[Host]) -> None:
    """Keep these hosts busy until their firewall check has paused, as it does on a busy host after 30 s."""

    def is_counting(host: Host) -> bool:
        return tables.CHECK[4].name in host.run("nft", "list", "tables").stdout

    def have_paused() -> bool:
        for host in hosts:
            with host.socket() as sender:
                sender.bind(("127.0.0.1", 0))
                for _ in range(3 * BUSY_RATE):
                    sender.sendto(b"", sender.getsockname())
        return not any(map(is_counting, hosts))

    wait_until(lambda: all(map(is_counting, hosts)), what="the firewall check begins")
    wait_until(have_paused, 60, "the firewall check pauses", interval=0.5)


def block_kernel_transports(host: Host) -> None:
    """Drop VXLAN, even inside WireGuard, so that only the sleeve works."""
    host.nft("table inet bench { chain in { type filter hook input priority -300; udp dport 6784 drop; }; }")


def through_tulle(near: Host, far: Host, name: str) -> Ends:
    client, server = near.container(f"{name}-client"), far.container(f"{name}-server")
    near.attach(client)
    return Ends(client, server, str(far.attach(server).ip))


def plain_container(host: Host, name: str, address: str) -> Container:
    """A container whose host-side veth has this name."""
    made = host.container(name)
    host.ip(f"link add name {name} mtu {MTU} up type veth peer name eth0 mtu {MTU} netns {made.name}")
    made.ip(f"address add {address}/24 dev eth0", "link set eth0 up")
    return made


def routed(near: Host, far: Host, underlay: str) -> Ends:
    """As Calico, and flannel with host-gw or WireGuard."""
    made = []
    for host, other in ((near, far), (far, near)):
        made.append(plain_container(host, "routed", f"10.78.{host.number}.2"))
        host.ip(
            f"address add 10.78.{host.number}.1/24 dev routed",
            f"route add 10.78.{other.number}.0/24 via {underlay}.{other.number}",
        )
        made[-1].ip(f"route add default via 10.78.{host.number}.1")
    return Ends(made[0], made[1], f"10.78.{far.number}.2")


def bridged_vxlan(near: Host, far: Host, underlay: str) -> Ends:
    """What one would set up by hand. The bridges are called ``plain-br``, and the subnet is 10.77.0.0/24."""
    made = []
    for host, other in ((near, far), (far, near)):
        made.append(plain_container(host, "plain", f"10.77.0.{host.number}"))
        host.ip(
            f"link add plain-vx mtu {MTU} up type vxlan id 77 dstport 4790 remote {underlay}.{other.number}"
            " noudpcsum",
            "link add plain-br up type bridge",
            "link set plain master plain-br",
            "link set plain-vx master plain-br",
        )
    return Ends(made[0], made[1], f"10.77.0.{far.number}")
