"""The state that flannel 0.28 creates on a node with its default manifest: VXLAN and --ip-masq.

No package has flanneld. Its CNI plugin only delegates to ``bridge`` and ``host-local``, which are real here.
"""

import contextlib
import json
import re
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_network
from typing import Any

from lab import Host

PODS = "10.244.0.0/16"
CNI_FILE = "/etc/cni/net.d/10-flannel.conflist"
_USUAL_BACKEND, _RESYNC_SECONDS = "iptables-nft", 5


def install(subnets: Mapping[Any, str], backends: Mapping[Any, str] | None = None) -> None:
    """``subnets``: the podCIDR of each node. ``backends``: "iptables-legacy" or "nftables" for some nodes."""
    for node, subnet in subnets.items():
        _create_tunnel(node, subnets)
        backend = (backends or {}).get(node, _USUAL_BACKEND)
        if backend == "nftables":
            node.nft(_nftables_rules(subnet))
        else:
            node.run(f"{backend}-restore", "--noflush", "--wait", text=_rules(subnet))
        node.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")
        node.run("cp", "/dev/stdin", CNI_FILE, text=json.dumps(_network(node, subnet)))


@contextlib.contextmanager
def running(subnets: Mapping[Any, str], backends: Mapping[Any, str] | None = None) -> Iterator[None]:
    """After ``install``: what flanneld keeps doing. It rewrites its iptables rules, and creates a missing
    ``flannel.1`` again. Everything stays when it stops."""
    stopped = threading.Event()

    def resync() -> None:
        while not stopped.wait(_RESYNC_SECONDS):
            for node, subnet in subnets.items():
                if node.run("ip", "link", "show", "flannel.1", check=False).returncode:
                    _create_tunnel(node, subnets)
                backend = (backends or {}).get(node, _USUAL_BACKEND)
                if backend != "nftables":
                    rules = re.sub(r"^-A (POSTROUTING|FORWARD) .*", _delete_first, _rules(subnet), flags=re.M)
                    node.run(f"{backend}-restore", "--noflush", "--wait", text=rules)

    with ThreadPoolExecutor() as threads:
        flanneld = threads.submit(resync)
        try:
            yield
        finally:
            stopped.set()
    flanneld.result()


def _delete_first(jump: re.Match[str]) -> str:
    return f"{jump[0].replace('-A', '-D', 1)}\n{jump[0]}"


def _create_tunnel(node: Host, subnets: Mapping[Any, str]) -> None:
    tunnel = f"vxlan id 1 local {node.address} dev eth0 dstport 8472 nolearning"
    node.ip(
        f"link add flannel.1 address {_mac(node)} mtu 1450 up type {tunnel}",
        f"address add {ip_network(subnets[node])[0]}/32 dev flannel.1",
    )
    for other in subnets.keys() - {node}:
        gateway = ip_network(subnets[other])[0]
        node.run("bridge", "fdb", "add", _mac(other), "dev", "flannel.1", "dst", str(other.address))
        node.ip(
            f"neighbour add {gateway} lladdr {_mac(other)} dev flannel.1 nud permanent",
            f"route add {subnets[other]} via {gateway} dev flannel.1 onlink",
        )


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


def _nftables_rules(subnet: str) -> str:
    """With ``EnableNFTables``."""
    return f"""table ip flannel-ipv4 {{
        chain forward {{ type filter hook forward priority filter;
            ip saddr {PODS} accept
            ip daddr {PODS} accept
        }}
        chain postrtg {{ type nat hook postrouting priority srcnat;
            meta mark 0x4000 return
            ip saddr {subnet} ip daddr {PODS} return
            ip saddr {PODS} ip daddr {subnet} return
            ip saddr != {subnet} ip daddr {PODS} return
            ip saddr {PODS} ip daddr != 224.0.0.0/4 masquerade fully-random
            ip saddr != {PODS} ip daddr {PODS} masquerade fully-random
        }}
    }}"""


def _network(node: Host, subnet: str) -> dict[str, Any]:
    ipam = {"type": "host-local", "ranges": [[{"subnet": subnet}]], "routes": [{"dst": PODS}]}
    ipam["dataDir"] = str(node.directory / "host-local")
    bridge = {"type": "bridge", "mtu": 1450, "hairpinMode": True, "isDefaultGateway": True, "ipam": ipam}
    portmap = {"type": "portmap", "capabilities": {"portMappings": True}}
    return {"name": "cbr0", "cniVersion": "0.3.1", "plugins": [bridge, portmap]}
