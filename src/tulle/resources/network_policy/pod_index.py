"""Indexes Kubernetes pods by address and by label, to evaluate the selectors of NetworkPolicies.

For pods on this node, the sandboxes (their network namespaces) decide which pod holds an address. The API
server learns these addresses late, and may forget a pod that still runs. For pods on other nodes, the API
server's Pod objects decide. An address that two Pod objects list belongs to neither.

A pod's *key* is ``namespace/name``. A later pod can have the same key, but has another ``runtime_uid``.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from tulle.mesh.peer_addresses import parse_ip_address
from tulle.resources.kubernetes import Pod
from tulle.resources.network_policy.translation import Selection


class Sandbox(NamedTuple):
    """The network namespace of a pod on this node. ``veth`` is "" until the pod is connected."""

    pod_key: str
    veth: str = ""


class PodIndex:
    """Derives ``holders``, the pod of each address, for the Kubernetes node with this name.

    The ``set_*`` methods take the inputs; None means that the object was deleted. They return the addresses
    for which a selector may now have another result.
    """

    def __init__(self, node: str) -> None:
        self._node = node
        self.holders: dict[int, Pod] = {}  # by IPv4 address, as a number
        self.sandboxes: Mapping[int, Sandbox] = {}  # by IPv4 address, too
        self.listed_by: dict[int, tuple[str, ...]] = {}
        """The keys of the Pod objects with each address, as tuples, which the garbage collector skips."""
        self._flannel_subnets: Sequence[IPv4Network] = ()
        self._pods: dict[str, Pod] = {}  # all Pod objects, by key
        self._namespace_labels: dict[str, Mapping[str, str]] = {}
        # The addresses in ``holders``, by their pod's namespace and by each of its labels.
        self._in_namespace: defaultdict[str, set[int]] = defaultdict(set)
        self._with_label: defaultdict[tuple[str, str], set[int]] = defaultdict(set)

    def set_pod(self, key: str, pod: Pod | None) -> set[int]:
        before = self._pods.pop(key, None)
        former, current = _ipv4_addresses(before), _ipv4_addresses(pod)
        if pod is not None:
            self._pods[key] = pod
        for address in former - current:
            if others := tuple(other for other in self.listed_by[address] if other != key):
                self.listed_by[address] = others
            else:
                del self.listed_by[address]
        for address in current - former:
            self.listed_by[address] = (*self.listed_by.get(address, ()), key)
        affected = former | current
        if pod is not None and pod.spec.node_name == self._node:
            affected |= {address for address, sandbox in self.sandboxes.items() if sandbox.pod_key == key}
        return self._resolve(affected)

    def set_namespace(self, name: str, labels: Mapping[str, str] | None) -> set[int]:
        if labels is None:
            self._namespace_labels.pop(name, None)
        else:
            self._namespace_labels[name] = labels
        return set(self._in_namespace.get(name, ()))

    def set_sandboxes(self, sandboxes: Mapping[int, Sandbox]) -> set[int]:
        before = {(address, sandbox.pod_key) for address, sandbox in self.sandboxes.items()}
        after = {(address, sandbox.pod_key) for address, sandbox in sandboxes.items()}
        affected = {address for address, _ in before ^ after}
        self.sandboxes = sandboxes
        for address in affected:  # otherwise ``_holder_of`` would keep the pod of the former sandbox
            self._set_holder(address, None)
        self._resolve(affected)
        return affected

    def set_flannel_subnets(self, subnets: Sequence[IPv4Network]) -> set[int]:
        """Set the subnets that flannel still serves while the cluster migrates from it to tulle.

        This node's pods in them have no sandbox in tulle, so they are treated like the pods of other nodes.
        """
        if subnets == self._flannel_subnets:
            return set()
        self._flannel_subnets = subnets
        return self._resolve(set(self.listed_by))

    def is_selected(self, address: int, selection: Selection) -> bool:
        """Whether the pod with this address is selected.

        ``selection.namespaces`` is the name of one namespace, or a selector for their labels. ``is_local``
        selects only pods on this node.
        """
        pod = self.holders.get(address)
        if pod is None or (selection.is_local and address not in self.sandboxes):
            return False
        if isinstance(selection.namespaces, str):
            if pod.metadata.namespace != selection.namespaces:
                return False
        else:
            labels = self._namespace_labels.get(pod.metadata.namespace)
            if labels is None or not selection.namespaces.matches(labels):
                return False
        return selection.pods.matches(pod.metadata.labels)

    def selected(self, selection: Selection) -> frozenset[int]:
        """The addresses of the selected pods. For speed, only the smallest known superset is tested."""
        if isinstance(selection.namespaces, str):
            in_namespaces = self._in_namespace.get(selection.namespaces, set())
        else:
            matches = selection.namespaces.matches
            names = [name for name, labels in self._namespace_labels.items() if matches(labels)]
            in_namespaces = set().union(*(self._in_namespace.get(name, ()) for name in names))
        supersets = [in_namespaces]
        supersets += [self._with_label.get(label, set()) for label in selection.pods.match_labels.items()]
        if selection.is_local:
            supersets.append(set(self.sandboxes))
        return frozenset(
            address for address in min(supersets, key=len) if self.is_selected(address, selection)
        )

    def _resolve(self, addresses: set[int]) -> set[int]:
        """Update the holders of these addresses. Returns the addresses whose holder has changed."""
        return {address for address in addresses if self._set_holder(address, self._holder_of(address))}

    def _holder_of(self, address: int) -> Pod | None:
        """The pod that should hold this address now, by the rules in the module's docstring."""
        if (sandbox := self.sandboxes.get(address)) is None:
            pods = [self._pods[key] for key in self.listed_by.get(address, ())]
            if len(pods) != 1:
                return None
            is_on_flannel = any(IPv4Address(address) in subnet for subnet in self._flannel_subnets)
            needs_sandbox = pods[0].spec.node_name == self._node and not is_on_flannel
            return None if needs_sandbox else pods[0]
        # A sandbox keeps its pod, even if the Pod object is deleted or another pod gets its name.
        holder, pod = self.holders.get(address), self._pods.get(sandbox.pod_key)
        if pod is None or pod.spec.node_name != self._node:
            return holder
        is_other_pod = holder is not None and holder.runtime_uid != pod.runtime_uid
        return holder if is_other_pod else pod

    def _set_holder(self, address: int, pod: Pod | None) -> bool:
        """Set the pod of an address, and update the indexes. Returns whether the pod has changed."""
        before = self.holders.pop(address, None)
        if before is not None:
            _discard(self._in_namespace, before.metadata.namespace, address)
            for label in before.metadata.labels.items():
                _discard(self._with_label, label, address)
        if pod is not None:
            self.holders[address] = pod
            self._in_namespace[pod.metadata.namespace].add(address)
            for label in pod.metadata.labels.items():
                self._with_label[label].add(address)
        return pod != before


def _ipv4_addresses(pod: Pod | None) -> set[int]:
    """A pod's IPv4 addresses. kubelet reports both IP versions, even in a single-stack cluster."""
    parsed = map(parse_ip_address, pod.addresses if pod is not None else ())
    return {int(address) for address in parsed if isinstance(address, IPv4Address)}


def _discard[Key, Member](index: dict[Key, set[Member]], key: Key, member: Member) -> None:
    index[key].discard(member)
    if not index[key]:
        del index[key]
