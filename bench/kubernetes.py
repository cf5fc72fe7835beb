"""tulle as the network of Kubernetes. As root:

    python -m bench.kubernetes policies    the cost of one pod change in a large cluster
    python -m bench.kubernetes speed       pod to pod, beside a VXLAN as flannel sets it up

``speed`` needs what ``make test-kubernetes`` needs: the image, and the programs on PATH.
"""

import asyncio
import json
import statistics
import sys
import time
from functools import partial
from ipaddress import IPv4Address
from random import Random
from typing import Any

import msgspec

from bench.datapath import ping, tcp
from bench.turns import beside
from lab import Lab, Namespace, wait_until
from lab.kubernetes import Cluster, Pod
from tulle.host.firewall.pods_policy import PolicyTables
from tulle.mtu import DEFAULT_MTU
from tulle.resources import kubernetes as objects
from tulle.resources.network_policy.compiler import PolicyCompiler
from tulle.resources.network_policy.pod_index import Sandbox

PODS, POLICIES, NAMESPACES, NODES, CHANGES = 5000, 500, 50, 46, 200
"""Each node has about 110 pods, the default limit of kubelet."""
FIRST_ADDRESS = IPv4Address("10.32.0.1")
ROUNDS = 9


def _pod(number: int, application: int, node: int) -> objects.Pod:
    labels = {"app": f"app{application}", "tier": f"tier{application % 3}"}
    namespace = f"ns{application % NAMESPACES}"
    found = {
        "metadata": {"name": f"pod{number}", "namespace": namespace, "uid": str(number), "labels": labels},
        "spec": {
            "nodeName": f"n{node}",
            "containers": [{"ports": [{"name": "http", "containerPort": 8080}]}],
        },
        "status": {"podIPs": [{"ip": str(FIRST_ADDRESS + number)}]},
    }
    return msgspec.convert(found, objects.Pod)


def _policy(application: int) -> objects.NetworkPolicy:
    """Its peers: another application, a third of all pods, a whole namespace, and the internet."""
    neighbour = {"podSelector": {"matchLabels": {"app": f"app{(application + NAMESPACES) % POLICIES}"}}}
    tier = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"tier": f"tier{application % 3}"}}}
    namespace = {"namespaceSelector": {"matchLabels": {"name": f"ns{application * 7 % NAMESPACES}"}}}
    internet = {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}
    spec = {
        "podSelector": {"matchLabels": {"app": f"app{application}"}},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": [neighbour, tier], "ports": [{"port": "http"}]}],
        "egress": [{"to": [namespace]}, {"to": [internet], "ports": [{"port": 443}]}],
    }
    metadata = {"name": f"app{application}", "namespace": f"ns{application % NAMESPACES}"}
    return msgspec.convert({"metadata": metadata, "spec": spec}, objects.NetworkPolicy)


class _Node:
    """The compiler and the kernel's tables of the node n0."""

    def __init__(self) -> None:
        self.compiler, self.tables = PolicyCompiler("n0"), PolicyTables()
        self._sandboxes: dict[int, Sandbox] = {}

    def set_pod(self, number: int, pod: objects.Pod, exists: bool = True) -> None:
        self.compiler.set_pod(pod.key, pod if exists else None)
        if pod.spec.node_name == "n0":
            address = int(FIRST_ADDRESS + number)
            self._sandboxes = {at: sandbox for at, sandbox in self._sandboxes.items() if at != address}
            self._sandboxes |= {address: Sandbox(pod.key, f"veth{number}")} if exists else {}

    def write(self) -> None:
        self.compiler.set_sandboxes(self._sandboxes)
        self.tables.write(self.compiler.ruleset())

    def load(self, rng: Random) -> None:
        for number in range(NAMESPACES):
            namespace = {"metadata": {"labels": {"name": f"ns{number}"}}}
            self.compiler.set_namespace(f"ns{number}", msgspec.convert(namespace, objects.Object))
        for number in range(PODS):
            self.set_pod(number, _pod(number, rng.randrange(POLICIES), number % NODES))
        for policy in map(_policy, range(POLICIES)):
            self.compiler.set_policy(policy.key, policy)
        self.write()

    def change(self, number: int, pod: objects.Pod, exists: bool) -> None:
        self.set_pod(number, pod, exists)
        self.write()


