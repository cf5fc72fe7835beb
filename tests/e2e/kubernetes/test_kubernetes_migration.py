"""tulle beside flannel, and the leftovers of other pod networks.

``tests/systems/kubernetes`` has a real cluster.
"""

import contextlib
import itertools
import json
from functools import partial
from ipaddress import ip_address, ip_network

from lab import Lab, Namespace, flannel, wait_until
from lab.echo import ask, is_open, serve
from lab.small_api_server import ApiServer, SmallNode, start_nodes
from testlib.problem_codes import provoked
from tulle.problems import Code

PORT = 8080
PROXY = "configmaps", "kube-system", "kube-proxy"


def label(node: SmallNode, stage: str = "") -> None:
    node.api.put(("nodes", "", node.short), labels={"tulle/migration": stage} if stage else {})


def check_clients_of_service(node: SmallNode, pod: Namespace, address: str) -> None:
    """The rules are those of kube-proxy 1.36 with nftables, for ``externalTrafficPolicy: Local``."""
    node.nft(f"""table ip proxy
        delete table ip proxy
        table ip proxy {{
            chain services {{ type nat hook prerouting priority dstnat;
                tcp dport 80 dnat to {address}:{PORT}
            }}
            chain hairpins {{ type nat hook postrouting priority srcnat;
                ct status dnat ip saddr {address} ip daddr {address} masquerade
            }}
        }}""")
    external_client = node.api.host
    assert wait_until(partial(ask, external_client, node.address, 80))[1] == str(external_client.address)
    assert wait_until(partial(ask, pod, "10.96.0.20", 80))[0] == pod.name


def test_pods_on_flannel_and_on_tulle_reach_each_other_until_flannel_is_removed(lab: Lab) -> None:
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        api.put(PROXY, data={"config.conf": f"clusterCIDR: {flannel.PODS}"})
        first, second = nodes = [lab.host(name, kind=SmallNode) for name in ("n1", "n2")]
        subnets = {first: "10.244.0.0/24", second: "10.244.1.0/24"}
        backends = {first: "nftables", second: "iptables-legacy"}
        flannel.install(subnets, backends)
        flanneld = cleanup.enter_context(contextlib.ExitStack())
        flanneld.enter_context(flannel.running(subnets, backends))
        for node in nodes:
            node.register(api)
            node.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.flannel/1.rp_filter=1")
            api.put(("nodes", "", node.short), spec={"podCIDRs": [subnets[node]]})
            label(node, "flannel")
        for node in nodes:
            node.begin_as_node()
        for node in nodes:
            node.wait_ready()
            wait_until(node.passes_readiness_probe, 60)
        old = [node.pod(f"old-{node.short}") for node in nodes]
        outsider, _ = first.pod("outsider")
        assert [address for _, address in old] == ["10.244.0.2", "10.244.1.2"]
        assert not {"kube-leftovers", "kube-cni-unused"} & {
            found["Code"] for found in first.report()["Problems"]
        }
        assert "overlaps" not in str(first.report()["Warnings"])

        label(first, "tule")
        wait_until(
            lambda: (
                "tulle/migration=tule has no effect" in provoked(Code.KUBE_MIGRATION_BLOCKED, first.report())
            ),
            60,
        )
        for node, stage in ((first, "tulle"), (first, "flannel"), (first, "tulle"), (second, "tulle")):
            label(node, stage)
            name = {"tulle": "tulle", "flannel": "cbr0"}[stage]
            wait_until(lambda node=node, name=name: node.first_network()["name"] == name)
        insiders = {
            "podSelector": {
                "matchExpressions": [{"key": "name", "operator": "NotIn", "values": ["outsider"]}]
            }
        }
        rules = {
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{"from": [insiders]}],
            "egress": [{"to": [insiders]}],
        }
        api.put(("networkpolicies", "default", "insiders"), spec=insiders | rules)
        new = [node.pod(f"new-{node.short}") for node in nodes]
        for pod, _ in old + new:
            serve(cleanup, pod, PORT)
        for (client, source), (_, address) in itertools.permutations(old + new, 2):
            assert wait_until(partial(ask, client, address, PORT, size=5000))[1] == source
        assert all(ip_address(address) in ip_network("10.244.128.0/17") for _, address in new)
        assert not is_open(outsider, new[0][1], PORT)

        first.ip("link delete flannel.1")  # flanneld creates it again, with strict reverse-path filtering
        wait_until(lambda: "flannel.1" in first.run("ip", "route").stdout, what="flanneld has noticed")
        assert wait_until(partial(ask, new[1][0], old[0][1], PORT), 60)[1] == new[1][1]
        assert wait_until(partial(ask, new[0][0], old[1][1], PORT))[1] == new[0][1]
        assert wait_until(partial(ask, old[1][0], new[0][1], PORT))[1] == old[1][1]
        api.put(("networkpolicies", "default", "insiders"), spec=insiders | {"policyTypes": []})
        for node, (pod, address) in zip(nodes * 2, old + new, strict=True):
            check_clients_of_service(node, pod, address)

        flanneld.close()
        second.delete_pod("old-n2")
        for node in nodes:
            label(node, "cleanup")
        wait_until(lambda: "still in use on n1, and" in provoked(Code.KUBE_MIGRATING, second.report()), 60)
        assert wait_until(partial(ask, new[1][0], old[0][1], PORT)), "n2 keeps flannel for the pods of n1"
        for name in ("old-n1", "outsider"):
            first.delete_pod(name)
        for node in nodes:
            wait_until(
                lambda node=node: "flannel is gone" in provoked(Code.KUBE_MIGRATING, node.report()), 60
            )
        for node in nodes:
            label(node)
        for node in nodes:
            wait_until(lambda node=node: not flannel.traces(node), interval=0.3)
        assert wait_until(partial(ask, new[0][0], new[1][1], PORT))[1] == new[0][1]


