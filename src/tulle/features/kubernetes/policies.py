"""Enforces NetworkPolicy objects for the pods of this node.

Watches of Pods, Namespaces and NetworkPolicies only note which objects have changed, by their keys
(NAMESPACE/NAME). A thread then passes the changes to the ``PolicyCompiler`` and writes the difference to
nftables, so the event loop never waits for either.

A watch is *complete* once it has listed all objects, and *current* while changes arrive from the API server.
Until all watches are complete, the tables of the previous daemon stay as they are.

A pod's address reaches the API server only after the pod has started. So nodes gossip the addresses of their
*starting pods*, and policies admit such a pod from its first packet.

``pods.py`` lets a new pod wait until ``knows_pod`` is true, and connects it inside ``protecting``.
"""

import asyncio
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence, Set
from contextlib import asynccontextmanager
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from typing import Any

from msgspec.structs import replace

from tulle.features.kubernetes.client import Client, Watch
from tulle.features.kubernetes.denials import Denials
from tulle.features.kubernetes.peer_addresses import PeerAddresses
from tulle.features.kubernetes.stale_connections import StaleConnections
from tulle.features.policy.schema import MAX_DENIED, DeniedConnection, DeniedQuery
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import uncancelled
from tulle.host.firewall.kubernetes import pods_denied
from tulle.host.firewall.kubernetes.pods_policy import KernelSupport, PolicyTables
from tulle.host.netlink import interfaces, sysctl
from tulle.host.reconcile.reconciler import Difference
from tulle.node.starting_pods import StartingPod
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import Direction, NetworkPolicy, Object, Pod, PodIp
from tulle.resources.network_policy.compiler import PolicyCompiler
from tulle.resources.network_policy.known_nodes import Subnet
from tulle.resources.network_policy.pod_index import Sandbox
from tulle.resources.network_policy.ruleset import Address, Ruleset, pod_number

_GROUP = "/apis/networking.k8s.io/v1"
_IPVS_LINK = "kube-ipvs0"
"""This interface shows that kube-proxy uses IPVS, with which the policies fail for Services: IPVS replaces a
Service's address after the input hook, and its packets skip the forward hook.
"""
_PACE = 0.05
"""Seconds between two transactions, so that a rollout is written in batches."""
_GIL_SWITCH_INTERVAL = 0.0005
"""Seconds for which the compiling thread keeps the GIL when the event loop needs it. The loop waits that long
after each system call, and Python's default of 5 ms would stall the traffic of the sleeve.
"""
_BRIDGE_FILTERS = "bridge/bridge-nf-call-iptables", "bridge/bridge-nf-call-ip6tables"

Setter = Callable[[str, Any], None]
"""The compiler's method for one kind of object, such as ``set_pod``. It also stands for that kind."""


