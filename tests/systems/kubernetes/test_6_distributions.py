"""Clusters that were not made for tulle, Helm, and an upgrade. Each test has its own cluster."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest
from connections import assert_nodes_healthy, check_connections, check_without_loss
from scene import PORT, Scene

from e2e.releases import PREVIOUS_RELEASE
from lab import Lab, helm, run, wait_until
from lab.distributions import K3sLikeCluster, KubeadmCluster
from lab.echo import ask, is_open
from lab.kubernetes import DAEMONSET, ROOT, Cluster, containerd_configuration

pytestmark = pytest.mark.timeout(1500)


@contextlib.contextmanager
def running(kind: type[Cluster], families: str = "4") -> Iterator[tuple[Cluster, contextlib.ExitStack]]:
    with Lab(families=families) as lab, contextlib.ExitStack() as cleanup:
        cluster = kind(lab)
        try:
            yield cluster, cleanup
        except AssertionError:
            print(cluster.kubectl("get", "events", "--all-namespaces", check=False), cluster.tulle_logs())
            raise


def check_installation(scene: Scene) -> None:
    """Without any setting, pods have one address each, from the cluster's range."""
    cluster = scene.cluster
    for node in cluster.nodes:
        runtime = cluster.api("GET", f"/api/v1/nodes/{node.short}")["status"]["nodeInfo"]
        assert runtime["containerRuntimeVersion"].startswith("containerd://2.")
    assert_nodes_healthy(cluster)
    check_connections(scene, 4)
    with scene.only_a_reaches_c():
        assert not is_open(scene.b, scene.c.addresses[4], PORT)
    for pod in (scene.a, scene.c):
        assert pod.addresses.keys() == {4}
        assert ip_address(pod.addresses[4]) in ip_network(cluster.pod_ranges[0])


def test_a_cluster_of_kubeadm() -> None:
    with running(KubeadmCluster) as (cluster, cleanup):
        cluster.install_tulle()
        scene = Scene(cluster, cleanup)
        check_installation(scene)

        node = scene.c.node
        annotations = {"kubernetes.io/ingress-bandwidth": "8M", "kubernetes.io/egress-bandwidth": "16M"}
        limited = scene.start("limited", node, annotations=annotations)
        assert wait_until(lambda: ask(scene.a, limited.addresses[4], PORT, size=200_000))
        for place, rate in ((node, 1_000_000), (limited, 2_000_000)):
            qdiscs = json.loads(place.run("tc", "-json", "-statistics", "qdisc").stdout)
            (bucket,) = (qdisc for qdisc in qdiscs if qdisc["kind"] == "tbf")
            assert bucket["options"]["rate"] == rate
            assert bucket["bytes"] >= 200_000, "the traffic passes it"
        assert_nodes_healthy(cluster)


def test_a_cluster_with_the_ranges_and_paths_of_k3s() -> None:
    with running(K3sLikeCluster) as (cluster, cleanup):
        cluster.install_tulle()
        scene = Scene(cluster, cleanup)
        cluster.configure_tulle("RESTARTED=1")  # the next daemon must find the namespaces, too
        check_installation(scene)

        def pins() -> list[Path]:
            return list(scene.a.node.private("/run").glob("netns/*"))

        assert len(pins()) == 3
        cluster.delete(scene.long_name)
        wait_until(lambda: len(pins()) == 2, 90, "the namespace of the deleted pod is released")
        assert_nodes_healthy(cluster)


def test_helm_installs_without_privileges_into_other_directories_upgrades_and_uninstalls() -> None:
    class UnusualCluster(Cluster):
        containerd = containerd_configuration("/opt/other/bin", networks="/opt/other/net.d")

    with running(UnusualCluster, "46") as (cluster, cleanup):
        cluster.prepare_tulle()
        values = "--set=cni.binDir=/opt/other/bin,cni.confDir=/opt/other/net.d,mtu=1300,podRange=10.40.0.0/16"
        values += ",cni.detectBinDir=false,useCapabilities=true"
        helm.install(cluster, values)
        assert "privileged" not in cluster.kubectl("get", "--raw", DAEMONSET)
        scene, password = Scene(cluster, cleanup), password_of(cluster)
        assert ip_address(scene.a.addresses[4]) in ip_network("10.40.0.0/16")
        assert "mtu 1300" in scene.a.run("ip", "link", "show", "eth0").stdout
        for version in (4, 6):
            check_connections(scene, version)

        helm.install(cluster, values, "--set=trustedSubnets={10.99.0.0/24}")
        wait_until(lambda: all("fastdp" in node.kernel_transports() for node in cluster.nodes))
        assert password_of(cluster) == password
        check_connections(scene, 4)
        with scene.only_a_reaches_c():
            assert not is_open(scene.b, scene.c.addresses[6], PORT)
        assert_nodes_healthy(cluster)

        helm.run_in(cluster, "uninstall", "tulle")
        kinds = "pods,daemonsets,secrets,configmaps,serviceaccounts,roles,rolebindings"
        listing = "get", "-n", "kube-system", "-o", "name", f"{kinds},clusterroles,clusterrolebindings"
        wait_until(lambda: "tulle" not in cluster.kubectl(*listing), 60, interval=1)


@pytest.fixture(scope="module")
def previous_build(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory with its image and its manifest."""
    directory = tmp_path_factory.mktemp("previous")
    archive = subprocess.run(["git", "archive", PREVIOUS_RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive.stdout, check=True)
    (directory / ".venv").symlink_to(ROOT / ".venv")
    for script in ("build-image", "kubernetes-manifest"):
        run([directory / "scripts" / script], timeout=900)
    return directory / "build"


@pytest.mark.parametrize("tool", ["kubectl", "helm"])
def test_an_upgrade_loses_no_packet_and_no_policy(previous_build: Path, tool: str) -> None:
    with running(Cluster, "46") as (cluster, cleanup):
        cluster.load(previous_build / "tulle-image.tar")
        manifest = (previous_build / "tulle.yaml").read_text()
        cluster.kubectl(
            "apply", "-f", "-", text=manifest.replace("[--kubernetes]", "[--kubernetes, --no-pm-qos]")
        )
        cluster.wait_tulle()
        scene = Scene(cluster, cleanup)
        scene.use_kernel_path()
        pods = "get", "-n", "kube-system", "-o", "name", "pods"
        before = {pod for pod in cluster.kubectl(*pods).split() if "tulle" in pod}
        manifest, password = cluster.prepare_tulle(), password_of(cluster)

        def upgrade() -> None:
            if tool == "helm":
                trusted = "--set=trustedSubnets={10.99.0.0/24,fd99::/64}"
                helm.install(cluster, "--take-ownership", "--force-conflicts", trusted)
            else:
                cluster.kubectl("apply", "-f", "-", text=manifest)
                cluster.wait_tulle()

        check_without_loss(scene, upgrade)
        assert password_of(cluster) == password
        newcomer = scene.start("newcomer", scene.c.node)
        for version in (4, 6):
            check_connections(scene, version)
            assert wait_until(partial(is_open, scene.a, newcomer.addresses[version], PORT))
        assert before
        assert before.isdisjoint(cluster.kubectl(*pods).split()), "the new version runs"
        assert_nodes_healthy(cluster)


def password_of(cluster: Cluster) -> str:
    return cluster.api("GET", "/api/v1/namespaces/kube-system/secrets/tulle")["data"]["password"]
