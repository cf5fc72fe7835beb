"""The manual's migration from flannel, on a kubeadm cluster under traffic. ``-s`` shows the count."""

import contextlib
import itertools
import re
import shutil
import textwrap
import threading
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address, ip_network

import pytest
from connections import assert_nodes_healthy
from scene import HOST_PORT, PORT

from lab import Lab, flannel, wait_until
from lab.distributions import KubeadmCluster
from lab.echo import TCP, UDP, ask, is_open, serve
from lab.kubernetes import IMAGE, PLUGINS, ROOT, Cluster, Node, Pod

pytestmark = pytest.mark.timeout(2400)
APP = {"app": "shop"}
PATIENCE = 15


class Traffic:
    """One pod on each node calls all others. No request is repeated, so over UDP one lost packet fails it."""

    def __init__(self, cluster: Cluster, cleanup: contextlib.ExitStack) -> None:
        self._cluster, self._cleanup = cluster, cleanup
        self._numbers, self._lock, self._stopped = itertools.count(), threading.Lock(), threading.Event()
        self.pods: dict[Node, Pod] = {}
        self._services: dict[Pod, str] = {}
        self.requests = 0
        self.failures: list[str] = []

    def add(self, node: Node) -> Pod:
        name = f"shop{next(self._numbers)}"
        service = self._cluster.service(name, {"name": name}, PORT)["clusterIP"]
        pod = self._cluster.pod(name, node, APP)
        self._cluster.wait_running(pod)
        serve(self._cleanup, pod, PORT)
        for proxy in self._cluster.nodes:
            backend = f"--to-destination {pod.addresses[4]}:{PORT}"
            wait_until(
                lambda proxy=proxy, backend=backend: backend in proxy.run("iptables-save").stdout,
                90,
                interval=0.5,
            )
        wait_until(partial(ask, pod, service, PORT), what="a pod reaches itself through its Service")
        with self._lock:
            self.pods[node], self._services[pod] = pod, service
        return pod

    def remove(self, node: Node) -> None:
        """`kubectl drain` refuses pods without a controller."""
        with self._lock:
            pod = self.pods.pop(node)
        self._cluster.kubectl("delete", "pod", pod.name, "--grace-period=1")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield
            assert thread.is_alive()
        finally:
            self._stopped.set()
            thread.join()
            print(f"{len(self.failures)} of {self.requests} requests failed", *self.failures[:20], sep="\n")

    def wait_for_requests(self) -> None:
        wanted = self.requests + 200
        wait_until(lambda: self.failures or self.requests > wanted, 120)
        assert not self.failures

    @contextlib.contextmanager
    def open_connection(self) -> Iterator[None]:
        client, server, *_ = self.pods.values()
        with client.socket(kind=TCP) as connection:
            connection.settimeout(PATIENCE)
            connection.connect((self._services[server], PORT))
            assert connection.recv(200)
            yield
            connection.send(b"x")
            assert connection.recv(1) == b"x"

    def _run(self) -> None:
        while not self._stopped.wait(0.1):
            with self._lock:
                for client, server in itertools.permutations(self.pods.values(), 2):
                    addresses = server.addresses[4], self._services[server]
                    for address, kind in itertools.product(addresses, (TCP, UDP)):
                        self._request(client, server, address, kind)

    def _request(self, client: Pod, server: Pod, address: str, kind: int) -> None:
        with client.socket(kind=kind) as connection:
            connection.settimeout(PATIENCE)
            try:
                connection.connect((address, PORT))
                if kind == UDP:
                    connection.send(b"x")
                reply = connection.recv(200).decode().strip()
            except OSError as error:
                reply = str(error)
        self.requests += 1
        if reply != f"{server.name} {client.addresses[4]}":
            self.failures.append(f"{client.name} to {server.name} at {address}, {kind!r}: {reply}")


def install_flannel(cluster: Cluster) -> dict[Node, str]:
    def pod_cidr(node: Node) -> str:
        return cluster.api("GET", f"/api/v1/nodes/{node.short}")["spec"].get("podCIDR", "")

    subnets = {node: wait_until(partial(pod_cidr, node)) for node in cluster.nodes}
    for node, plugin in itertools.product(cluster.nodes, ("bridge", "host-local", "loopback", "portmap")):
        shutil.copy(PLUGINS / plugin, node.private(str(PLUGINS)))
    flannel.install(subnets)
    cluster.shell("""
        kubectl create namespace kube-flannel
        kubectl create clusterrole flannel --verb=get --resource=nodes
        kubectl create clusterrolebinding flannel --clusterrole=flannel
    """)
    return subnets


