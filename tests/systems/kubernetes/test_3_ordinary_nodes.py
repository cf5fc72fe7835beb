"""What real nodes have and do: firewalls, restarts, reboots, and returns under the same name."""

import contextlib
import errno
import os
import re
import shutil
import signal
from collections.abc import Iterator

import pytest
from scene import HOST_PORT, NODE_PORT, PORT, Scene, named

from lab import flannel, wait_until
from lab.echo import TCP, answered, is_open, serve
from lab.kubernetes import Node, Pod
from testlib.advice import followed
from tulle.problems import Code

REGISTRY = "/api/v1/namespaces/kube-system/configmaps/tulle"


def warnings(node: Node) -> str:
    return "\n".join(node.report()["Warnings"])


def peer_id(node: Node) -> str:
    return node.report()["Router"]["Name"]


def announced(scene: Scene) -> set[str]:
    """The peer IDs of all nodes."""
    entries = scene.cluster.api("GET", REGISTRY)["data"]
    return {key.removeprefix("peer.").replace("-", ":") for key in entries if key.startswith("peer.")}


def wait_for_services(scene: Scene) -> None:
    a, c, outside = scene.a, scene.c, scene.cluster.outside
    attempts = {}
    for version, node in zip((4, 6), c.node.addresses, strict=True):
        attempts |= {
            f"to a pod, IPv{version}": (a, c.addresses[version], PORT, TCP),
            f"from a pod, IPv{version}": (c, scene.service("a", version), 80, TCP),
            f"NodePort, IPv{version}": (outside, node, scene.node_port("Local"), TCP),
            f"hostPort, IPv{version}": (outside, node, HOST_PORT, TCP),
            f"to another network, IPv{version}": (c, outside.addresses[version == 6], NODE_PORT, TCP),
        }

    def all_work() -> bool:
        closed = attempts.keys() - answered(attempts)
        assert not closed, closed
        return True

    wait_until(all_work)


@pytest.fixture(scope="module", autouse=True)
def _server_outside(scene: Scene) -> None:
    serve(scene.cleanup, scene.cluster.outside, NODE_PORT)


@pytest.mark.parametrize("backend", ["nft", "legacy"])
@pytest.mark.parametrize(
    ("close", "reopen"),
    [("-P FORWARD DROP", "-P FORWARD ACCEPT"), ("-A FORWARD -j REJECT", "-D FORWARD -j REJECT")],
    ids=["policy", "rule"],
)
def test_a_firewall_that_refuses_forwarding(scene: Scene, backend: str, close: str, reopen: str) -> None:
    """As with Docker, ufw and RHEL. Earlier rules, such as those of a policy controller, still apply."""
    node, programs = scene.c.node, (f"iptables-{backend}", f"ip6tables-{backend}")
    own_rule = "FORWARD", "-s", scene.b.addresses[4], "-j", "DROP"
    with contextlib.ExitStack() as undo:
        node.run(programs[0], "-w", "-A", *own_rule)
        undo.callback(node.run, programs[0], "-w", "-D", *own_rule)
        for program in programs:
            node.run(program, "-w", *close.split())
            undo.callback(node.run, program, "-w", *reopen.split())
        wait_for_services(scene)
        assert not is_open(scene.b, scene.c.addresses[4], PORT)
    wait_until(lambda: "tulle" not in node.run(programs[0], "-w", "-S").stdout, interval=0.5)


def test_a_firewall_that_drops_output(scene: Scene) -> None:
    node = scene.c.node
    node.nft(
        "table inet strict { chain output { type filter hook output priority 0; policy drop;"
        " oif lo accept; meta l4proto { tcp, ipv6-icmp } accept; }; }"
    )
    try:
        wait_for_services(scene)
    finally:
        node.nft("delete table inet strict")


def test_a_service_without_backends_refuses_connections(scene: Scene) -> None:
    """kube-proxy's rule for that must come before tulle's accept rules."""
    address, node = scene.cluster.service("empty", {"name": "nobody"}, 80)["clusterIP"], scene.c.node

    def is_refused() -> bool:
        with scene.c.socket(kind=TCP) as connection:
            connection.settimeout(1.5)
            return connection.connect_ex((address, 80)) == errno.ECONNREFUSED

    node.run("iptables", "-P", "FORWARD", "DROP")
    try:
        wait_until(lambda: "tulle" in node.run("iptables", "-S", "FORWARD").stdout, interval=0.5)
        wait_until(is_refused)
    finally:
        node.run("iptables", "-P", "FORWARD", "ACCEPT")


def test_failures_that_tulle_cannot_repair_are_reported(scene: Scene) -> None:
    cluster, node = scene.cluster, scene.c.node
    unavailable = '{"status":{"conditions":[{"type":"NetworkUnavailable","status":"True"}]}}'
    cluster.kubectl("patch", "node", node.short, "--subresource=status", "-p", unavailable)
    wait_until(lambda: "NetworkUnavailable" in warnings(node))
    remedy = next(part for part in warnings(node).split("`") if part.startswith("kubectl patch"))
    cluster.shell(remedy)
    wait_until(lambda: "NetworkUnavailable" not in warnings(node))

    node.ip("link add kube-ipvs0 type bridge")
    try:
        with scene.policy("any", "c"):
            wait_until(lambda: "kube-proxy uses IPVS" in warnings(node))
    finally:
        node.ip("link delete kube-ipvs0")


