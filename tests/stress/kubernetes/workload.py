"""Random changes to the namespaces, pods, policies and Services of a cluster, and a record of the result."""

import contextlib
import json
import os
import signal
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from ipaddress import ip_network
from random import Random

from lab import wait_until
from lab.kubernetes import IMAGE, Cluster, Node
from lab.reachability import IpAddress
from testlib import policy_model as model
from testlib.policy_model import Json

PATIENCE = 240
"""Seconds until a step must have had its effect. kubelet alone may wait a minute before it tries again."""
PROTOCOLS = "TCP", "UDP"
_POD_NAMES = "p", "q", "r", "s"
_MIN_PODS, _MAX_PODS = 3, 7
_SECONDARY_SUBNETS = {4: ip_network("203.0.113.0/24"), 6: ip_network("2001:db8::/64")}
_PRIVATE = {"0.0.0.0/0": ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"], "::/0": ["fd99::/64"]}
_INTERNET_ONLY_SHARE = 0.15

Key = tuple[str, str]
"""A namespace and a name."""


@dataclass
class Objects:
    """What the cluster should have: the labels of namespaces, whole Pods and policies, and Service specs."""

    namespaces: dict[str, dict[str, str]] = field(default_factory=dict)
    pods: dict[Key, Json] = field(default_factory=dict)
    policies: dict[Key, Json] = field(default_factory=dict)
    services: dict[Key, Json] = field(default_factory=dict)


def say(text: str) -> None:
    print(f"    {text}", flush=True)


def send_signal(pids: Iterable[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def secondary_addresses(node: Node) -> tuple[IpAddress, ...]:
    """What a node holds besides its InternalIPs, like a public address or a virtual IP."""
    return tuple(_SECONDARY_SUBNETS[address.version][node.number] for address in node.addresses)


def add_secondary_addresses(node: Node) -> None:
    for address in secondary_addresses(node):
        length = _SECONDARY_SUBNETS[address.version].prefixlen
        node.ip(f"address add {address}/{length} dev eth0{' nodad' * (address.version == 6)}")


def _url(kind: str, namespace: str, name: str = "") -> str:
    group = "/apis/networking.k8s.io/v1" if kind == "networkpolicies" else "/api/v1"
    return f"{group}/namespaces/{namespace}/{kind}/{name}".removesuffix("/")


class Workload:
    """Each change returns False if it is not possible now."""

    def __init__(self, cluster: Cluster, rng: Random) -> None:
        self.cluster, self.objects, self._rng = cluster, Objects(), rng
        self.nodes: dict[str, Node] = {node.short: node for node in cluster.nodes}
        """Also those that are switched off."""
        self.pod_addresses: list[str] = []
        """The checker's latest findings, around which policies get their blocks."""
        self._during_fault, self._jobs = False, 0
        for node in cluster.nodes:
            add_secondary_addresses(node)

    def random_change(self, during_fault: bool = False) -> None:
        """During a fault, a change must not wait for a kubelet."""
        self._during_fault = during_fault
        weights: dict[Callable[[], bool], float] = {
            self.create_namespace: 2,
            self._delete_namespace: 0.5,
            self._relabel_namespace: 2,
            self.create_pod: 5,
            self._delete_pod: 2,
            self._replace_pod: 2,
            self._relabel_pod: 3,
            self._run_job: 1,
            self._kill_sandbox: 1,
            self.apply_policy: 9,
            self._delete_policy: 3,
            self._create_service: 2,
            self._delete_service: 0.5,
        }
        while not self._rng.choices(list(weights), list(weights.values()))[0]():
            pass

    def create_namespace(self) -> bool:
        if not (unused := sorted(set(model.NAMESPACES) - self.objects.namespaces.keys())):
            return False
        name, labels = self._rng.choice(unused), model.random_labels(self._rng)
        say(f"create namespace {name} {labels}")
        self.cluster.api("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        account = _url("serviceaccounts", name, "default")
        wait_until(lambda: self.cluster.api("GET", account), PATIENCE, interval=0.5)
        self.objects.namespaces[name] = labels
        return True

    def _delete_namespace(self) -> bool:
        if len(self.objects.namespaces) < 2 or self._during_fault:
            return False
        self.remove_namespace(self._any_namespace())
        return True

    def remove_namespace(self, name: str) -> None:
        say(f"delete namespace {name}")
        self.cluster.api("DELETE", f"/api/v1/namespaces/{name}")
        del self.objects.namespaces[name]
        for objects in (self.objects.pods, self.objects.policies, self.objects.services):
            for key in [key for key in objects if key[0] == name]:
                del objects[key]
        listing = f"/api/v1/namespaces?fieldSelector=metadata.name%3D{name}"
        wait_until(lambda: not self.cluster.api("GET", listing)["items"], PATIENCE, interval=1)

    def _relabel_namespace(self) -> bool:
        name = self._any_namespace()
        former = self.objects.namespaces[name]
        self.objects.namespaces[name] = self._relabel(f"/api/v1/namespaces/{name}", former)
        return True

    def _relabel(self, url: str, former: dict[str, str]) -> dict[str, str]:
        labels = model.random_labels(self._rng)
        say(f"label {url} {labels}")
        self.cluster.api("PATCH", url, {"metadata": {"labels": dict.fromkeys(former) | labels}})
        return labels

    def create_pod(self) -> bool:
        keys = {(namespace, name) for namespace in self.objects.namespaces for name in _POD_NAMES}
        if not (unused := sorted(keys - self.objects.pods.keys())) or len(self.objects.pods) >= _MAX_PODS:
            return False
        self._add_pod(self._rng.choice(unused))
        return True

    def _add_pod(self, key: Key) -> None:
        (namespace, name), node, labels = key, self._any_node(), model.random_labels(self._rng)
        ports = model.random_container_ports(self._rng, PROTOCOLS)
        has_sidecar = self._rng.random() < 0.15
        say(f"create pod {namespace}/{name} on {node.short} {labels} {ports}{' in a sidecar' * has_sidecar}")
        sidecar = {"name": "side", "image": IMAGE, "imagePullPolicy": "Never", "restartPolicy": "Always"}
        fields: Json = {"container": {"ports": ports}}
        if has_sidecar:
            fields = {"initContainers": [sidecar | {"ports": ports}]}
        # A former pod with this name may still be terminating.
        pod = wait_until(lambda: self.cluster.pod(name, node, labels, namespace, **fields), 60, interval=1)
        self.objects.pods[key] = {
            "metadata": {"name": name, "namespace": namespace, "uid": pod.uid, "labels": labels},
            "spec": {"nodeName": node.short, "containers": [{"ports": ports}]},
        }

    def _delete_pod(self) -> bool:
        if len(self.objects.pods) <= _MIN_PODS:
            return False
        self._remove_pod(self._rng.choice(sorted(self.objects.pods)))
        return True

    def _remove_pod(self, key: Key) -> None:
        is_graceful = self._rng.random() < 0.5 and not self._during_fault
        say(f"delete pod {'/'.join(key)}{'' if is_graceful else ' by force'}")
        self.cluster.api("DELETE", f"{_url('pods', *key)}?gracePeriodSeconds={int(is_graceful)}")
        del self.objects.pods[key]

    def _replace_pod(self) -> bool:
        """As a StatefulSet does."""
        if not self.objects.pods:
            return False
        key = self._rng.choice(sorted(self.objects.pods))
        self._remove_pod(key)
        self._add_pod(key)
        return True

    def _relabel_pod(self) -> bool:
        if not self.objects.pods:
            return False
        key = self._rng.choice(sorted(self.objects.pods))
        metadata = self.objects.pods[key]["metadata"]
        metadata["labels"] = self._relabel(_url("pods", *key), metadata["labels"])
        return True

    def _run_job(self) -> bool:
        """A pod that has exited still lists its address."""
        self._jobs += 1
        name, namespace, node = f"job{self._jobs}", self._any_namespace(), self._any_node()
        say(f"run {namespace}/{name} on {node.short}")
        labels = model.random_labels(self._rng)
        self.cluster.pod(name, node, labels, namespace, {"command": ["true"]}, restartPolicy="Never")
        return True

    def _kill_sandbox(self) -> bool:
        if not self.objects.pods:
            return False
        key = self._rng.choice(sorted(self.objects.pods))
        say(f"kill all processes of {'/'.join(key)}")
        send_signal(self.processes_of(self.objects.pods[key]), signal.SIGKILL)
        return True

    def processes_of(self, pod: Json) -> list[int]:
        return self.nodes[pod["spec"]["nodeName"]].processes_of(pod["metadata"]["uid"])

    def apply_policy(self, internet_only: bool = False) -> bool:
        machines = (*self.nodes.values(), self.cluster.outside)
        addresses = [*self.pod_addresses, *(str(ip) for machine in machines for ip in machine.addresses)]
        addresses += [str(ip) for node in self.nodes.values() for ip in secondary_addresses(node)]
        namespace, name = key = self._any_namespace(), self._rng.choice(("one", "two"))
        # Addresses differ between runs, and must not change the later choices of a seed.
        policy = model.random_policy(Random(self._rng.random()), name, addresses, PROTOCOLS)
        if internet_only or self._rng.random() < _INTERNET_ONLY_SHARE:  # common, but unlikely to be drawn
            peers = [{"ipBlock": {"cidr": cidr, "except": holes}} for cidr, holes in _PRIVATE.items()]
            policy["spec"] = {"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": peers}]}
        policy["metadata"]["namespace"] = namespace
        say(f"apply policy {namespace}/{name} {json.dumps(policy['spec'])}")
        if key in self.objects.policies:
            self.cluster.api("PUT", _url("networkpolicies", *key), policy)
        else:
            self.cluster.api("POST", _url("networkpolicies", namespace), policy)
        self.objects.policies[key] = policy
        return True

    def _delete_policy(self) -> bool:
        return self._delete_any("networkpolicies", self.objects.policies)

    def _create_service(self) -> bool:
        namespace, name = key = self._any_namespace(), "svc"
        if key in self.objects.services or not (selector := model.random_labels(self._rng)):
            return False
        selector = dict([self._rng.choice(sorted(selector.items()))])
        node_ports = [{"type": "NodePort", "externalTrafficPolicy": kind} for kind in ("Cluster", "Local")]
        kind, target = self._rng.choice([{}, *node_ports]), self._rng.choice(model.PORTS + model.PORT_NAMES)
        say(f"create service {namespace}/{name} {selector} to port {target} {kind}")
        self.objects.services[key] = self.cluster.service(name, selector, 8080, target, namespace, **kind)
        return True

    def _delete_service(self) -> bool:
        return self._delete_any("services", self.objects.services)

    def _delete_any(self, kind: str, objects: dict[Key, Json]) -> bool:
        if not objects:
            return False
        key = self._rng.choice(sorted(objects))
        say(f"delete {kind} {'/'.join(key)}")
        self.cluster.api("DELETE", _url(kind, *key))
        del objects[key]
        return True

    def _any_namespace(self) -> str:
        return self._rng.choice(sorted(self.objects.namespaces))

    def _any_node(self) -> Node:
        return self.nodes[self._rng.choice(sorted(self.nodes))]
