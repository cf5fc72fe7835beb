"""The manual's steps from Weave Net, and for uninstalling, on an IPv4 cluster of their own.

No package has Weave Net. Its stand-in is a DaemonSet with a plain tulle daemon, and with Weave Net's bridge,
state directory, CNI file, Secret and ConfigMap.
"""

import contextlib
import json
import re
import shutil
import textwrap

from connections import assert_nodes_healthy
from scene import PORT

from lab import Lab, wait_until
from lab.echo import ask, serve
from lab.kubernetes import PLUGINS, ROOT, Cluster, Node, Pod
from tulle.runtimes.cni.files import conflist

_MOUNTS = {
    "/var/lib/weave": "/var/lib/tulle",
    **{path: path for path in ("/run/tulle", "/run/netns", "/opt/cni/bin")},
}


def shell_blocks(page: str, heading: str) -> list[str]:
    section = (ROOT / "docs" / page).read_text().partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


def install_stand_in(cluster: Cluster) -> None:
    cluster.shell(
        "kubectl -n kube-system create secret generic weave-passwd --from-literal=weave-passwd=" + "x7" * 20
    )
    password = {"secretKeyRef": {"name": "weave-passwd", "key": "weave-passwd"}}
    container = {
        "name": "weave",
        "image": "tulle:latest",
        "imagePullPolicy": "Never",
        "args": ["--cni", "--bridge=weave", "--no-pm-qos", *(str(node.address) for node in cluster.nodes)],
        "env": [{"name": "TULLE_PASSWORD", "valueFrom": password}],
        "securityContext": {"privileged": True},
        "volumeMounts": [
            {"name": f"v{number}", "mountPath": path, "mountPropagation": "HostToContainer"}
            for number, path in enumerate(_MOUNTS.values())
        ],
    }
    volumes = [
        {"name": f"v{number}", "hostPath": {"path": path, "type": "DirectoryOrCreate"}}
        for number, path in enumerate(_MOUNTS)
    ]
    pod = {
        "hostNetwork": True,
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
        "volumes": volumes,
    }
    labels = {"name": "weave-net"}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    cluster.api("POST", "/apis/apps/v1/namespaces/kube-system/daemonsets", {"metadata": labels, "spec": spec})
    for node in cluster.nodes:
        wait_until(node.socket_path.exists, 90)
        shutil.copy(PLUGINS / "loopback", node.private("/opt") / "cni/bin")
        node.run("cp", "/dev/stdin", "/etc/cni/net.d/10-weave.conflist", text=conflist("tulle", "", False))
    peers = [{"PeerName": node.report()["Router"]["Name"], "NodeName": node.short} for node in cluster.nodes]
    metadata = labels | {"annotations": {"kube-peers.weave.works/peers": json.dumps({"Peers": peers})}}
    cluster.api("POST", "/api/v1/namespaces/kube-system/configmaps", {"metadata": metadata})


def start_server(cluster: Cluster, cleanup: contextlib.ExitStack, name: str, node: Node) -> Pod:
    pod = cluster.pod(name, node)
    cluster.wait_running(pod)
    serve(cleanup, pod, PORT)
    return pod


def check_pods(pods: list[Pod]) -> None:
    for client, server in (pods, pods[::-1]):
        seen = wait_until(lambda client=client, server=server: ask(client, server.addresses[4], PORT), 60)
        assert seen == [server.name, client.addresses[4]]


def migrate(cluster: Cluster, manifest: str, cleanup: contextlib.ExitStack) -> None:
    prepare, install, drain, resume, finish = shell_blocks("migrate.md", "Kubernetes from Weave Net")
    pods = [start_server(cluster, cleanup, f"old-{node.short}", node) for node in cluster.nodes]
    check_pods(pods)
    (cluster.directory / "tulle.yaml").write_text(manifest)
    cluster.shell(prepare)
    cluster.shell(install)
    for node in cluster.nodes[::-1]:  # the control plane comes last
        cluster.delete(pods[node.number - 1])  # `kubectl drain` refuses pods without a controller
        cluster.shell(drain.replace("NODE", node.short))
        cluster.reboot(node)
        cluster.shell(resume.replace("NODE", node.short))
        pods[node.number - 1] = start_server(cluster, cleanup, f"new-{node.short}", node)
        check_pods(pods)
        assert "10-weave" not in node.run("ls", "/etc/cni/net.d").stdout
    wait_until(lambda: "unreachable" not in cluster.first.view("ipam"), 90, interval=1)
    assert cluster.first.owners() <= {"n1", "n2"}  # every peer was replaced, one by one
    cluster.shell(finish)
    cluster.wait_tulle()
    check_pods(pods)
    assert_nodes_healthy(cluster)
    cluster.delete(*pods)


def uninstall(cluster: Cluster) -> None:
    in_cluster, on_node = shell_blocks("kubernetes.md", "Uninstall")
    cluster.shell(in_cluster)
    node = cluster.nodes[1]
    daemons = "/api/v1/namespaces/kube-system/pods?labelSelector=name%3Dtulle"
    wait_until(lambda: not cluster.api("GET", daemons)["items"], 60, interval=1)
    node.run("sh", "-ec", on_node)
    cluster.reboot(node)
    places = "/etc/cni", "/opt", "/run", "/var/lib"
    found = node.run("find", *places, "-maxdepth", "3", "-name", "*tulle*").stdout.split()
    assert [path for path in found if not path.startswith("/var/lib/weave/")] == []
    assert "tulle" not in node.run("sh", "-c", "ip link; nft list ruleset").stdout


def test_migrating_node_by_node_and_uninstalling() -> None:
    with Lab() as lab, contextlib.ExitStack() as cleanup:
        cluster = Cluster(lab)
        manifest = cluster.prepare_tulle()
        try:
            install_stand_in(cluster)
            migrate(cluster, manifest, cleanup)
            uninstall(cluster)
        except AssertionError:
            print(cluster.tulle_logs())
            raise
