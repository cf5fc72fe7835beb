"""The state that flannel 0.28 creates on a node with its default manifest: VXLAN and --ip-masq.

No package has flanneld. Its CNI plugin only delegates to ``bridge`` and ``host-local``, which are real here.
"""

import json
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Any

from lab import Host

PODS = "10.244.0.0/16"
CNI_FILE = "/etc/cni/net.d/10-flannel.conflist"


def install(subnets: Mapping[Any, str], legacy: Host | None = None) -> None:
    """``subnets``: the podCIDR of each node. The node ``legacy`` uses iptables-legacy."""
    for node, subnet in subnets.items():
        tunnel = f"vxlan id 1 local {node.address} dev eth0 dstport 8472 nolearning"
        node.ip(
            f"link add flannel.1 address {_mac(node)} mtu 1450 up type {tunnel}",
            f"address add {ip_network(subnet)[0]}/32 dev flannel.1",
        )
        for other in subnets.keys() - {node}:
            gateway = ip_network(subnets[other])[0]
            node.run("bridge", "fdb", "add", _mac(other), "dev", "flannel.1", "dst", str(other.address))
            node.ip(
                f"neighbour add {gateway} lladdr {_mac(other)} dev flannel.1 nud permanent",
                f"route add {subnets[other]} via {gateway} dev flannel.1 onlink",
            )
        restore = "iptables-legacy-restore" if node is legacy else "iptables-nft-restore"
        node.run(restore, "--noflush", "--wait", text=_rules(subnet))
        node.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")
        node.run("cp", "/dev/stdin", CNI_FILE, text=json.dumps(_network(node, subnet)))


def traces(node: Host) -> list[str]:
    """The lines about flannel or the migration in the node's interfaces, routes, rules and CNI files."""
    listing = "ip link; ip route; nft list ruleset; iptables-legacy-save; ls /etc/cni/net.d"
    lines = node.run("sh", "-ec", listing).stdout.lower().splitlines()
    return [
        line for line in lines if any(word in line for word in ("flannel", "cni0", "05-tulle", "migration"))
    ]


def _mac(node: Host) -> str:
    return f"9a:00:00:00:00:{node.number:02x}"


def _rules(subnet: str) -> str:
    masq, forward = (f'-m comment --comment "flanneld {purpose}"' for purpose in ("masq", "forward"))
    return f"""*nat
:FLANNEL-POSTRTG -
-A POSTROUTING {masq} -j FLANNEL-POSTRTG
-A FLANNEL-POSTRTG -m mark --mark 0x4000/0x4000 {masq} -j RETURN
-A FLANNEL-POSTRTG -s {subnet} -d {PODS} {masq} -j RETURN
-A FLANNEL-POSTRTG -s {PODS} -d {subnet} {masq} -j RETURN
-A FLANNEL-POSTRTG ! -s {PODS} -d {subnet} {masq} -j RETURN
-A FLANNEL-POSTRTG -s {PODS} ! -d 224.0.0.0/4 {masq} -j MASQUERADE --random-fully
-A FLANNEL-POSTRTG ! -s {PODS} -d {PODS} {masq} -j MASQUERADE --random-fully
COMMIT
*filter
:FLANNEL-FWD -
-A FORWARD {forward} -j FLANNEL-FWD
-A FLANNEL-FWD -s {PODS} {forward} -j ACCEPT
-A FLANNEL-FWD -d {PODS} {forward} -j ACCEPT
COMMIT
"""


def _network(node: Host, subnet: str) -> dict[str, Any]:
    ipam = {"type": "host-local", "ranges": [[{"subnet": subnet}]], "routes": [{"dst": PODS}]}
    ipam["dataDir"] = str(node.directory / "host-local")
    bridge = {"type": "bridge", "mtu": 1450, "hairpinMode": True, "isDefaultGateway": True, "ipam": ipam}
    portmap = {"type": "portmap", "capabilities": {"portMappings": True}}
    return {"name": "cbr0", "cniVersion": "0.3.1", "plugins": [bridge, portmap]}
