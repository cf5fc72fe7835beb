"""Daemons of Kubernetes nodes with a small API server. ``tests/systems/kubernetes`` has real clusters."""

import base64
import contextlib
import json
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Any

import pytest

from e2e.weave_lab import dialled, weave_peer
from lab import Lab, Namespace, wait_until
from lab.echo import ask, serve
from lab.small_api_server import ApiServer, SmallNode, start_nodes
from testlib.problem_codes import provoked
from tulle.problems import Code

REGISTRY, PROXY = ("configmaps", "kube-system", "tulle"), ("configmaps", "kube-system", "kube-proxy")
SYN, FIN_ACK = 0x02, 0x11


def warnings(node: SmallNode) -> str:
    try:
        return "\n".join(node.report()["Warnings"])
    except OSError as error:  # the daemon restarts
        raise AssertionError(error) from None


def patch_registry(api: ApiServer, entries: dict[str, str]) -> None:
    with api.changed:
        api.put(REGISTRY, data=registry(api) | entries)


def registry(api: ApiServer) -> Any:
    return dict(api.history)[REGISTRY].get("data", {})


def reaches(client: Namespace, address: str) -> bool:
    return client.run("ping", "-c1", "-W1", address, check=False).returncode == 0


def has_ipv6(pod: Namespace) -> bool:
    return "fd74:" in pod.run("ip", "address").stdout


def test_nodes_that_cannot_reach_each_other_share_the_range_of_the_cluster(lab: Lab) -> None:
    with ApiServer(lab) as api:
        api.put(PROXY, data={"config.conf": "clusterCIDR: 10.244.0.0/16"})
        nodes = [lab.host(name, kind=SmallNode) for name in ("n1", "n2")]

        def report_address(node: SmallNode, address: object) -> None:
            addresses = [{"type": "InternalIP", "address": str(address)}]
            api.put(("nodes", "", node.short), status={"addresses": addresses})

        for node in nodes:
            node.ip("address add 10.0.2.15/32 dev lo")
            node.register(api)
            report_address(node, "10.0.2.15")
        for node in nodes:
            node.begin_as_node()
        for node in nodes:
            node.wait_ready()
            wait_until(lambda node=node: "n1, n2 have the same address 10.0.2.15" in warnings(node))
            wait_until(lambda node=node: node.report()["IPAM"]["Entries"])
        for node in nodes:
            report_address(node, node.address)
        (client, _), (server, address) = (node.pod(f"on-{node.short}") for node in nodes)
        wait_until(lambda: reaches(client, address), 60)
        assert ip_address(address) in ip_network("10.244.0.0/16")
        assert not has_ipv6(server)


@pytest.mark.long
def test_an_installation_keeps_its_range_and_families_until_the_user_changes_them(lab: Lab) -> None:
    with ApiServer(lab) as api:
        first, second = nodes = start_nodes(lab, api, 2)
        api.put(PROXY, data={"config.conf": "clusterCIDR: 10.244.0.0/16"})
        first.stop()
        first.begin_as_node("--ipalloc-range", "10.244.0.0/16", "--ip-families", "ipv6,ipv4")
        first.wait_ready()
        for problem in ("TULLE_IPALLOC_RANGE has no effect", "but the cluster's is 10.244.0.0/16"):
            wait_until(lambda problem=problem: problem in warnings(first))
        old, address = first.pod("old")
        assert ip_address(address) in ip_network("10.32.0.0/12")
        assert has_ipv6(old)

        for wrong, reason in {"10.244.0.0/30": "too small", "10.99.0.0/16": "overlaps"}.items():
            patch_registry(api, {"new-range": wrong})
            wait_until(lambda reason=reason: reason in warnings(first))
        wait_until(lambda: reaches(second, address))

        second.stop()  # it follows when it returns
        patch_registry(api, {"new-range": "10.244.0.0/16"})
        wait_until(lambda: "10.244." in first.run("ip", "address").stdout, 60)
        second.begin_as_node()
        wait_until(lambda: "10.244." in second.run("ip", "address").stdout, 60)
        (client, _), (server, address) = (node.pod(f"on-{node.short}") for node in nodes)
        wait_until(lambda: reaches(client, address), 60)
        assert ip_address(address) in ip_network("10.244.0.0/16")
        assert not has_ipv6(server)
        for node in nodes:
            wait_until(lambda node=node: warnings(node) == "", 60)


