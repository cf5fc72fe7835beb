"""What network policies deny, on nodes with a small API server."""

import contextlib
import json
import re
import socket
import struct
import time
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address
from typing import Any

import pytest

from lab import Lab, Namespace, wait_until
from lab.echo import TCP, UDP, answered, ask, is_open, serve, socket_for
from lab.small_api_server import ApiServer, SmallNode, start_nodes
from tulle.host.dns import container_probes
from tulle.host.firewall.kubernetes.pods_denied import NEW_FLOWS_BURST

PORT, KUBELET = 5060, 10250
EXPERIMENTAL = 253
"""An IP protocol number that nothing else uses."""
Nodes = list[SmallNode]


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with Lab() as lab, ApiServer(lab) as api:
        yield start_nodes(lab, api, 2, "--ip-families=ipv4,ipv6")


def isolate(node: SmallNode, name: str, direction: str, *clients: str) -> None:
    def named(name: str) -> dict[str, Any]:
        return {"podSelector": {"matchLabels": {"name": name}}}

    rules = {"policyTypes": [direction], "ingress": [{"from": [named(client)]} for client in clients]}
    node.api.put(("networkpolicies", "default", f"protect-{name}"), spec=named(name) | rules)


def ipv6_of(address: str) -> str:
    return f"fd74:756c:6c65::{address}"


def send(client: Namespace, address: str, ports: list[int]) -> None:
    with socket_for(client, address, UDP) as sender:
        for port in ports:
            sender.sendto(b"x", (address, port))


def denied(node: SmallNode, *arguments: str) -> list[Any]:
    return json.loads(node.tulle("policy", "ls", "--json", *arguments))["denied"]


def test_an_idle_pod_has_no_denied_connections(nodes: Nodes) -> None:
    node = nodes[1]
    isolate(node, "idle", "Egress")
    node.pod("idle")
    time.sleep(container_probes.INTERVAL + 1)  # other hosts probe DNS in their containers that often
    assert denied(node, "default/idle") == []


def test_denied_connections_are_listed_and_counted(nodes: Nodes) -> None:
    first, second = nodes
    isolate(second, "db", "Ingress")
    isolate(first, "job", "Egress")
    (web, _), (job, _), (_, db) = first.pod("web"), first.pod("job"), second.pod("db")

    def is_listed(client: Namespace, address: str, row: str) -> bool:
        assert not is_open(client, address, 5432)
        assert re.search(row, first.tulle("policy", "ls"))
        return True

    wait_until(
        partial(is_listed, web, db, "default/web +default/db +5432/tcp +ingress .* default/protect-db"), 60
    )
    wait_until(
        partial(
            is_listed, job, ipv6_of(db), "default/job +default/db +5432/tcp +egress .* default/protect-job"
        ),
        60,
    )

    def egress_total() -> int:
        return next(row["Packets"] for row in first.report()["DeniedPackets"] if row["Direction"] == "egress")

    outside = str(first.api.host.address)
    job.run("ping", "-c1", "-W0.2", outside, check=False)
    before = egress_total()
    send(job, outside, [53, *range(1000, 4000), 53, 53])
    wait_until(lambda: egress_total() == before + 3003)
    first.pod("bystander")
    metric = f'tulle_pod_denied_packets_total{{direction="egress",pod_namespace="default"}} {before + 3003}'
    assert metric in first.status_page("/metrics")
    isolate(first, "bystander", "Egress")
    wait_until(lambda: "protect-bystander" in first.run("nft", "list", "ruleset").stdout)
    first.delete_pod("job")
    entries = wait_until(
        lambda: denied(second, "-n", "default", "job"), what="the other node replies in time"
    )
    packets = {entry["port"]: entry["packets"] for entry in entries}
    assert (packets["53/udp"], packets["1000/udp"], packets["icmp"]) == (3, 1, 1)
    assert len(packets) < 2 * NEW_FLOWS_BURST
    assert egress_total() == before + 3003
    assert denied(first, "-n", "kube-system") == []
    assert "there is no namespace defualt" in first.refuses("policy", "ls", "-n", "defualt").stderr

    first.api.put(("pods", "default", "agent"), spec={"nodeName": "n1", "hostNetwork": True})
    isolate(second, "db", "Ingress", "web", "agent")
    wait_until(lambda: not denied(first, "default/web"))

    def is_explained() -> bool:
        trace = " ".join(second.refuses("trace", "default/agent", "default/db:5432").stdout.split())
        assert "uses hostNetwork" in trace
        assert "default/protect-db blocks" in trace
        return True

    wait_until(is_explained, interval=1)  # pods and policies arrive by separate watches