async def _policies() -> dict[str, Any]:
    """Milliseconds from a change until the kernel has it, in a thread as in the daemon. CPU time is given as
    well, because it depends less on what else the machine does."""
    node, rng, delays = _Node(), Random(1), []

    async def timed(work: Any) -> tuple[float, float]:
        began, used = time.perf_counter(), time.process_time()
        await asyncio.to_thread(work)
        return (time.perf_counter() - began) * 1000, (time.process_time() - used) * 1000

    async def watch_loop() -> None:
        while True:
            began = time.perf_counter()
            await asyncio.sleep(0.005)
            delays.append((time.perf_counter() - began - 0.005) * 1000)

    watching = asyncio.create_task(watch_loop())
    figures: dict[str, Any] = {"first table": _summary([await timed(partial(node.load, rng))])}
    for where, host in (("a pod on another node", 1), ("a pod on this node", 0)):
        times = []
        for number in range(PODS, PODS + CHANGES // 2):
            pod = _pod(number, rng.randrange(POLICIES), host)
            times += [await timed(partial(node.change, number, pod, exists)) for exists in (True, False)]
        figures[where] = _summary(times)
    watching.cancel()
    node.tables.close()
    return figures | {"delay of the event loop": _percentiles(delays)}


def _summary(times: list[tuple[float, float]]) -> dict[str, Any]:
    elapsed, cpu = zip(*times, strict=True)
    return {"elapsed": _percentiles(list(elapsed)), "CPU": _percentiles(list(cpu))}


def _percentiles(values: list[float]) -> dict[str, float]:
    found = {
        "median": statistics.median(values),
        "p99": sorted(values)[len(values) * 99 // 100],
        "max": max(values),
    }
    return {name: round(value, 1) for name, value in found.items()}


def policies() -> dict[str, Any]:
    with Lab() as lab:
        return lab.host().inside(lambda: asyncio.run(_policies()))  # new threads inherit the namespace


def _flannel(cluster: Cluster) -> list[Namespace]:
    """A container on each of two nodes: behind a bridge, routed through a VXLAN device, with the same MTU."""
    containers = []
    for own, other in ((0, 1), (1, 0)):
        node, container = cluster.nodes[own], cluster.nodes[own].container("flannel")
        node.ip(
            f"link add cni0 mtu {DEFAULT_MTU} up type bridge",
            f"address add 10.244.{own}.1/24 dev cni0",
            f"link add flannel.1 address 02:00:00:00:00:0{own + 1} mtu {DEFAULT_MTU} up"
            f" type vxlan id 1 dstport 8472 local {node.address} dev eth0 nolearning",
            f"address add 10.244.{own}.0/32 dev flannel.1",
            f"neighbour add 10.244.{other}.0 lladdr 02:00:00:00:00:0{other + 1} dev flannel.1",
            f"route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink",
            f"link add flannel-veth mtu {DEFAULT_MTU} master cni0 up"
            f" type veth peer eth0 mtu {DEFAULT_MTU} netns {container.name}",
        )
        remote = str(cluster.nodes[other].address)
        node.run("bridge", "fdb", "add", f"02:00:00:00:00:0{other + 1}", "dev", "flannel.1", "dst", remote)
        node.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")  # flannel requires it
        container.ip(
            "link set eth0 up",
            f"address add 10.244.{own}.2/24 dev eth0",
            f"route add default via 10.244.{own}.1",
        )
        containers.append(container)
    return containers


def compare(cluster: Cluster, client: Pod, server: Pod) -> dict[str, Any]:
    """Both networks are on the same nodes, so they meet the same rules of kube-proxy."""
    plain, plain_address, address = (
        _flannel(cluster),
        IPv4Address("10.244.1.2"),
        IPv4Address(server.addresses[4]),
    )
    return {
        "TCP in Gbit/s": beside(
            partial(tcp, client, server, address, 1), partial(tcp, *plain, plain_address, 1), ROUNDS
        ),
        "ping in ms": beside(partial(ping, client, address), partial(ping, plain[0], plain_address), ROUNDS),
    }


def speed() -> dict[str, Any]:
    with Lab() as lab:
        cluster = Cluster(lab)
        cluster.install_tulle()
        cluster.configure_tulle("TULLE_TRUSTED_SUBNETS=10.99.0.0/24")
        pods = [cluster.pod(f"on-{node.short}", node) for node in cluster.nodes]
        cluster.wait_running(*pods)
        wait_until(lambda: "fastdp" in cluster.first.view("connections"))
        return compare(cluster, *pods)


if __name__ == "__main__":
    parts = {"policies": policies, "speed": speed}
    if len(sys.argv) != 2 or sys.argv[1] not in parts:
        sys.exit(__doc__)
    print(json.dumps(parts[sys.argv[1]](), indent=2))
