"""Updates, outages, and nodes that come and go. The last tests change the nodes of the cluster."""

import base64
import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from connections import assert_nodes_healthy, check_without_loss
from scene import PORT, Scene, named

from lab import Host, Mode, wait_until
from lab.echo import ask, is_open, serve
from lab.kubernetes import DAEMONSET, ROOT, Node, Pod
from testlib.advice import followed
from tulle.features.kubernetes.registry import claim_entry, peer_entry
from tulle.mesh.peername import parse_name
from tulle.problems import Code

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)  # as in the manifest

core = pytest.mark.core
SECRET = "/api/v1/namespaces/kube-system/secrets/tulle"
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"


def password(scene: Scene) -> str:
    return base64.b64decode(scene.cluster.api("GET", SECRET)["data"]["password"]).decode()


def daemon_of(pod: Pod) -> int:
    """A child that the daemon has just forked has its command line, too."""

    def only_match() -> int:
        found = []
        for pid in pod.node.processes_of(pod.uid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                if b"tulle" in Path(f"/proc/{pid}/cmdline").read_bytes():
                    found.append(pid)
        assert len(found) == 1, found
        return found[0]

    return wait_until(only_match, what="the process of the daemon")


@contextlib.contextmanager
def frozen(pod: Pod) -> Iterator[None]:
    pid = daemon_of(pod)
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def status(node: Node, path: str) -> tuple[int, str]:
    try:
        return node.http("GET", path)
    except OSError as error:
        raise AssertionError(error) from None


def outside_host(scene: Scene, short: str) -> Host:
    host = scene.cluster.lab.host(short)
    host.launch("--no-pm-qos", "--password", password(scene), scene.cluster.first)
    return host


@core
def test_a_rolling_update_loses_no_packet_and_opens_no_gap(scene: Scene) -> None:
    scene.use_kernel_path()
    check_without_loss(scene, lambda: scene.cluster.configure_tulle("UPDATED=1"))


@core
def test_a_policy_holds_without_the_daemon_and_does_not_follow_an_address(scene: Scene) -> None:
    cluster, c = scene.cluster, scene.c
    scene.use_kernel_path()
    with scene.policy("friends", "c", ingress=[{"from": [named("friend")]}]):
        friend = cluster.pod("friend", scene.a.node)
        cluster.wait_running(friend)
        scene.wait_enforced("friends", c.node)
        wait_until(
            lambda: is_open(friend, c.addresses[4], PORT) and not is_open(scene.b, c.addresses[4], PORT)
        )
        with frozen(cluster.tulle_pod(c.node)):
            wait_until(lambda: is_open(friend, c.addresses[4], PORT))
            cluster.delete(friend)
            wait_until(lambda: "default/friend" not in scene.a.node.http("GET", "/ps")[1], interval=0.5)
            successor = cluster.pod("successor", scene.a.node)
            cluster.wait_running(successor)
            assert successor.addresses != friend.addresses
            assert not is_open(successor, c.addresses[4], PORT)
    wait_until(lambda: is_open(successor, c.addresses[4], PORT))
    cluster.delete(successor)


@core
def test_a_daemon_starts_without_the_api_server(scene: Scene) -> None:
    cluster, node = scene.cluster, scene.c.node
    with scene.only_a_reaches_c():
        pod = cluster.tulle_pod(node)
        started = node.report()["Started"]
        cluster.stop_api_server()
        try:
            os.kill(daemon_of(pod), signal.SIGKILL)  # kubelet starts it again
            wait_until(lambda: json.loads(status(node, "/report")[1])["Started"] != started, 60, interval=0.5)
            cluster.lab.wait_connected(cluster.nodes)
            wait_until(lambda: "the API server is unreachable" in status(node, "/status")[1])
            assert status(node, "/ready")[0] == 503
            wait_until(scene.policy_holds)
        finally:
            cluster.start_api_server()
        wait_until(lambda: status(node, "/ready")[0] == 200, 60, interval=0.5)
        assert not is_open(scene.b, scene.service("c"), 80)
        wait_until(scene.policy_holds)
    wait_until(lambda: node.report()["Warnings"] == [], 60, interval=0.5)


@core
def test_a_host_outside_joins_with_the_rotated_password(scene: Scene) -> None:
    before = password(scene)
    scene.c.node.tulle("cluster", "rotate")
    wait_until(lambda: password(scene) != before, interval=0.5)
    host = outside_host(scene, "docker")
    container = host.container("web")
    address = host.attach(container).ip
    serve(scene.cleanup, container, PORT)
    assert wait_until(lambda: ask(container, scene.c.addresses[4], PORT)) == ["c", str(address)]
    assert wait_until(lambda: ask(scene.c, address, PORT)) == [container.name, scene.c.addresses[4]]
    with scene.only_a_reaches_c():
        assert not is_open(container, scene.c.addresses[4], PORT)
    before = password(scene)
    scene.a.node.tulle("host", "revoke", "docker", "--force")
    wait_until(lambda: password(scene) != before, interval=0.5)
    host.kill()
    wait_until(
        lambda: scene.a.node.tulle("host", "rm", "docker", "--force") is not None
    )  # once it is unreachable
    assert_nodes_healthy(scene.cluster)


def test_only_the_addresses_of_deleted_nodes_are_reclaimed(scene: Scene) -> None:
    """Four hosts go silent at once. A host that Weave Net's ConfigMap lists stands for a migrated node."""
    cluster = scene.cluster
    deleted, unreachable = cluster.add_node("deleted"), cluster.add_node("unreachable")
    pod = scene.start("newcomer", deleted)
    wait_until(lambda: is_open(pod, scene.service("c"), 80))
    cluster.wait_tulle()
    plain, weave = outside_host(scene, "plain"), outside_host(scene, "weave")
    for host in (plain, weave):
        host.attach(host.container("web"))
    peers = json.dumps({"Peers": [{"PeerName": weave.report()["Router"]["Name"], "NodeName": "n2"}]})
    metadata = {"name": "weave-net", "annotations": {"kube-peers.weave.works/peers": peers}}
    cluster.api("POST", CONFIG_MAPS, {"metadata": metadata})
    wait_until(lambda: {"deleted", "unreachable", "plain", "weave"} <= {*cluster.first.owners()})

    cluster.switch_off(unreachable)
    plain.kill()
    wait_until(
        lambda: (
            not {"unreachable", "plain"}
            & {peer["NickName"] for peer in cluster.first.report()["Router"]["Peers"]}
        ),
        60,
    )
    weave.kill()
    cluster.switch_off(deleted)
    cluster.api("DELETE", "/api/v1/nodes/deleted")
    wait_until(lambda: not {"deleted", "weave"} & {*cluster.first.owners()}, 90, interval=1)
    assert {"unreachable", "plain"} <= {*cluster.first.owners()}
    cluster.api("DELETE", "/api/v1/nodes/unreachable")
    cluster.first.tulle("host", "rm", "plain", "--force")
    announcements = f"{CONFIG_MAPS}/tulle"
    wait_until(
        lambda: not {"deleted", "unreachable"} & {*cluster.api("GET", announcements)["data"].values()},
        90,
        interval=1,
    )


def test_deleting_a_lost_claimant_resumes_the_reclaim(scene: Scene) -> None:
    """A host stands for a deleted node, and a Node without a machine for the node that began to reclaim."""
    cluster, former = scene.cluster, outside_host(scene, "former")
    former.attach(former.container("web"))
    peer = parse_name(former.report()["Router"]["Name"])
    wait_until(lambda: "former" in cluster.first.owners())
    former.kill()
    cluster.api("POST", "/api/v1/nodes", {"metadata": {"name": "claimant"}})
    claim = {peer_entry(peer): "former", claim_entry(peer): "claimant"}
    cluster.api("PATCH", f"{CONFIG_MAPS}/tulle", {"data": claim})
    with followed(Code.KUBE_RECLAIM_STALLED, cluster.first.report, timeout=120) as advice:
        advice.run(cluster.shell, "kubectl delete node")
    wait_until(lambda: "former" not in cluster.first.owners(), 90, interval=1)
    wait_until(lambda: is_open(scene.a, scene.c.addresses[4], PORT))
    # The next tests wait for all pods of the DaemonSet.
    cluster.kubectl("delete", "pods", "-A", "--force", "--field-selector=spec.nodeName=claimant")


def test_replacing_all_nodes_together_does_not_split_the_address_space(scene: Scene) -> None:
    """A new node never meets the old ones until one of them returns with its state."""
    cluster, (first, second) = scene.cluster, scene.cluster.nodes

    def run_tulle_on(*nodes: str) -> None:
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": nodes}]}
        affinity = {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
        }
        cluster.api("PATCH", DAEMONSET, {"spec": {"template": {"spec": {"affinity": affinity}}}})

    run_tulle_on("fresh")
    daemons = "/api/v1/namespaces/kube-system/pods?labelSelector=name%3Dtulle"
    wait_until(
        lambda: (
            not any(
                pod["spec"].get("nodeName") in ("n1", "n2") for pod in cluster.api("GET", daemons)["items"]
            )
        ),
        60,
        interval=1,
    )
    cluster.switch_off(second)
    cluster.api("DELETE", "/api/v1/nodes/n2")
    fresh = cluster.add_node("fresh")
    pod = scene.start("survivor", fresh)
    assert pod.addresses[4] not in {known.addresses[4] for known in (scene.a, scene.b)}

    run_tulle_on("fresh", "n1")
    cluster.wait_tulle()
    wait_until(lambda: is_open(pod, scene.a.addresses[4], PORT))
    wait_until(lambda: {*first.owners()} == {*fresh.owners()} == {"n1", "fresh"}, 60, interval=1)
    assert not first.report()["IPAM"]["Incompatible"]


def test_changing_the_pod_range_as_the_manual_says(scene: Scene) -> None:
    cluster = scene.cluster
    cluster.pod_ranges = "10.244.0.0/16", cluster.pod_ranges[1]  # kube-proxy must have the new range
    cluster.use_proxy(cluster.proxy)
    section = (ROOT / "docs/kubernetes.md").read_text().partition("### Changing the pod range\n")[2]
    cluster.shell(section.split("```")[1].removeprefix("sh"))
    client, server = (scene.start(f"moved-{node.short}", node) for node in cluster.nodes)
    assert server.addresses[4].startswith("10.244.")
    for version, address in server.addresses.items():
        seen = wait_until(lambda address=address: ask(client, address, PORT), 60)
        assert seen == [server.name, client.addresses[version]]
    assert_nodes_healthy(cluster)
