"""Pod to pod over kernel VXLAN in a real Kubernetes cluster, against flannel's data path.

That data path is on two other hosts, which have a copy of kube-proxy's rules and none of tulle's.
"""

import re
import subprocess
import sys

from bench import ROOT
from bench.effort import effort
from bench.load import Comparison, Ends, Load, compile_load
from bench.rivals import use_kubernetes, version_of
from lab import Lab, Mode, wait_until
from lab.kubernetes import Cluster
from tulle.mtu import DEFAULT_MTU

ROUNDS, MILLISECONDS, SERVICES = effort(40, 2), 50, 20
_FLANNEL_RULES = """*nat
-A POSTROUTING -s 10.244.0.0/16 -d 10.244.0.0/16 -j RETURN
-A POSTROUTING -s 10.244.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE
COMMIT
*filter
-A FORWARD -s 10.244.0.0/16 -j ACCEPT
-A FORWARD -d 10.244.0.0/16 -j ACCEPT
COMMIT
"""


def rivals() -> dict[str, str]:
    return {"kube-proxy": version_of("kube-proxy", "--version")}


def run() -> Comparison:
    use_kubernetes()
    subprocess.run([sys.executable, ROOT / "scripts" / "build-image"], check=True)
    with Lab(mode=Mode.README) as lab:
        cluster = Cluster(lab)
        trusted = '\n            - {name: TULLE_TRUSTED_SUBNETS, value: "10.99.0.0/24"}'
        manifest = cluster.prepare_tulle().replace("has a variable", "has a variable" + trusted)
        cluster.kubectl("apply", "-f", "-", text=manifest)
        client, server = (cluster.pod(f"on-{node.short}", node) for node in cluster.nodes)
        for number in range(SERVICES):
            cluster.service(f"service{number}", {"name": server.name}, 80)
        cluster.wait_running(client, server)
        lab.at_end(server.end)
        wait_until(lambda: "fastdp" in cluster.first.view("connections"))
        for node in cluster.nodes:
            wait_until(
                lambda node=node: f"service{SERVICES - 1}:tcp cluster IP" in node.run("iptables-save").stdout
            )
        compared = {"tulle": Ends(client, server, server.addresses[4]), "flannel": _flannel(cluster)}
        return Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, compared).against_each_rival()[
            "flannel"
        ]


def _flannel(cluster: Cluster) -> Ends:
    """A container on each of two hosts: behind a bridge, routed through a VXLAN device, with the same MTU."""
    hosts, containers = cluster.lab.make_hosts(2), []
    for own, other in ((0, 1), (1, 0)):
        node, container = hosts[own], hosts[own].container("flannel")
        rules = cluster.nodes[own].run("iptables-save").stdout
        node.run("iptables-restore", text=re.sub(r"-m nfacct --nfacct-name +\S+", "", rules))  # only counters
        node.run("iptables-restore", "--noflush", text=_FLANNEL_RULES)
        node.ip(
            f"link add cni0 mtu {DEFAULT_MTU} up type bridge",
            f"address add 10.244.{own}.1/24 dev cni0",
            f"link add flannel.1 address 02:00:00:00:00:0{own + 1} mtu {DEFAULT_MTU} up"
            f" type vxlan id 1 dstport 8472 local {node.address} dev eth0 nolearning",
            f"address add 10.244.{own}.0/32 dev flannel.1",
            f"neighbour add 10.244.{other}.0 lladdr 02:00:00:00:00:0{other + 1} dev flannel.1",
            f"route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink",
            f"link add flannel-veth mtu {DEFAULT_MTU} master cni0 up"
            f" type veth peer eth0 mtu {DEFAULT_MTU} netns {container.name}",
        )
        remote = str(hosts[other].address)
        node.run("bridge", "fdb", "add", f"02:00:00:00:00:0{other + 1}", "dev", "flannel.1", "dst", remote)
        node.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.bridge.bridge-nf-call-iptables=1")
        container.ip(
            "link set eth0 up",
            f"address add 10.244.{own}.2/24 dev eth0",
            f"route add default via 10.244.{own}.1",
        )
        containers.append(container)
    return Ends(containers[0], containers[1], "10.244.1.2")
