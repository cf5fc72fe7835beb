"""Follows the Node objects: connects to new nodes, and reclaims the addresses of deleted ones.

Each daemon *announces* in the ConfigMap ``tulle`` which Node its peer ID belongs to. It also keeps a copy of
the IPAM ring up to date there. The module ``registry`` defines these entries.

An announced peer has *departed* if it is unreachable, and its Node is deleted or has another peer now. Its
addresses are reclaimed after ``GRACE``. Only one node may do that, because nodes on both sides of a partition
would choose different recipients. So a node first *claims* the peer in the ConfigMap, and the first claim
wins.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Set

from tulle.api.validation import check_target
from tulle.config.options import DUAL_STACK
from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.errors import UserError
from tulle.features.kubernetes import installation, registry, stored
from tulle.features.kubernetes.client import NODES, Client, Watch
from tulle.host.concurrency.checks import Check
from tulle.ipam.merge import RingMismatch, repairing_merge
from tulle.ipam.ring import Ring
from tulle.kubernetes_remedies import RESET_NODE
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.mesh.peername import PeerName, format_name
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import KeyValues, Node, NodeCondition
from tulle.resources.network_policy.ruleset import Address
from tulle.text import some_of

log = logging.getLogger(__name__)

GRACE = 30.0
"""Seconds to wait before reclaiming, so that kubelet can register a mistakenly deleted Node again."""
CLAIM_REPORT_DELAY = 60.0
"""Seconds for which a node that has claimed a peer may be unreachable before that is reported."""
_INTERVAL = 3.0
_UNAVAILABLE = NodeCondition("NetworkUnavailable", "True")
"""Another pod network or a cloud provider may have left this condition. tulle lacks the permission to change
Nodes, so it only reports it.
"""
_READY = NodeCondition("Ready", "True")
_SILENT = NodeCondition("Ready", "Unknown")
"""Set by the control plane when a kubelet has stopped reporting."""
_AVAILABLE_PATCH = '{"status":{"conditions":[{"type":"NetworkUnavailable","status":"False"}]}}'


def peer_addresses(nodes: Iterable[Node], own_name: str) -> tuple[list[str], list[Problem]]:
    """An address of each other node, and the problems with those that are invalid."""
    addresses, problems = set(), []
    for node in nodes:
        if node.key != own_name and node.peer_address:
            try:
                addresses.add(check_target(node.peer_address))
            except UserError as error:
                facts = f"correct the annotation tulle/peer-address of the Node {node.key}: {error}"
                problems.append(Problem(Code.KUBE_NODE_ADDRESS, facts))
    return sorted(addresses), problems


def shared_addresses(nodes: Iterable[Node]) -> list[Problem]:
    """The problems with Nodes that have the same address, such as virtual machines behind their own NAT."""
    by_address = defaultdict(list)
    for node in nodes:
        by_address[node.peer_address].append(node)
    return [
        Problem(
            Code.KUBE_NODE_ADDRESS,
            f"the Nodes {some_of(sorted(node.key for node in sharing))} have the same address {address}, so"
            " other nodes cannot connect to all of them",
            duplicate_remedy(
                sharing, "give each kubelet its own --node-ip, or each Node the annotation tulle/peer-address"
            ),
        )
        for address, sharing in sorted(by_address.items())
        if address and len(sharing) > 1
    ]


def duplicate_remedy(sharing: Collection[Node], for_several_machines: str) -> str:
    """The remedy for Nodes that have the same address.

    If only some of their kubelets are silent, those Nodes may be left over from a rename, and the remedy
    suggests deleting them. ``for_several_machines`` is the remedy if the Nodes really are different machines.
    """
    silent = sorted(node.key for node in sharing if _SILENT in node.status.conditions)
    if 0 < len(silent) < len(sharing):
        deletion = f"`kubectl delete node {' '.join(silent)}`"
        return f"if the machine was renamed or replaced, run {deletion}; otherwise {for_several_machines}"
    return for_several_machines


def may_bootstrap(nodes: Collection[Node], own_name: str) -> bool:
    """Whether this node may vote on the first IPAM ring, in a cluster with peers that are not nodes.

    Nodes have no address until a cloud controller gives them one, so a node may know no peer yet. Only the
    first Node by name may start in that state, or each would create a ring of its own.
    """
    first = min((node.key for node in nodes if node.runs_linux), default=own_name)
    if own_name == first:
        return True
    addresses, _problems = peer_addresses(nodes, own_name)
    return bool(addresses)


def departed_peers(
    announced: Mapping[PeerName, str], reachable: Set[PeerName], nodes: Set[str]
) -> set[PeerName]:
    """The unreachable peers whose Node is deleted, or belongs to a reachable peer by now.

    ``announced``: the name of each peer's Node. ``nodes``: the names of the Nodes that exist.
    """
    with_reachable_peer = {node for peer, node in announced.items() if peer in reachable}
    return {
        peer
        for peer, node in announced.items()
        if peer not in reachable and (node not in nodes or node in with_reachable_peer)
    }


class Nodes:
    """Watches the Nodes and the ConfigMap, for this module's work and for the other parts of the feature.

    ``_connect`` makes the mesh dial the other Nodes' addresses. ``_reconcile`` writes this node's
    entries in the ConfigMap, and reclaims the addresses of departed peers.

    ``self.registry`` is the watch of the ConfigMap, and the bare ``registry`` is the module. The ConfigMap
    itself is ``self.registry.only``; None if it is missing or not read yet. A watch ``is_complete`` once it
    has listed its objects, and ``is_current`` only while changes arrive.

    A Node's ``key`` is its name, which is also the host name of its peer.
    """

    def __init__(self, core: Core, client: Client) -> None:
        self._restart = core.restart
        # This peer's ID and its Node's UID, as stored. It ``has_ended`` if the Node has a new UID, and the
        # peer is claimed or no longer announced.
        self._registration = stored.read(core.records, stored.REGISTRATION, registry.Registration)
        self._runner, self._addresses, self._client = core.runner, core.addresses, client
        self._hosts, self._name = core.runner.node.hosts, core.options.nickname
        self._nodes_behind_nat = core.options.nodes_behind_nat
        self._config_map_path = f"{client.own('configmaps')}/{registry.NAME}"
        self._targets = stored.read(core.records, stored.PEERS, list[str]) or []  # the other Nodes' addresses
        self._departed_since: dict[PeerName, float] = {}
        """When each of the ``departed_peers`` was noticed; ``GRACE`` runs from then."""
        self._stalled_since: dict[tuple[str, str], float] = {}
        """When each of the ``_stalled_claims`` was noticed; ``CLAIM_REPORT_DELAY`` runs from then."""
        self._compared: tuple[bytes, str] | None = None
        """The ring's digest and the ConfigMap's version for which ``_publish_ring`` had nothing to write."""
        self._address_problems: list[Problem] = []
        self._has_ring_mismatch = False
        self._had_peer = False  # see ``has_joined``
        targets_check = Check("the list of nodes", self._connect)
        self._check = Check("the ConfigMap of the nodes", self._reconcile, every=_INTERVAL, pace=0.2)
        self.checks = targets_check, self._check
        self.listeners: list[Callable[[], None]] = [self._check.request]
        """Called when a Node or the ConfigMap has changed, and when a watch has become current."""
        self.place = f"the ConfigMap {client.namespace}/{registry.NAME}"  # for messages
        self._families = stored.read(core.records, stored.FAMILIES, str) or DUAL_STACK  # of pods' addresses

        def nodes_changed(keys: Set[str]) -> None:
            targets_check.request()
            self._notify(keys)

        self._nodes = Watch(client, NODES, Node, nodes_changed)
        config_maps = client.own("configmaps")
        self.registry = Watch(client, config_maps, KeyValues, self._notify, name=registry.NAME)
        # Weave Net's own ConfigMap, which has the Nodes of its peers.
        self._weave_registry = Watch(client, config_maps, KeyValues, self._notify, name=registry.WEAVE_NAME)
        self.watches = self._nodes, self.registry, self._weave_registry

    def _notify(self, _keys: Set[str]) -> None:
        for listener in self.listeners:
            listener()

    @property
    def all(self) -> list[Node]:
        return list(self._nodes.objects.values())

    @property
    def own(self) -> Node | None:
        """This node's Node; None until all Nodes were listed, or if it is deleted."""
        return self._nodes.objects.get(self._name) if self._nodes.is_complete else None

    def internal_addresses(self) -> dict[str, tuple[Address, ...]]:
        """The InternalIPs of each Node, by its name."""
        return {node.key: tuple(filter(None, map(parse_ip_address, node.internal_ips))) for node in self.all}

    def connected(self) -> dict[PeerName, Node]:
        """The Node of each reachable peer."""
        announced, nodes = registry.announced_nodes(self.registry.only or KeyValues()), self._nodes.objects
        return {peer: nodes[announced[peer]] for peer in self.reachable() if announced.get(peer) in nodes}

    @property
    def is_listed(self) -> bool:
        """Whether the Nodes and the ConfigMap were listed since the daemon's start."""
        return self._nodes.is_complete and self.registry.is_complete

    @property
    def is_current(self) -> bool:
        return all(watch.is_current for watch in self.watches)

    @property
    def others_have_network(self) -> bool:
        """Whether a Node that is not announced is Ready, which shows that it has some pod network."""
        announced = registry.announced_nodes(self.registry.only or KeyValues()).values()
        others = (node for node in self.all if node.key != self._name and node.key not in announced)
        return any(_READY in node.status.conditions for node in others)

    @property
    def is_announced(self) -> bool:
        """Whether the ConfigMap lists this peer with its Node."""
        config_map = self.registry.only
        return (
            config_map is not None and config_map.data.get(registry.peer_entry(self._hosts.me)) == self._name
        )

    @property
    def has_joined(self) -> bool:
        """Whether this daemon has reached another host since its start, or has none to reach."""
        self._had_peer |= bool(self._hosts.others())
        return self._had_peer or not self._targets

    def problems(self) -> list[Problem]:
        found = [*self._address_problems]
        if self.registry.is_complete and self.registry.only is None:
            facts = f"{self.place} is missing"
            found.append(Problem(Code.KUBE_MANIFEST_INCOMPLETE, facts, installation.reinstall()))
        own = self._nodes.objects.get(self._name)
        if own is not None and _UNAVAILABLE in own.status.conditions:
            found.append(
                Problem(
                    Code.KUBE_NETWORK_UNAVAILABLE,
                    "no pod is scheduled here, because the Node has the condition NetworkUnavailable",
                    f"run `kubectl patch node {self._name} --subresource=status -p '{_AVAILABLE_PATCH}'`",
                )
            )
        if self._has_ring_mismatch:
            facts = f"{self.place} has an IPAM ring that does not fit this node's ring"
            found.append(Problem(Code.KUBE_RING_MISMATCH, facts, RESET_NODE))
        moment = now().mono
        found += [
            Problem(
                Code.KUBE_RECLAIM_STALLED,
                f"the addresses of the former node {former} are not reclaimed, because {claimant} has claimed"
                " them and is unreachable",
                f"bring {claimant} back, or run `kubectl delete node {claimant}` if it is gone for good",
            )
            for former, claimant in sorted(self._stalled_claims())
            if moment - self._stalled_since.get((former, claimant), moment) >= CLAIM_REPORT_DELAY
        ]
        return found

    def _stalled_claims(self) -> set[tuple[str, str]]:
        """The claims that cannot be completed, because the claimant is unreachable, as pairs of Node names:
        (departed node, claimant).
        """
        config_map = self.registry.only
        if config_map is None or not self._departed_since:
            return set()
        announced, reachable = registry.announced_nodes(config_map), self.reachable()
        reachable_nodes = {node for peer, node in announced.items() if peer in reachable}
        unreachable_nodes = self._nodes.objects.keys() - reachable_nodes
        owners = self._addresses.allocator.ring.owners  # a claim is complete once its peer owns no range
        return {
            (announced[peer], claimant)
            for peer in self._departed_since.keys() & announced.keys() & owners
            if (claimant := config_map.data.get(registry.claim_entry(peer), "")) in unreachable_nodes
        }

    def _connect(self) -> None:
        """Make the other Nodes' addresses the mesh's targets. Targets that a user has added stay."""
        if not self._nodes.is_complete:
            return
        wanted, invalid = peer_addresses(self.all, self._name)
        # With --nodes-behind-nat, ``node_routes`` reports duplicate InternalIPs, so check only annotations.
        must_be_unique = (
            node for node in self.all if node.metadata.annotations.peer_address or not self._nodes_behind_nat
        )
        self._address_problems = invalid + shared_addresses(must_be_unique)
        if wanted != self._targets:
            host = self._runner.node  # tulle's state machines, not a Kubernetes Node
            removed, added = {*self._targets} - {*wanted}, {*wanted} - {*self._targets}
            host.forget(sorted(removed), now(), keep_members=False)  # discovery must not dial them either
            host.connect(sorted(added), replace=False, now=now())
            host.keep(stored.record(stored.PEERS, wanted))  # saves it in the state file
            self._targets = wanted
            self._runner.pump()  # carries out the effects of these calls

    async def _reconcile(self) -> None:
        config_map, own = self.registry.only, self._nodes.objects.get(self._name)
        if config_map is None or own is None or not self.is_current:
            # Peers may return unnoticed meanwhile, so their timers start again.
            self._departed_since.clear()
            self._stalled_since.clear()
            return
        if self._registration is not None and self._registration.has_ended(own, config_map):
            log.info("the state of this daemon belongs to a former Node; starting again")
            self._restart()
            return
        await self._register(own)
        if not self.is_announced:
            await self._client.update(
                self._config_map_path, {registry.peer_entry(self._hosts.me): self._name}
            )
            return  # the changed ConfigMap causes the next call
        await self._publish_ring(config_map)
        await self._publish_address()
        await self._reclaim(config_map)

    async def _register(self, own: Node) -> None:
        """Store which Node this host's state belongs to, and wait until that is on disk."""
        registration = registry.Registration(self._hosts.me, own.metadata.uid)
        if registration != self._registration:
            self._runner.node.keep(stored.record(stored.REGISTRATION, registration))
            await self._runner.saved()
            self._registration = registration

    async def _publish_ring(self, config_map: KeyValues) -> None:
        """Update the ConfigMap's copy of the ring if the owners of ranges differ.

        The counts of free addresses are not compared, because they change too often.
        """
        ring, version = self._addresses.allocator.ring, config_map.metadata.resource_version
        if not ring.entries or self._compared == (ring.digest, version):
            return
        await self._runner.saved()  # like gossip, the copy may only have what is on disk
        copy, self._has_ring_mismatch = registry.ring_in(config_map), False
        try:
            merged = ring if copy is None else repairing_merge(ring, copy).ring
        except RingMismatch:
            self._has_ring_mismatch = True
        else:
            if copy is None or _ownership(merged) != _ownership(copy):
                await self.write_ring(merged, config_map)
                return
        self._compared = ring.digest, version

    async def _publish_address(self) -> None:
        """Publish this node's address among the pods, for policies that admit a node by its InternalIP."""
        own_addresses = self._addresses.held_by(EXPOSED_HOST)  # the holder that stands for the host itself
        address = next((str(held.ip) for held in own_addresses), None)
        await self.publish(registry.address_entry, address)

    async def publish(self, entry: Callable[[PeerName], str], value: str | None) -> None:
        """Set one of this node's entries in the ConfigMap, or remove it if ``value`` is None. Raises
        ApiError.

        ``entry`` makes the key from a peer ID, as ``registry.address_entry`` does.
        """
        config_map, key = self.registry.only, entry(self._hosts.me)
        if config_map is not None and config_map.data.get(key) != value:
            await self._client.update(self._config_map_path, {key: value})

    async def write_ring(self, ring: Ring, config_map: KeyValues) -> bool:
        """Replace the copy of the ring. False if the ConfigMap has changed since ``config_map``."""
        entries = {registry.RING_ENTRY: registry.ring_text(ring)}
        if registry.RING_ENTRY not in config_map.data:  # the pods' IP families are fixed with the first ring
            entries[registry.FAMILIES_ENTRY] = self._families
        return await self._client.update(self._config_map_path, entries, config_map.metadata.resource_version)

    async def _reclaim(self, config_map: KeyValues) -> None:
        """Track the departed peers, including Weave Net's, and remove those that departed ``GRACE`` ago."""
        tulle_peers, owners = registry.announced_nodes(config_map), self._addresses.allocator.ring.owners
        weave_peers = (
            registry.weave_nodes(self._weave_registry.only) if self._weave_registry.only is not None else {}
        )
        # Weave Net's ConfigMap is never cleaned up here, so its peers matter only while they own ranges.
        announced = {peer: node for peer, node in weave_peers.items() if peer in owners} | tulle_peers
        moment = now().mono
        departed = departed_peers(announced, self.reachable(), self._nodes.objects.keys())
        self._departed_since = {peer: self._departed_since.get(peer, moment) for peer in departed}
        self._stalled_since = {
            claim: self._stalled_since.get(claim, moment) for claim in self._stalled_claims()
        }
        due = sorted(peer for peer, since in self._departed_since.items() if moment - since >= GRACE)
        for peer in due:
            # A watch can be stale without knowing it, so the API server is asked again.
            node = await self._client.get(f"{NODES}/{announced[peer]}", Node)
            if peer in departed_peers(announced, self.reachable(), nodes={node.key} if node else set()):
                await self._remove(peer, announced[peer], config_map)

    async def _remove(self, peer: PeerName, node: str, config_map: KeyValues) -> None:
        """Take the next step of removing a departed peer: 1. claim it, 2. take its ranges, 3. delete its
        entries.

        ``node`` is the name of the peer's Node. Each call takes at most one step, which it derives from the
        ring and the ConfigMap.

        Step 3 waits while another ring may still list the peer as an owner: the ConfigMap's copy, or the ring
        of an owner that is unreachable now.
        """
        owners = self._addresses.allocator.ring.owners
        members, copy = self._runner.node.members, registry.ring_in(config_map)
        claim, announcement = registry.claim_entry(peer), registry.peer_entry(peer)
        claimant = config_map.data.get(claim)
        is_member = members is not None and peer in members.view.keys  # it has a member's host key
        if peer in owners and claimant != self._name:  # step 1; if another Node has claimed it, wait
            if claimant not in self._nodes.objects:  # no claim, or its claimant was deleted too
                # Also announce a Weave Net peer: step 3 deletes only the claims of announced peers.
                entries = {claim: self._name, announcement: node}
                await self._client.update(
                    self._config_map_path, entries, config_map.metadata.resource_version
                )
        elif peer in owners or is_member:  # step 2, which also removes it from the cluster's members
            taken = await self._addresses.takeover(format_name(peer), force=True)
            log.info(
                "%s (%s) has left Kubernetes; reclaimed %d addresses",
                format_name(peer),
                node,
                taken.addresses,
            )
        elif owners <= self.reachable() and (copy is None or peer not in copy.owners):  # step 3
            removed = announcement, claim, registry.address_entry(peer), registry.flannel_entry(peer)
            await self._client.update(self._config_map_path, dict.fromkeys(removed, None))  # None deletes

    def reachable(self) -> set[PeerName]:
        return self._hosts.connected()


def _ownership(ring: Ring) -> list[tuple[int, PeerName]]:
    return [(entry.token, entry.peer) for entry in ring.entries]