def test_a_policy_admits_starting_pods_and_nodes_by_their_internal_ip(lab: Lab) -> None:
    with ApiServer(lab) as api:
        first, second = start_nodes(lab, api, 2)
        (_, server), (denied, _) = second.pod("server"), first.pod("denied")
        wait_until(lambda: reaches(denied, server))

        def allow(peer: object) -> None:
            subject = {"podSelector": {"matchLabels": {"name": "server"}}, "policyTypes": ["Ingress"]}
            api.put(("networkpolicies", "default", "only"), spec=subject | {"ingress": [{"from": [peer]}]})

        allow({"podSelector": {"matchLabels": {"name": "client"}}})
        wait_until(lambda: "default/only" in second.run("nft", "list", "ruleset").stdout)
        client, _ = first.pod("client", is_reported=False)
        wait_until(lambda: reaches(client, server))
        assert not reaches(first, server)

        allow({"ipBlock": {"cidr": f"{first.address}/32"}})
        wait_until(lambda: reaches(first, server))
        assert not reaches(denied, server)

        first.stop()
        wait_until(lambda: "kubectl -n kube-system get pods" in second.tulle("status"), 60, interval=0.5)
        assert "tulle up" not in second.tulle("status")
        wait_until(lambda: second.json("policy", "ls")["missing_hosts"] == ["n1"], 60, interval=0.5)


def test_a_node_is_ready_only_while_it_can_connect_pods_and_follows_a_new_ca(lab: Lab) -> None:
    with ApiServer(lab) as api:
        (node,) = start_nodes(lab, api, 1)
        plugin = {"cniVersion": "1.1.0", "name": "tulle", "type": "tulle"}
        node.cni("STATUS", plugin)
        api.renew_certificate()
        api.end_watches()
        wait_until(lambda: "certificate" in provoked(Code.KUBE_API_UNAVAILABLE, node.report()))
        wait_until(lambda: not node.passes_readiness_probe())
        assert node.cni_error("STATUS", plugin)["code"] == 50

        (node.account / "ca.crt").write_text(api.certificate.read_text())
        wait_until(node.passes_readiness_probe, 60)
        node.pod("web")
        node.cni("STATUS", plugin)


@pytest.mark.gate
def test_a_policy_arrives_after_the_watches_have_died_silently(lab: Lab) -> None:
    """A link that goes down takes the NAT entries of the connections to the API server with it."""
    with ApiServer(lab) as api:
        (node,) = start_nodes(lab, api, 1)
        node.pod("web")
        connections = node.run("ss", "-Htn", "dst", str(api.host.address)).stdout.splitlines()
        ports = ", ".join(line.split()[3].rpartition(":")[2] for line in connections)
        api.host.nft(
            "table inet lost {"
            " chain in { type filter hook input priority 0;"
            f" tcp sport {{ {ports} }} reject with tcp reset; }};"
            " chain out { type filter hook output priority 0;"
            f" tcp dport {{ {ports} }} tcp flags ! rst drop; }};"
            " }"
        )
        api.put(("networkpolicies", "default", "deny"), spec={"podSelector": {}, "policyTypes": ["Ingress"]})
        wait_until(lambda: "default/deny" in node.run("nft", "list", "ruleset").stdout, interval=0.5)


@pytest.mark.gate
def test_packets_that_cannot_be_masqueraded_stay_on_the_node(lab: Lab) -> None:
    """Such as a FIN after conntrack has forgotten its connection."""
    with ApiServer(lab) as api:
        (node,) = start_nodes(lab, api, 1)
        pod, _ = node.pod("web")
        raw = socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP
        node.run("sysctl", "-qw", "net.netfilter.nf_conntrack_checksum=0")
        outside = lab.host("outside")
        wait_until(lambda: reaches(pod, str(outside.address)))
        with pod.socket(*raw) as sender, outside.socket(*raw) as receiver:
            for flags in (FIN_ACK, SYN):
                segment = struct.pack("!HHIIBBHI", 40000, 80, 1, 0, 5 << 4, flags, 1000, 0)
                sender.sendto(segment, (str(outside.address), 0))
            assert receiver.recvfrom(100)[1][0] == str(node.address)


