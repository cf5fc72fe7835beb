"""Compiles Kubernetes NetworkPolicy, Pod and Namespace objects into the ruleset of one node, incrementally:
the cost of a change depends on its size, not on the cluster's size.

A policy's *subjects* are the pods on this node that it selects. Its rules refer to named sets. A set contains
either the pods that match a ``Selection``, or the container ports that have a ``PortName``. The members of
these sets are cached. After a change, only the affected addresses are tested again.

Addresses are IPv4 addresses as integers, and the holder of an address is the Pod that has it. A *sandbox* is
a pod's network namespace on this node, which the CNI plugin has connected.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Network

from tulle.problems import Code, Problem
from tulle.resources.kubernetes import NetworkPolicy, Object, Pod
from tulle.resources.network_policy.known_nodes import KnownNodes, NodeAddresses, Subnet
from tulle.resources.network_policy.pod_index import PodIndex, Sandbox
from tulle.resources.network_policy.ruleset import DIRECTIONS, Address, CompiledPolicy, Ruleset, port_member
from tulle.resources.network_policy.translation import PortName, Selection, SetDefinition, Translation

MAX_SINGLE_UPDATES = 200
"""If more addresses change together, it is quicker to compute all sets again."""


class PolicyCompiler:
    """Call the ``set_*`` methods in any order, with None for a deleted object, and then ``ruleset``."""

    def __init__(self, node: str, reserved: Sequence[Subnet] = ()) -> None:
        """``node``: this node's name. ``reserved``: the subnets from which tulle adds addresses to it."""
        self._index = PodIndex(node)
        self._translations: dict[str, Translation] = {}
        """By each NetworkPolicy's key: its ``policies``, one for each direction, and the definitions of the
        ``sets`` that they refer to."""
        self._nodes = KnownNodes({}, (), reserved)
        self._changed: set[int] = set()  # the addresses to test in the next ``_update_sets``
        # The cached sets by name, each with its definition and its members.
        self._selections: dict[str, tuple[Selection, frozenset[int]]] = {}
        self._port_names: dict[str, tuple[PortName, frozenset[int]]] = {}
        self._last_holders: dict[int, Pod] = {}  # ``_index.holders`` as of the last ``_update_sets``
        self._released: dict[int, Pod] = {}  # this and ``_assigned`` are for ``take_address_changes``
        self._assigned: set[int] = set()

    def set_pod(self, key: str, pod: Pod | None) -> None:
        self._changed |= self._index.set_pod(key, pod)

    def set_namespace(self, name: str, namespace: Object | None) -> None:
        self._changed |= self._index.set_namespace(name, namespace.metadata.labels if namespace else None)

    def set_sandboxes(self, sandboxes: Mapping[int, Sandbox]) -> None:
        """All sandboxes of this node, by address."""
        self._changed |= self._index.set_sandboxes(sandboxes)

    def set_flannel_subnets(self, subnets: Sequence[IPv4Network]) -> None:
        self._changed |= self._index.set_flannel_subnets(subnets)

    def set_policy(self, key: str, policy: NetworkPolicy | None) -> None:
        if policy is None:
            self._translations.pop(key, None)
        else:
            self._translations[key] = Translation(policy, self._nodes)

    def set_nodes(self, nodes: NodeAddresses, own_ips: tuple[Address, ...] = ()) -> None:
        """``own_ips``: the ``InternalIP``s of this node."""
        if (nodes, own_ips) != (self._nodes.addresses, self._nodes.own_ips):
            self._nodes = KnownNodes(nodes, own_ips, self._nodes.reserved)
            for key, translation in self._translations.items():
                if translation.depends_on_nodes:
                    self._translations[key] = Translation(translation.source, self._nodes)

    def connected_pods(self) -> dict[int, Pod]:
        """The pods of this node's sandboxes, by address."""
        holders = self._index.holders
        return {address: holders[address] for address in self._index.sandboxes if address in holders}

    def holder(self, address: int) -> Pod | None:
        return self._index.holders.get(address)

    def take_address_changes(self) -> tuple[dict[int, Pod], set[int]]:
        """Returns the changes since the last call.

        These are the released addresses, each with its previous pod, and the changed addresses that have a
        pod.
        """
        changes = self._released, self._assigned
        self._released, self._assigned = {}, set()
        return changes

    def listed_by(self, address: int) -> tuple[str, ...]:
        """The keys of the Pod objects with this address. Safe to call while another thread makes changes."""
        return self._index.listed_by.get(address, ())

    def problems(self) -> list[Problem]:
        found = [problem for translation in self._translations.values() for problem in translation.problems]
        return found + [
            Problem(
                Code.KUBE_POD_UNKNOWN,
                f"the API server does not know the pod {self._index.sandboxes[address].pod_key} on this node,"
                " so it is isolated",
                "remove its sandbox with `crictl rmp --force ID`; `crictl pods` lists the IDs",
            )
            for address in sorted(self._unknown_sandboxes())
        ]

    def ruleset(self) -> Ruleset:
        self._update_sets()
        policies: dict[str, CompiledPolicy] = {}
        pod_sets: dict[str, frozenset[int]] = {}
        port_sets: dict[str, frozenset[int]] = {}
        isolated = {direction: self._unknown_sandboxes() for direction in DIRECTIONS}
        for translation in self._translations.values():
            subjects = self._members(name=translation.subjects, definition=translation.selection)
            if subjects:  # it selects a pod here
                policies |= translation.policies
                for policy in translation.policies.values():
                    isolated[policy.direction] |= subjects
                for name, definition in translation.sets.items():
                    sets = port_sets if isinstance(definition, PortName) else pod_sets
                    sets[name] = self._members(name, definition)
        # Drop the cached sets that no policy refers to any more.
        subject_set_names = {translation.subjects for translation in self._translations.values()}
        needed = pod_sets.keys() | subject_set_names
        self._selections = {name: self._selections[name] for name in needed & self._selections.keys()}
        self._port_names = {name: self._port_names[name] for name in port_sets}
        sandboxes = self._index.sandboxes
        return Ruleset(
            policies,
            pod_sets,
            port_sets,
            isolated={direction: frozenset(pods) for direction, pods in isolated.items()},
            isolated_veths={  # a sandbox's veth is "" until its pod is connected
                direction: frozenset(sandboxes[address].veth for address in pods) - {""}
                for direction, pods in isolated.items()
            },
            namespaces={  # of the isolated pods, whose keys are NAMESPACE/NAME
                address: sandboxes[address].pod_key.partition("/")[0]
                for pods in isolated.values()
                for address in pods
            },
        )

    def _unknown_sandboxes(self) -> set[int]:
        """The sandboxes without a known Pod. Any policy might select such a pod, so it is isolated."""
        return {address for address in self._index.sandboxes if address not in self._index.holders}

    def _members(self, name: str, definition: SetDefinition) -> frozenset[int]:
        """The members of a set, which are computed and cached on first use."""
        if isinstance(definition, frozenset):  # a fixed set of nodes' addresses
            return definition
        if isinstance(definition, Selection):
            if name not in self._selections:
                self._selections[name] = definition, self._index.selected(definition)
            return self._selections[name][1]
        if name not in self._port_names:
            members = _ports(definition, addresses=self._last_holders.keys(), holders=self._last_holders)
            self._port_names[name] = definition, members
        return self._port_names[name][1]

    def _update_sets(self) -> None:
        """Bring the cached sets up to date: test only the changed addresses, and toggle (``^``) the members
        that are wrong."""
        changed, self._changed = self._changed, set()
        holders = self._index.holders
        if len(changed) > MAX_SINGLE_UPDATES:
            self._selections, self._port_names = {}, {}
        new_and_old_pods = [*map(holders.get, changed), *map(self._last_holders.get, changed)]
        namespaces = {pod.metadata.namespace for pod in new_and_old_pods if pod is not None}
        for name, (selection, members) in self._selections.items():
            if isinstance(selection.namespaces, str) and selection.namespaces not in namespaces:
                continue  # it selects in one namespace, and no pod has changed there
            wrong = {ip for ip in changed if (ip in members) != self._index.is_selected(ip, selection)}
            if wrong:
                self._selections[name] = selection, members ^ wrong
        for name, (port, members) in self._port_names.items():
            if difference := _ports(port, changed, self._last_holders) ^ _ports(port, changed, holders):
                self._port_names[name] = port, members ^ difference
        self._record_holders(changed)

    def _record_holders(self, changed: set[int]) -> None:
        """Update ``_last_holders``, and note the changes for ``take_address_changes``."""
        for address in changed:
            former, holder = self._last_holders.pop(address, None), self._index.holders.get(address)
            if former is not None and (holder is None or holder.runtime_uid != former.runtime_uid):
                self._released[address] = former
            if holder is not None:
                self._last_holders[address] = holder
                self._assigned.add(address)


def _ports(port: PortName, addresses: Iterable[int], holders: Mapping[int, Pod]) -> frozenset[int]:
    """The members that the pods at these addresses contribute to the set of a named port."""
    return frozenset(
        port_member(address, number)
        for address in addresses
        if address in holders
        for number in holders[address].ports_named(port.name, port.protocol)
    )