def install_policy_and_ingress(cluster: Cluster) -> None:
    """Like an ingress controller, the DaemonSet has a hostPort and outlasts `kubectl drain`."""
    shop = {"podSelector": {"matchLabels": APP}}
    policy = shop | {"ingress": [{"from": [shop]}], "egress": [{"to": [shop]}]}
    path = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies"
    cluster.api("POST", path, {"metadata": {"name": "shop"}, "spec": policy})
    labels, ports = {"name": "ingress"}, [{"containerPort": PORT, "hostPort": HOST_PORT}]
    command = ["nc", "-ll", "-p", str(PORT), "-e", "echo", "hello"]
    container = {"name": "main", "image": IMAGE, "command": command, "ports": ports}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 1}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    cluster.api("POST", "/apis/apps/v1/namespaces/default/daemonsets", {"metadata": labels, "spec": spec})


def migrate(
    cluster: Cluster, traffic: Traffic, subnets: dict[Node, str], flanneld: contextlib.ExitStack
) -> None:
    section = (ROOT / "docs/migrate.md").read_text().partition("\n## Kubernetes from flannel\n")[2]
    blocks = re.findall(r"```sh\n(.*?) *```", section.partition("\n## ")[0], re.DOTALL)
    install, move, status, clean_up, finish = map(textwrap.dedent, blocks)
    first, second, third = cluster.nodes
    with traffic.open_connection():
        cluster.shell(install)
    for node, network in (
        (third, "tulle"),
        (second, "tulle"),
        (third, "flannel"),
        (first, "tulle"),
        (third, "tulle"),
    ):
        traffic.remove(node)
        cluster.shell(move.replace("NODE", node.short).replace("migration=tulle", f"migration={network}"))
        address = ip_address(traffic.add(node).addresses[4])
        assert address in ip_network("10.244.128.0/17" if network == "tulle" else subnets[node])
        traffic.wait_for_requests()
        if node is not first:  # the control plane has a taint
            wait_until(partial(is_open, cluster.outside, node.address, HOST_PORT), 90, interval=1)
    wait_until(lambda: "no pod uses flannel" in cluster.shell(status), 90, interval=2)
    with traffic.open_connection():
        flanneld.close()
        cluster.shell(clean_up)
        for node in cluster.nodes:
            wait_until(lambda node=node: "flannel is gone" in str(node.report()["Problems"]), 90, interval=1)
        cluster.shell(finish)
        for node in cluster.nodes:
            wait_until(lambda node=node: not flannel.traces(node), 90, interval=1)
        traffic.wait_for_requests()


def test_no_request_fails_during_the_migration() -> None:
    with Lab() as lab, contextlib.ExitStack() as cleanup:
        cluster = KubeadmCluster(lab, nodes=3)
        (cluster.directory / "tulle.yaml").write_text(cluster.prepare_tulle())
        traffic = Traffic(cluster, cleanup)
        try:
            subnets = install_flannel(cluster)
            install_policy_and_ingress(cluster)
            for node in cluster.nodes:
                traffic.add(node)
            with traffic.running(), contextlib.ExitStack() as flanneld:
                flanneld.enter_context(flannel.running(subnets))
                migrate(cluster, traffic, subnets, flanneld)
            assert not traffic.failures

            outsider, server = cluster.pod("outsider", cluster.first), traffic.pods[cluster.nodes[1]]
            cluster.wait_running(outsider)
            listing = "-n", "kube-system", "exec", "daemonset/tulle", "--", "tulle", "policy", "ls"
            denied = rf"default/outsider +default/{server.name} +{PORT}/tcp +ingress .* default/shop"

            def is_listed_as_denied() -> bool:
                assert not is_open(outsider, server.addresses[4], PORT)
                return bool(re.search(denied, cluster.kubectl(*listing)))

            wait_until(is_listed_as_denied, 90)
            assert_nodes_healthy(cluster)
        except AssertionError:
            print(
                cluster.kubectl("get", "pods,events", "-A", "-o", "wide", check=False), cluster.tulle_logs()
            )
            raise