def test_the_printed_labels_remove_what_flannel_has_left(scene: Scene) -> None:
    cluster, node = scene.cluster, scene.c.node
    subnets = {node: "10.47.7.0/24"}
    flannel.install(subnets)
    node.ip("link add cni0 up type bridge", "address add 10.47.7.1/24 dev cni0")
    with followed(Code.KUBE_LEFTOVERS, node.report, "flannel has left") as advice:
        advice.run(cluster.shell, "kubectl label")
    with followed(Code.KUBE_MIGRATING, node.report, "flannel is gone") as advice:
        advice.run(cluster.shell, "kubectl label")

    cluster.kubectl("label", "nodes", "--all", "tulle/migration=tulle")
    flannel.install(subnets)
    with followed(Code.KUBE_MIGRATING, node.report, "no pod uses flannel") as advice:
        advice.run(cluster.shell, "kubectl label")
        with followed(Code.KUBE_MIGRATING, node.report, "flannel is gone") as last_step:
            last_step.run(cluster.shell, "kubectl label")
    wait_until(lambda: not flannel.traces(node), 60, interval=1)
    wait_until(lambda: is_open(scene.a, scene.c.addresses[4], PORT))


@pytest.fixture(scope="module")
def node(scene: Scene) -> Iterator[Node]:
    """A third node, to which the tests may do anything."""
    cluster = scene.cluster
    extra = cluster.add_node("extra")
    cluster.wait_tulle()
    yield extra
    cluster.switch_off(extra)
    cluster.api("DELETE", "/api/v1/nodes/extra")
    wait_until(lambda: "extra" not in cluster.first.owners(), 90, interval=1)


def pods_on(node: Node) -> list[str]:
    return sorted(re.findall(r"default/[\w-]+", node.view("ps")))


def wait_for_new_sandbox(scene: Scene, pod: Pod) -> None:
    before = pod.addresses

    def has_moved() -> bool:
        scene.cluster.wait_running(pod)
        return pod.addresses != before

    wait_until(has_moved, 90, interval=1)


def test_a_firewall_reload_that_flushes_everything(scene: Scene, node: Node) -> None:
    cluster = scene.cluster
    pod, outside = cluster.pod("flushed", node), cluster.outside.address
    cluster.wait_running(pod)
    attempts = {"outside": (pod, outside, NODE_PORT, TCP), "a": (pod, scene.a.addresses[4], PORT, TCP)}
    egress = [{"to": [{"ipBlock": {"cidr": f"{outside}/32"}}]}]
    with scene.policy("flushed", "flushed", policyTypes=["Egress"], egress=egress):
        wait_until(lambda: answered(attempts) == {"outside"})
        node.nft("flush ruleset")
        wait_until(lambda: answered(attempts) == {"outside"})
        assert "MASQUERADE" in node.run("nft", "list", "table", "inet", "tulle").stdout.upper()
    cluster.start_proxy(node)  # it would restore its rules much later
    cluster.delete(pod)


def test_a_kubelet_restart_leaks_no_address(scene: Scene, node: Node) -> None:
    """While kubelet is down, one pod is deleted, and the sandbox of another dies."""
    cluster = scene.cluster
    pods = kept, killed, deleted = [cluster.pod(name, node) for name in ("kept", "killed", "deleted")]
    cluster.wait_running(*pods)
    node.end_program("kubelet")
    cluster.delete(deleted)
    for pid in node.processes_of(killed.uid):
        os.kill(pid, signal.SIGKILL)
    assert wait_until(lambda: is_open(kept, scene.service("c"), 80))
    cluster.start_kubelet(node)
    wait_for_new_sandbox(scene, killed)
    wait_until(lambda: pods_on(node) == ["default/kept", "default/killed"], 90, interval=1)
    assert wait_until(lambda: is_open(killed, scene.service("c"), 80))
    cluster.delete(kept, killed)


def test_a_rebooted_node_keeps_its_identity_and_its_policies(scene: Scene, node: Node) -> None:
    cluster, before = scene.cluster, peer_id(node)
    pod = cluster.pod("resident", node)
    cluster.wait_running(pod)
    with scene.policy("resident", "resident", policyTypes=["Egress"], egress=[{"to": [named("c")]}]):
        cluster.reboot(node)
        wait_for_new_sandbox(scene, pod)
        for version in (4, 6):
            wait_until(lambda version=version: is_open(pod, scene.service("c", version), 80))
            assert not is_open(pod, scene.a.addresses[version], PORT)
    assert peer_id(node) == before
    assert pods_on(node) == ["default/resident"]
    assert wait_until(lambda: is_open(node, scene.a.addresses[4], PORT))
    wait_until(lambda: not warnings(node), interval=1)
    cluster.delete(pod)


def check_return(scene: Scene, node: Node, former: str) -> None:
    cluster = scene.cluster
    cluster.switch_on(node)
    wait_until(lambda: cluster.api("GET", f"/api/v1/nodes/{node.short}"), 60, interval=1)
    pod = cluster.pod(f"after-{former.replace(':', '')}", node)
    cluster.wait_running(pod)
    assert wait_until(lambda: is_open(pod, scene.service("c"), 80))
    assert peer_id(node) != former
    wait_until(lambda: announced(scene) == set(map(peer_id, cluster.nodes)), 90, interval=1)
    for host in cluster.nodes:
        wait_until(lambda host=host: not warnings(host), interval=1)
    cluster.delete(pod)


def test_a_node_returns_without_its_state(scene: Scene, node: Node) -> None:
    former = peer_id(node)
    scene.cluster.switch_off(node)
    shutil.rmtree(node.state)
    check_return(scene, node, former)


def test_a_deleted_node_returns_with_its_former_state(scene: Scene, node: Node) -> None:
    """`kubeadm reset` leaves the state on the disk, although its addresses belong to others by now."""
    former = peer_id(node)
    scene.cluster.switch_off(node)
    scene.cluster.api("DELETE", f"/api/v1/nodes/{node.short}")
    wait_until(lambda: former not in announced(scene), 90, interval=1)
    check_return(scene, node, former)