def test_masquerading_yields_to_other_snat_rules_and_spares_chosen_subnets(lab: Lab) -> None:
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        node, outside = lab.host("n1", kind=SmallNode), lab.host("outside")
        usual, translated, spared, egress = str(outside.address), "10.99.0.201", "10.99.0.202", "10.99.0.200"
        outside.ip(*(f"address add {address}/24 dev eth0" for address in (translated, spared)))
        outside.ip(f"route add 10.32.0.0/12 via {node.address}")
        node.ip(f"address add {egress}/32 dev eth0")  # as kube-vip does
        node.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-d", translated, "-j", "SNAT", "--to", egress)
        node.register(api)
        node.begin_as_node(f"--non-masquerade-subnets={spared}/31,2001:db8::/64")
        node.wait_ready()
        pod, address = node.pod("web")
        serve(cleanup, outside, 80)
        for destination, source in {usual: str(node.address), translated: egress, spared: address}.items():
            assert wait_until(partial(ask, pod, destination, 80))[1] == source


@pytest.mark.parametrize("removal", ["address flush dev tulle", "address flush dev tulle to fe80::/64"])
def test_ipv6_works_again_after_the_bridge_has_lost_its_link_local_address(lab: Lab, removal: str) -> None:
    """Without that address, Linux sends no neighbour solicitation for the packets that it forwards."""
    with ApiServer(lab) as api:
        (node,) = start_nodes(lab, api, 1, "--ip-families=ipv4,ipv6")
        (client, _), (server, address) = node.pod("client"), node.pod("server")
        wait_until(lambda: reaches(client, f"fd74:756c:6c65::{address}"))
        node.ip(removal, "neighbour flush dev tulle")
        for pod in (client, server):
            pod.ip("neighbour flush dev eth0")
        wait_until(lambda: reaches(client, f"fd74:756c:6c65::{address}"))


def test_a_node_that_cannot_run_the_plugin_is_not_ready(lab: Lab) -> None:
    with ApiServer(lab) as api:
        (node,) = start_nodes(lab, api, 1)
        node.run("mount", "--bind", "-o", "noexec", "/opt/cni/bin", "/opt/cni/bin")
        wait_until(lambda: "/opt/cni/bin/tulle is missing or not executable" in warnings(node))
        assert not node.passes_readiness_probe()
        node.run("umount", "/opt/cni/bin")
        wait_until(node.passes_readiness_probe)


def test_a_node_with_a_full_disk_is_not_ready(lab: Lab) -> None:
    with ApiServer(lab) as api:
        node = lab.host("n1", kind=SmallNode)
        node.register(api)
        node.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=16m,mode=700", "state", node.state)
        node.begin_as_node()
        node.wait_ready()
        wait_until(node.passes_readiness_probe)
        node.run("cp", "--sparse=never", "/dev/zero", node.state / "filler", check=False)
        wait_until(lambda: not node.passes_readiness_probe())
        assert "the disk is full" in warnings(node)
        node.run("rm", node.state / "filler")
        wait_until(node.passes_readiness_probe)
        node.pod("web")


def test_a_guessed_range_is_reported_until_kube_proxy_tells_the_real_one(lab: Lab) -> None:
    class HelmNode(SmallNode):
        def environment(self) -> dict[str, str]:
            return super().environment() | {"INSTALLED_WITH": "helm"}

    with ApiServer(lab) as api:
        node = lab.host("n1", kind=HelmNode)
        node.register(api)
        api.put(("nodes", "", "n1"), spec={"podCIDRs": ["10.42.0.0/24"]})
        node.begin_as_node()
        node.wait_ready()
        wait_until(node.passes_readiness_probe, 60)
        assert "10.42.0.0/16 is a guess" in warnings(node)
        assert "the Helm value podRange" in warnings(node)

        proxy = {"command": ["kube-proxy"], "args": ["--cluster-cidr=10.42.0.0/20"]}
        api.put(("pods", "kube-system", "kube-proxy-n1"), spec={"hostNetwork": True, "containers": [proxy]})
        patch_registry(api, {"new-range": "10.42.0.0/16"})  # has the ranges read again now
        wait_until(lambda: "but the cluster's is 10.42.0.0/20" in warnings(node), 60)