class Policies:
    """Watches the cluster's pods and policies, and keeps this node's policy tables up to date.

    ``node``: the name of this node. ``sandboxes`` returns the *sandbox*, the network namespace, of each
    connected pod by address. ``reserved``: the subnets from which tulle adds addresses to this node.
    """

    def __init__(
        self,
        client: Client,
        node: str,
        sandboxes: Callable[[], Mapping[int, Sandbox]],
        bridge: str,
        support: KernelSupport,
        reserved: Sequence[Subnet],
    ) -> None:
        self._client, self._node, self._sandboxes = client, node, sandboxes
        self._compiler, self._lock = PolicyCompiler(node, reserved), asyncio.Lock()
        self._support, self._tables = support, PolicyTables(bridge, support)
        self._denials, self._stale_flows = Denials(node, self._name_at), StaleConnections()
        self._flannel_subnets: Sequence[IPv4Network] = ()

        # The input of the next compilation.
        self._changed_keys: defaultdict[Setter, set[str]] = defaultdict(set)
        """The objects that have changed since the last compilation, by kind."""
        self._being_connected: dict[int, Sandbox] = {}  # the pods inside ``protecting``, by address
        self._peers: PeerAddresses | None = None
        """The addresses of nodes and starting pods. No table is written while this is None, because an
        ipBlock depends on the nodes' addresses, and would briefly allow something else.
        """

        # The results of the last compilation.
        self.connected_pods: Mapping[StartingPod, bool] = {}
        """The connected pods of this node. The value is True while the Pod object lacks the address."""
        self.listeners: list[Callable[[], None]] = []  # called when ``connected_pods`` has changed
        self._problems: list[Problem] = []
        self._write_error = ""
        self.ruleset: Ruleset | None = None  # what the kernel enforces; None until this daemon has written it

        self.check = Check("the table of network policies", self.reconcile, pace=_PACE)
        self._watch_of: dict[Setter, Watch[Any]] = {}
        self._pods: Watch[Pod] = self._watch("/api/v1/pods", Pod, self._compiler.set_pod)
        self._namespaces = self._watch("/api/v1/namespaces", Object, self._compiler.set_namespace)
        self._policies = self._watch(f"{_GROUP}/networkpolicies", NetworkPolicy, self._compiler.set_policy)
        self.watches = tuple(self._watch_of.values())

    def _watch(self, path: str, kind: type[Object], setter: Setter) -> Watch[Any]:
        def changed(keys: Set[str]) -> None:
            self._changed_keys[setter] |= keys
            self.check.request()

        self._watch_of[setter] = Watch(self._client, path, kind, changed)
        return self._watch_of[setter]

    async def run(self) -> None:
        sys.setswitchinterval(_GIL_SWITCH_INTERVAL)
        try:
            await asyncio.gather(self.check.run(), self._stale_flows.check.run(immediately=False))
        finally:
            async with self._lock:
                await asyncio.to_thread(self._tables.close)

    def problems(self) -> list[Problem]:
        found = [*self._problems, *self._kernel_problems()]
        if self._write_error:
            found.append(Problem(Code.KUBE_POLICY_UNENFORCED, self._write_error))
        if self._has_isolated_pods and interfaces.index_of(_IPVS_LINK) is not None:
            text = "kube-proxy uses IPVS, with which network policies are not enforced correctly for Services"
            remedy = "switch it to iptables or nftables, and reboot this node"
            found.append(Problem(Code.KUBE_POLICY_UNENFORCED, text, remedy))
        return found

    def _kernel_problems(self) -> Iterator[Problem]:
        if not self._filters_multicast():
            yield Problem(
                Code.KUBE_POLICY_UNENFORCED,
                "the kernel lacks the nftables family bridge, so policies miss multicast and broadcast",
                "load br_netfilter, and set net.bridge.bridge-nf-call-iptables and -ip6tables to 1",
            )
        elif not self._support.bridge:
            yield Problem(
                Code.KUBE_KERNEL_LIMITED,
                "the kernel lacks the nftables family bridge, so while a policy isolates a pod of this node,"
                " none of its pods has multicast or broadcast",
                "if they need it, use a kernel with CONFIG_NF_TABLES_BRIDGE",
            )
        if not self._support.recording:
            yield Problem(
                Code.KUBE_KERNEL_LIMITED,
                "the kernel lacks nftables rate limits, so `tulle policy ls` omits what this node denies",
                "use a kernel with CONFIG_NFT_LIMIT",
            )

    def _filters_multicast(self) -> bool:
        return self._support.bridge or all(sysctl.read(name) == "1" for name in _BRIDGE_FILTERS)

    @property
    def _has_isolated_pods(self) -> bool:
        return self.ruleset is not None and any(self.ruleset.isolated.values())

    @property
    def is_in_force(self) -> bool:
        return self.ruleset is not None and not self._write_error and self._filters_multicast()

    @property
    def failure(self) -> str:
        """The error for which new pods wait, or "". A watch that only lags has not failed."""
        return self._write_error or next((watch.problem for watch in self.watches if watch.problem), "")

    def set_peers(self, peers: PeerAddresses) -> None:
        """Update the addresses of nodes and starting pods, and recompile the pods whose addresses changed."""
        before = self._peers or PeerAddresses()
        # ``own_ips`` is empty if this node's Node object was deleted. Its pods still run, so keep the IPs.
        peers = replace(peers, own_ips=peers.own_ips or before.own_ips)
        if peers != self._peers:
            self._peers = peers
            changed = peers.starting_pods.items() ^ before.starting_pods.items()
            self._changed_keys[self._compiler.set_pod] |= {key for (_node, key), _pod in changed}
            self.check.request()

    def set_flannel_subnets(self, subnets: Sequence[IPv4Network]) -> None:
        """Set the subnets in which flannel, not tulle, connects this node's pods while both are installed."""
        if tuple(subnets) != self._flannel_subnets:
            self._flannel_subnets = tuple(subnets)
            self.check.request()

    async def denied_connections(self, query: DeniedQuery) -> list[DeniedConnection]:
        """The latest dropped connections that match ``query``. Raises OSError."""
        flows = await asyncio.to_thread(pods_denied.read_flows)
        async with self._lock:
            described = self._denials.describe(flows, self.ruleset or Ruleset(), query)
            return await uncancelled(asyncio.to_thread(list, islice(described, MAX_DENIED)))

    async def denied_packets(self) -> Mapping[tuple[str, Direction], int]:
        """The numbers of dropped packets, by namespace and direction. Raises OSError."""
        if not self._has_isolated_pods:
            return self._tables.denied
        async with self._lock:
            return await uncancelled(asyncio.to_thread(self._tables.denied_packets))

    def _name_at(self, address: Address) -> str:
        """The key of the pod with this address, or else the name of the node with it; "" if unknown."""
        pod = self._compiler.holder(pod_number(address))
        return pod.key if pod is not None else (self._peers or PeerAddresses()).node_names.get(address, "")

    def pod(self, key: str) -> Pod | None:
        return self._pods.objects.get(key)

    def lacks(self, namespace: str) -> bool:
        """Whether it is known that this namespace does not exist."""
        return self._namespaces.is_complete and namespace not in self._namespaces.objects

    def local_pods(self) -> Iterator[Pod]:
        return (pod for pod in self._pods.objects.values() if pod.spec.node_name == self._node)

    def listed_by(self, address: int) -> tuple[str, ...]:
        """The keys of the Pod objects that list this address. Other nodes attribute it to these pods."""
        return self._compiler.listed_by(address)

    def knows_pod(self, key: str, uid: str) -> bool:
        """Whether a pod of this node and its policies are known, so that it can be connected.

        For a new pod, all watches must be current, because its policies may have been created together with
        it. That is not required for a pod that already has an address, and only gets a new sandbox.
        """
        pod = self._pods.objects.get(key)
        if pod is None or not self._is_local_with_uid(pod, uid):
            return False
        if self.ruleset is None or pod.metadata.namespace not in self._namespaces.objects:
            return False
        return bool(pod.addresses) or all(watch.is_current for watch in self.watches)

    def _is_local_with_uid(self, pod: Pod, uid: str) -> bool:
        """``uid`` tells a recreated pod from its predecessor of the same name; "" matches any pod."""
        return pod.spec.node_name == self._node and uid in ("", pod.runtime_uid)

    async def watch_missed_pod(self, key: str, uid: str) -> bool:
        """Whether the watches seem current, but lack a pod that the API server has. Raises ApiError."""
        if self.ruleset is None or not all(watch.is_current for watch in self.watches):
            return False
        namespace, _, name = key.partition("/")
        path, query = f"/api/v1/namespaces/{namespace}/pods", {"fieldSelector": f"metadata.name={name}"}
        listed = [pod async for page, _ in self._client.pages(path, Pod, query) for pod in page]
        exists = any(self._is_local_with_uid(pod, uid) for pod in listed)
        return exists and not self.knows_pod(key, uid)

    async def watch_missed_policy(self, key: str) -> bool:
        """Whether the API server has a policy for a new pod's namespace that the watch has not sent yet.

        Watches are independent, and a dead one is noticed late. Raises ApiError.
        """
        pod = self._pods.objects.get(key)
        if pod is None or pod.addresses:  # with an address, the pod is not new
            return False
        path = f"{_GROUP}/namespaces/{pod.metadata.namespace}/networkpolicies"
        listed = [policy async for page, _ in self._client.pages(path, NetworkPolicy, {}) for policy in page]
        return any(self._policies.objects.get(policy.key) != policy for policy in listed)

    @asynccontextmanager
    async def protecting(self, key: str, address: IPv4Address) -> AsyncIterator[None]:
        """Put a pod's policies in force, for a block in which the caller connects the pod. Raises OSError."""
        self._being_connected[int(address)] = Sandbox(key)
        try:
            await self.reconcile()
            yield
            await self.reconcile()  # again, now that the pod's veth is known
        finally:
            del self._being_connected[int(address)]
            self.check.request()

    async def reconcile(self, from_scratch: bool = False) -> None:
        """Compile the pending changes, and write the result to the kernel. Raises OSError."""
        async with self._lock:
            if (peers := self._peers) is None or not all(watch.is_complete for watch in self.watches):
                return
            changes: dict[Setter, dict[str, Object | None]] = {}
            for setter, keys in self._changed_keys.items():
                objects = self._watch_of[setter].objects
                changes[setter] = {key: _with_gossiped_ip(objects.get(key), peers) for key in keys}
            self._changed_keys.clear()
            sandboxes = {**self._being_connected, **self._sandboxes()}
            apply = partial(self._apply, changes, sandboxes, peers, from_scratch)
            try:
                await uncancelled(asyncio.to_thread(apply))
            except OSError as error:
                self._write_error = (
                    f"the kernel rejects the network policies ({error.strerror}), so no pod starts here; it"
                    " needs nftables for the family inet"
                )
                raise
            self._write_error = ""
            self._note_connected_pods()
            self._note_released_addresses()

    def _note_released_addresses(self) -> None:
        """Remember which pods have released addresses, and schedule the deletion of their conntrack entries.

        Only other nodes' pods are scheduled. ``pods.py`` deletes the entries of a local address when the next
        pod gets it.
        """
        # ``released`` has the previous pod of each address; ``assigned``, the changed addresses with a pod.
        released, assigned = self._compiler.take_address_changes()
        self._denials.remember({address: pod.key for address, pod in released.items()})
        remote = [address for address, pod in released.items() if pod.spec.node_name != self._node]
        self._stale_flows.update(remote, assigned, self._has_isolated_pods)

    def _note_connected_pods(self) -> None:
        connected = {
            StartingPod(pod.key, pod.metadata.uid, address): str(IPv4Address(address)) not in pod.addresses
            for address, pod in self._compiler.connected_pods().items()
        }
        if connected != self.connected_pods:
            self.connected_pods = connected
            for listener in self.listeners:
                listener()

    def _apply(
        self,
        changes: Mapping[Setter, Mapping[str, Object | None]],
        sandboxes: Mapping[int, Sandbox],
        peers: PeerAddresses,
        from_scratch: bool,
    ) -> None:
        """Compile and write, in a thread. An object that is None in ``changes`` was deleted."""
        self._compiler.set_nodes(peers.nodes, peers.own_ips)
        self._compiler.set_flannel_subnets(self._flannel_subnets)
        for setter, objects in changes.items():
            for key, value in objects.items():
                setter(key, value)
        self._compiler.set_sandboxes(sandboxes)
        ruleset = self._compiler.ruleset()
        self._problems = self._compiler.problems()
        self._tables.write(ruleset, from_scratch)
        self.ruleset = ruleset

    async def differences(self, complete: bool) -> list[Difference]:
        """For the reconciler, which restores tables that another process has changed.

        The tables are read only in a ``complete`` check. Any change of them causes a notification, and so
        such a check.
        """
        if not complete:
            return []
        async with self._lock:
            wrong = await uncancelled(asyncio.to_thread(self._tables.difference))
        restore = partial(self.reconcile, from_scratch=True)
        return [Difference("firewall", str(self._tables), wrong, restore)] if wrong else []


def _with_gossiped_ip(found: Object | None, peers: PeerAddresses) -> Object | None:
    """If ``found`` is a starting pod, a copy with the address that its node has gossiped; else ``found``."""
    if not isinstance(found, Pod):
        return found
    starting = peers.starting_pods.get((found.spec.node_name, found.key))
    if starting is None or starting.uid != found.metadata.uid:
        return found
    status = replace(found.status, addresses=(PodIp(str(IPv4Address(starting.address))),))
    return replace(found, status=status)