@pytest.mark.gate
def test_an_egress_rule_allows_the_addresses_of_a_node_only_with_its_internal_ip(nodes: Nodes) -> None:
    first, second = nodes
    pod, _ = first.pod("crawler")
    node_local_dns, virtual_ip, outside = "169.254.20.10", "203.0.113.1", first.api.host
    first.ip(f"address add {node_local_dns}/32 dev lo", f"address add {virtual_ip}/32 dev eth0")
    first.ip("address add 2001:db8::1/128 dev eth0 nodad")
    own, other = (wait_until(partial(pod_network_address, node)) for node in nodes)
    targets = {
        "gateway": ("169.254.53.53", KUBELET),
        "IPv6 gateway": ("fd74:756c:6c65::53", KUBELET),
        "node-local address": (node_local_dns, KUBELET),
        "node-local DNS": (node_local_dns, 53),
        "virtual IP": (virtual_ip, KUBELET),
        "virtual IPv6": ("2001:db8::1", KUBELET),
        "own InternalIP": (first.address, KUBELET),
        "own node among pods": (own, KUBELET),
        "other InternalIP": (second.address, KUBELET),
        "other node among pods": (other, KUBELET),
        "other node over IPv6": (ipv6_of(other), KUBELET),
        "outside": (outside.address, KUBELET),
    }
    attempts = {name: (pod, *target, TCP) for name, target in targets.items()}
    not_of_tulle = {"outside", "node-local address", "node-local DNS", "virtual IP", "virtual IPv6"}

    def allows(expected: set[str], *blocks: dict[str, Any]) -> None:
        spec = {"podSelector": {"matchLabels": {"name": "crawler"}}, "policyTypes": ["Egress"]}
        spec["egress"] = [{"to": [{"ipBlock": block} for block in blocks]}]
        first.api.put(("networkpolicies", "default", "egress"), spec=spec)

        def agrees() -> bool:
            assert answered(attempts) == expected
            return True

        wait_until(agrees)

    def all_but(*excepted: SmallNode) -> list[dict[str, Any]]:
        return [
            {"cidr": "0.0.0.0/0", "except": [f"{node.address}/32" for node in excepted]},
            {"cidr": "::/0"},
        ]

    with contextlib.ExitStack() as cleanup:
        for host in (*nodes, outside):
            serve(cleanup, host, KUBELET)
        serve(cleanup, first, 53, node_local_dns)
        allows(set(targets), *all_but())
        allows(not_of_tulle, *all_but(first, second))
        listed = {entry["destination_address"] for entry in denied(first, "default/crawler")}
        assert {"169.254.53.53", own, other} <= listed
        first.nft("flush ruleset\n" + first.run("nft", "list", "ruleset").stdout)  # saved and restored
        of_second = {name for name in targets if name.startswith("other")}
        allows(not_of_tulle | of_second, *all_but(first))
        allows(targets.keys() - of_second, *all_but(second))
        single = {"cidr": f"{node_local_dns}/32"}
        allows({"node-local address", "node-local DNS"}, single, {"cidr": "10.32.0.0/12"})
        allows({"virtual IP"}, {"cidr": "203.0.113.0/24"})


@pytest.mark.gate
def test_an_isolated_pod_cannot_send_from_the_unspecified_address(nodes: Nodes) -> None:
    """Pods have CAP_NET_RAW by default, and the guard must allow that address for neighbour discovery."""
    node = nodes[0]
    isolate(node, "silent", "Egress")
    (silent, _), (talker, own), (server, address) = map(node.pod, ("silent", "talker", "listener"))
    for place, destination in ((server, ipv6_of(address)), (node, "fd74:756c:6c65::53")):
        with place.socket(socket.AF_INET6, socket.SOCK_RAW, EXPERIMENTAL) as receiver:
            receiver.settimeout(1)

            def first_source(destination: str = destination, receiver: socket.socket = receiver) -> str:
                for pod, source in ((silent, "::"), (talker, ipv6_of(own))):
                    header = struct.pack("!IHBB", 6 << 28, 1, EXPERIMENTAL, 64)
                    packet = header + ip_address(source).packed + ip_address(destination).packed + b"x"
                    with pod.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_RAW) as sender:
                        sender.sendto(packet, (destination, 0))
                return receiver.recvfrom(1)[1][0]

            for _ in range(3):  # the first packets wait for neighbour discovery, and may be reordered
                assert ip_address(wait_until(first_source)) == ip_address(ipv6_of(own))


def pod_network_address(node: SmallNode) -> str:
    (address,) = re.findall(r"inet (10\.\S+)/", node.run("ip", "address", "show", "tulle").stdout)
    return address


def test_other_nodes_forget_the_connections_of_a_former_pod(nodes: Nodes) -> None:
    first, second = nodes
    isolate(second, "server", "Ingress", "leaving", "staying")
    server, address = second.pod("server")
    (leaving, released), (staying, kept) = first.pod("leaving"), first.pod("staying")

    def tracked_versions(source: str) -> set[int]:
        entries = second.run("grep", "tcp", "/proc/net/nf_conntrack").stdout
        addresses = map(ip_address, (source, ipv6_of(source)))
        return {address.version for address in addresses if f"src={address.exploded} " in entries}

    with contextlib.ExitStack() as cleanup:
        serve(cleanup, server, PORT)
        for client in (leaving, staying):
            for destination in (address, ipv6_of(address)):
                wait_until(partial(ask, client, destination, PORT))
        # A listing can skip entries while other namespaces change the shared hash table.
        wait_until(lambda: tracked_versions(released) == {4, 6})
        first.delete_pod("leaving")
        wait_until(lambda: not tracked_versions(released))
        wait_until(lambda: tracked_versions(kept) == {4, 6})


@pytest.mark.gate
def test_a_pod_does_not_inherit_connections_with_its_address(lab: Lab) -> None:
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        (node,) = start_nodes(lab, api, 1, "--ipalloc-range=10.244.8.0/29")
        isolate(node, "server", "Ingress", "friend")
        server, address = node.pod("server")
        serve(cleanup, server, PORT)
        for number in range(3):  # one address is left
            node.pod(f"other{number}")

        def is_answered(pod: Namespace) -> bool:
            with pod.socket() as client, contextlib.suppress(TimeoutError):
                client.settimeout(1)
                client.bind(("", PORT))
                client.sendto(b"x", (address, PORT))
                return bool(client.recv(100))
            return False

        friend, former = node.pod("friend")
        wait_until(partial(is_answered, friend))
        node.delete_pod("friend")
        successor, reused = node.pod("successor")
        assert reused == former
        assert not is_answered(successor)