def test_a_pod_gets_an_address_although_pod_objects_list_all_free_ones(lab: Lab) -> None:
    """A Pod object keeps the address of a dead sandbox until kubelet has created the next one."""
    with ApiServer(lab) as api, ThreadPoolExecutor() as threads:
        first, second = start_nodes(lab, api, 2, "--ipalloc-range=10.32.0.0/29")  # for four pods
        second.pod("other")
        addresses = {name: first.pod(name)[1] for name in ("web", "db", "cache")}
        first.remove_sandbox("web")
        assert first.new_sandbox("web")[1] == addresses["web"]

        first.remove_sandbox("db")
        starting = threads.submit(first.pod, "new")
        # Before that, the code may report a request that still waits for the other node.
        wait_until(lambda: "default/db" in provoked(Code.ADDRESSES_EXHAUSTED, first.report()))
        second.delete_pod("other")
        assert starting.result()[1] not in addresses.values()
        assert first.new_sandbox("db")[1] == addresses["db"]
        assert first.report()["IPAM"]["ActiveIPs"] == 5
        assert warnings(first) == ""


def test_the_former_node_of_a_renamed_machine_is_to_be_deleted(lab: Lab) -> None:
    with ApiServer(lab) as api:
        _, second = nodes = start_nodes(lab, api, 2)
        second.stop()
        addresses = [{"type": "InternalIP", "address": str(second.address)}]
        silent = [{"type": "Ready", "status": "Unknown"}]
        api.put(("nodes", "", "n2"), status={"addresses": addresses, "conditions": silent})
        api.put(("nodes", "", "renamed"), status={"addresses": addresses})
        second.begin_as_node("--nickname=renamed")
        for node in nodes:
            wait_until(lambda node=node: "`kubectl delete node n2`" in warnings(node), 60)
        api.delete(("nodes", "", "n2"))
        for node in nodes:
            wait_until(lambda node=node: "same address" not in warnings(node))


def test_a_new_cluster_reads_its_secret_like_a_password_file(lab: Lab) -> None:
    secret = "secrets", "kube-system", "tulle"

    def stored() -> bytes:
        return base64.b64decode(dict(api.history)[secret]["data"]["password"])

    with ApiServer(lab) as api:
        api.put(secret, data={"password": base64.b64encode(b"${PASSWORD}").decode()})
        refused = lab.host("n0", kind=SmallNode)
        refused.register(api)
        refused.begin_as_node()
        assert "which nothing expands" in refused.wait_for_exit()[1]
        api.delete(("nodes", "", refused.short))

        api.put(secret, data={"password": base64.b64encode(b"\xef\xbb\xbfs3cret\r\nfor staging\n").decode()})
        (node,) = start_nodes(lab, api, 1)
        assert stored() == b"s3cret"
        outside = lab.host()
        outside.launch("--password", "s3cret", "--ipalloc-range", node.report()["IPAM"]["Range"], node)
        wait_until(lambda: "established" in outside.view("connections"), what="the passwords are equal")


@pytest.mark.gate
def test_only_a_node_that_starts_beside_weave_net_allows_its_handshake(lab: Lab) -> None:
    with ApiServer(lab) as api:
        api.put(("secrets", "kube-system", "tulle"), data={"password": base64.b64encode(b"s3cret").decode()})
        (plain,), theirs = start_nodes(lab, api, 1), lab.host()
        listed = json.dumps({"Peers": [{"PeerName": "02:00:00:00:00:01", "NodeName": "old"}]})
        config_map = api.put(("configmaps", "kube-system", "weave-net"))
        config_map["metadata"]["annotations"] = {"kube-peers.weave.works/peers": listed}
        migrated = lab.host("n2", kind=SmallNode)
        migrated.register(api)
        plain.kill()
        for node in (plain, migrated):
            node.begin_as_node()
            node.wait_ready()
        with weave_peer(theirs, "s3cret") as peer, pytest.raises(ConnectionError):
            dialled(peer, theirs, plain)
        assert "--weave-net-peers allow" in str(plain.report()["Router"]["Refused"])
        with weave_peer(theirs, "s3cret") as peer:
            dialled(peer, theirs, migrated)
            wait_until(lambda: f"{theirs.address}:" in migrated.view("connections"))