def test_a_node_reports_what_other_software_has_left(lab: Lab) -> None:
    with ApiServer(lab) as api:
        api.put(PROXY, data={"config.conf": f"clusterCIDR: {flannel.PODS}"})
        (node,) = start_nodes(lab, api, 1)
        file, network = node.private("/etc/cni") / "net.d/99-tulle.conflist", node.network()
        file.write_text(json.dumps(network | {"plugins": [*network["plugins"], {"type": "removed-mesh"}]}))
        wait_until(lambda: "/opt/cni/bin/removed-mesh" in provoked(Code.KUBE_CNI_UNUSED, node.report()), 60)
        assert not node.passes_readiness_probe()
        file.write_text(json.dumps(network))
        wait_until(node.passes_readiness_probe)

        node.run("iptables-nft-restore", "--noflush", text="*nat\n:WEAVE -\n-A WEAVE -j MASQUERADE\nCOMMIT\n")
        rejects = "*filter\n:KUBE-ROUTER-FORWARD -\n-A KUBE-ROUTER-FORWARD -j REJECT\nCOMMIT\n"
        node.run("iptables-nft-restore", "--noflush", text=rejects)
        node.ip("route add blackhole 10.244.9.0/26 proto bird")
        flannel.install({node: "10.244.7.0/24"})
        node.ip("link add cni0 up type bridge", "address add 10.244.7.1/24 dev cni0")
        for text in ("Calico has left routes (10.244.9.0/26)", "chains (WEAVE)", "FLANNEL-POSTRTG", "cni0"):
            wait_until(lambda text=text: text in provoked(Code.KUBE_LEFTOVERS, node.report()), 60)
        assert "--disable-network-policy" in provoked(Code.KUBE_LEFTOVERS, node.report())
        assert not node.passes_readiness_probe()

        file.with_name("05-tulle.conflist").write_text(json.dumps(network))
        label(node, "flannel")
        wait_until(lambda: "05-tulle.conflist" in provoked(Code.KUBE_MIGRATION_BLOCKED, node.report()), 60)

        announcement = f"route add blackhole {flannel.PODS} proto bird metric 32"  # hides no pod
        node.ip("route delete 10.244.9.0/26", announcement)
        label(node, "cleanup")
        wait_until(lambda: "flannel is gone" in provoked(Code.KUBE_MIGRATING, node.report()), 60)
        wait_until(node.passes_readiness_probe)
        assert "WEAVE" in node.run("iptables-nft-save").stdout

        api.put(("nodes", "", node.short), spec={"podCIDRs": ["10.244.7.0/24"]})
        label(node)
        node.ip(f"route add 10.244.7.0/24 via {api.host.address}")  # as flannel's host-gw leaves it
        node.ip("route add 192.0.2.0/24 dev eth0")  # an on-link route has the daemon read all routes now
        wait_until(lambda: "podCIDR 10.244.7.0/24 hides pods" in node.status_page("/ready"), 60)
