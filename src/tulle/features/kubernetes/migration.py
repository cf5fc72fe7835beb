"""Runs tulle beside flannel, in the same pod range, while Nodes have the label ``tulle/migration``.

Both networks exist on every node, and the node routes between them: flannel's routes to the ``podCIDRs`` are
more specific than tulle's route to the whole range. So tulle assigns only addresses outside the ``podCIDRs``,
and kube-proxy keeps its configuration.

The cluster is *migrating* while any Node has the label. Otherwise, the parts of other pod networks are
reported as leftovers. A Node's own value of the label is its *stage*:

    stage       new pods use   flannel's interfaces, routes and files
    (no label)  (no change)    stay
    flannel     flannel        stay
    tulle       tulle          stay
    cleanup     tulle          are removed once no node uses flannel

While a node has pods on flannel, or would start them there, it has a ``flannel_entry`` in tulle's ConfigMap
(``nodes.registry.only``). ``nodes.own`` is this node's Node, and None until all Nodes are known.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_network, summarize_address_range

from tulle.core.core import Core
from tulle.errors import UserError
from tulle.features.kubernetes import cni_files, leftovers, registry
from tulle.features.kubernetes.client import ApiError
from tulle.features.kubernetes.leftovers import FLANNEL, KUBE_ROUTER, Leftovers, PodNetwork
from tulle.features.kubernetes.nodes import Nodes
from tulle.features.kubernetes.policies import Policies
from tulle.host.concurrency.checks import Check
from tulle.host.firewall.pods import migration_table
from tulle.host.firewall.tables import MIGRATION
from tulle.host.netlink import sysctl
from tulle.host.netlink.route_conflicts import HostRoute
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import KeyValues, Node
from tulle.text import some_of

LABEL = "tulle/migration"
ON_FLANNEL, ON_TULLE, CLEANUP = _STAGES = "flannel", "tulle", "cleanup"
GUIDE = '"Kubernetes from flannel" in the manual'
_INTERVAL = 300.0  # seconds between two checks
_SHORT_INTERVAL = 5.0  # the same during a migration, or while there are leftovers
_MAX_PREFIX_LENGTH = 29  # of the smallest block that tulle uses
_LOOSE_RP_FILTER = "2"


def is_migrating(nodes: Iterable[Node]) -> bool:
    return any(LABEL in node.metadata.labels for node in nodes)


def free_block(pod_range: IPv4Network, taken: Iterable[IPv4Network]) -> IPv4Network | None:
    """The largest subnet of ``pod_range`` without any ``taken`` address; None if no subnet is large enough.

    Of equally large subnets, the last is chosen, because Kubernetes assigns ``podCIDRs`` in ascending order.
    """
    start, end = int(pod_range[0]), int(pod_range[-1]) + 1
    used = sorted((int(subnet[0]), int(subnet[-1])) for subnet in taken if subnet.overlaps(pod_range))
    blocks: list[IPv4Network] = []
    for first, last in (*used, (end, end)):  # the extra entry closes the gap after the last used subnet
        if start < first:
            blocks += summarize_address_range(IPv4Address(start), IPv4Address(first - 1))
        start = max(start, last + 1)
    usable = (block for block in reversed(blocks) if block.prefixlen <= _MAX_PREFIX_LENGTH)
    return min(usable, key=lambda block: block.prefixlen, default=None)


def _pod_cidrs(nodes: Iterable[Node]) -> list[IPv4Network]:
    parsed = (ip_network(text, strict=False) for node in nodes for text in node.spec.pod_cidrs)
    return [subnet for subnet in parsed if isinstance(subnet, IPv4Network)]


class Migration:
    """Carries out this node's stage of a migration, and reports its progress and other networks' leftovers.

    Until the Nodes are known, the kernel and the CNI files stay as the previous daemon left them.

    Run ``check`` only after the node has its route to the pods. A migration turns on proxy ARP, and without
    that route the node would also answer ARP requests for tulle's own pods.
    """

    def __init__(self, core: Core, nodes: Nodes, policies: Policies | None) -> None:
        self._core, self._nodes, self._policies = core, nodes, policies
        self._range = core.addresses.allocator.config.allocation_range
        self._table = core.kernel.tables.own(MIGRATION)
        self._hiding_routes: list[HostRoute] = []
        """The host's other routes into the pod range, which take packets away from tulle's bridge."""
        # The results of the last check:
        self._leftovers: dict[PodNetwork, Leftovers] = {}  # what other pod networks have on this node
        self._coexists: bool | None = None
        """Whether the kernel is set up for flannel beside tulle; None before the first check. True during a
        migration, and also for as long as this node has leftovers of flannel."""
        self._is_migrating = False  # whether any Node has the label
        self._stage = ""  # "": this Node has no label
        self.check = Check(
            "the list of other pod networks", self._reconcile, _INTERVAL, pace=0.2, expected=(ApiError,)
        )
        nodes.listeners.append(self._cluster_changed)
        # This class reports flannel's routes, so the general check of the host's routes must not.
        core.host_routes.is_explained = lambda route: FLANNEL.routes_through(route.device)

    def _cluster_changed(self) -> None:
        own, migrating = self._nodes.own, is_migrating(self._nodes.all)
        if self._policies is not None:
            self._policies.set_flannel_subnets(_pod_cidrs([own]) if migrating and own is not None else [])
        may_need_undoing = self._coexists is not False  # the kernel is or may be set up for flannel
        if may_need_undoing or migrating:
            self.check.request()

    def host_routes_read(self, routes: Sequence[HostRoute]) -> None:
        hiding = [route for route in routes if route.hides_part_of(self._range)]
        if hiding != self._hiding_routes:
            self._hiding_routes = hiding
            self.check.request()

    def address_pool(self) -> IPv4Network:
        """The subnet from which new pods get addresses. Raises UserError.

        During a migration, that is the largest block outside the ``podCIDRs``, which flannel uses.
        """
        subnet, nodes = self._core.addresses.allocator.config.default_subnet, self._nodes.all
        if self._nodes.own is None and FLANNEL.cni_files():
            raise UserError("the API server has not sent the Nodes yet; kubelet tries again", 503)
        if not is_migrating(nodes):
            return subnet
        if (block := free_block(subnet, _pod_cidrs(nodes))) is None:
            raise UserError(
                f"the podCIDRs of the Nodes fill {subnet}; delete Nodes to make room for tulle", 503
            )
        return block

    @property
    def keeps_flannel(self) -> bool:
        """Whether new pods of this node are meant to use flannel: it has not been moved to tulle yet."""
        return self._is_migrating and self._stage not in (ON_TULLE, CLEANUP)

    def unavailable(self) -> str:
        """Why the pods of this node may not reach other nodes; "" if no reason is known."""
        if self._coexists is None and self._nodes.own is not None:  # the first check is due, or has failed
            return self.check.error or "this node has not looked for other pod networks yet"
        for network, found in self._unexpected().items():
            if found.routes:
                return f"routes of {network.name} hide pods of other nodes; `tulle status` lists them"
        if self._hiding_routes and not self._is_migrating:
            # With host-gw or DirectRouting, flannel's routes use the underlay's interface. So they are not
            # among the leftovers, and only their destinations reveal them.
            hidden = {route.network for route in self._hiding_routes}.intersection(
                _pod_cidrs(self._nodes.all)
            )
            if hidden:
                return f"the route to the podCIDR {min(hidden)} hides pods; remove it with `ip route delete`"
        return ""

    async def _reconcile(self) -> float | None:
        """Carry out the stage. Returns the seconds until the next check; None for ``_INTERVAL``."""
        own = self._nodes.own
        if own is None:
            return None
        self._is_migrating, self._stage = is_migrating(self._nodes.all), own.metadata.labels.get(LABEL, "")
        # Only tulle's ConfigMap says which nodes still have pods on flannel. It may arrive after the Nodes.
        has_config_map = self._nodes.registry.only is not None
        may_remove = has_config_map and not self._flannel_nodes()
        uses_flannel = await asyncio.to_thread(self._apply, may_remove=may_remove)
        await self._nodes.publish(registry.flannel_entry, "in use" if uses_flannel else None)
        return _SHORT_INTERVAL if self._is_migrating or self._unexpected() else None

    def _apply(self, may_remove: bool) -> bool:
        """Carry out this node's stage. Returns whether the node still needs flannel. Blocking.

        ``may_remove``: it is known that no node uses flannel, so the stage ``cleanup`` may remove it.
        """
        flannel_has_pods = self._update_leftovers(may_remove)
        flannel = self._leftovers.get(FLANNEL)
        self._coexist(
            is_wanted=self._is_migrating or flannel is not None,
            flannel_links=flannel.links if flannel else [],
        )
        has_cni_file = flannel is not None and bool(flannel.files)
        # The runtime uses the CNI file that sorts first. ``take_precedence`` adds or removes a link to
        # tulle's file that sorts before flannel's file. Without flannel's file, that link is not needed.
        if not has_cni_file:
            cni_files.take_precedence(is_wanted=False)
        elif self._stage in _STAGES:  # a missing or mistyped label moves no pods
            cni_files.take_precedence(is_wanted=self._stage != ON_FLANNEL)
        flannel_gets_new_pods = self.keeps_flannel and has_cni_file
        return self._is_migrating and (flannel_has_pods or flannel_gets_new_pods)

    def _update_leftovers(self, may_remove: bool) -> bool:
        """Find other pod networks, and clean flannel up if that is due. Returns whether flannel has pods."""
        bridge = self._core.options.bridge
        found = leftovers.find(self._range, bridge)
        has_pods = FLANNEL in found and leftovers.flannel_pods() > 0
        if self._stage == CLEANUP and FLANNEL in found and may_remove and not has_pods:
            leftovers.remove(found[FLANNEL])
            found = leftovers.find(self._range, bridge)
        self._leftovers = found
        return has_pods

    def _coexist(self, is_wanted: bool, flannel_links: list[str]) -> None:
        """Set the kernel up for flannel beside tulle, or undo that.

        The nftables table ``MIGRATION`` keeps flannel from masquerading pods and their clients.

        Proxy ARP is needed because tulle's pods take the whole range as their subnet, and so send ARP
        requests for flannel's pods. Reverse-path filtering must be loose, because requests and replies use
        different tunnels.
        """
        bridge = self._core.options.bridge
        had_table = MIGRATION.exists()
        if is_wanted != self._coexists or self._table.difference():  # or the kernel's table has changed
            self._table.write(migration_table(self._range, bridge) if is_wanted else [])
        if is_wanted:
            settings = {f"ipv4/conf/{link}/rp_filter": _LOOSE_RP_FILTER for link in (bridge, *flannel_links)}
            sysctl.write(
                settings | {f"ipv4/neigh/{bridge}/proxy_delay": "0", f"ipv4/conf/{bridge}/proxy_arp": "1"}
            )
        elif had_table:  # a migration has changed the bridge's sysctls, perhaps under an earlier daemon
            keys = "rp_filter", "proxy_arp"
            sysctl.write(
                {f"ipv4/conf/{bridge}/{key}": sysctl.read(f"ipv4/conf/default/{key}") or "0" for key in keys}
            )
        self._coexists = is_wanted

    def _flannel_nodes(self) -> list[str]:
        """The nodes that have pods on flannel, or would start them there."""
        config_map = self._nodes.registry.only or KeyValues()  # tulle's ConfigMap
        announced = registry.announced_nodes(config_map)
        in_use = {node for peer, node in announced.items() if registry.flannel_entry(peer) in config_map.data}
        return sorted(
            node.key
            for node in self._nodes.all
            if node.key in in_use or node.metadata.labels.get(LABEL) == ON_FLANNEL
        )

    def _unexpected(self) -> dict[PodNetwork, Leftovers]:
        """The leftovers to report: those of pod networks that should not run on this node."""
        return {
            network: found for network, found in self._leftovers.items() if not self._is_expected(network)
        }

    def _is_expected(self, network: PodNetwork) -> bool:
        if network == KUBE_ROUTER:
            return self._policies is None  # if tulle enforces no policies, kube-router may do that
        return network == FLANNEL and self._is_migrating

    def problems(self) -> list[Problem]:
        problems = [self._leftover_problem(*leftover) for leftover in self._unexpected().items()]
        if self.check.error and self._nodes.is_current:
            reason = f"the state of other pod networks cannot be read or changed: {self.check.error}"
            problems.append(Problem(Code.KUBE_LEFTOVERS, reason, "see the log of this pod"))
        if is_migrating(self._nodes.all):
            problems += [self._progress(), *self._obstacles()]
        return problems

    def _leftover_problem(self, network: PodNetwork, found: Leftovers) -> Problem:
        text = f"{network.name} has left {found} on this node"
        if found.routes:
            text += ", so its pods do not reach all pods of other nodes"
        elif found.chains and network != FLANNEL:
            text += ", which may masquerade or drop the traffic of pods"
        remedy = f"uninstall {network.name}, remove its CNI file, and drain and reboot the node"
        if network == FLANNEL:
            command = f"kubectl label nodes --all {LABEL}={CLEANUP}"
            remedy = f"if flannel still runs, follow {GUIDE}; otherwise `{command}` removes them"
        elif network == KUBE_ROUTER:
            remedy = "uninstall it, or start k3s with --disable-network-policy, and drain and reboot the node"
        return Problem(Code.KUBE_LEFTOVERS, text, remedy)

    def _progress(self) -> Problem:
        """How far the migration has come, with the user's next step."""
        if nodes := self._flannel_nodes():
            return Problem(
                Code.KUBE_MIGRATING,
                f"flannel is still in use on {some_of(nodes)}, and network policies do not protect its pods",
                f"move each of these nodes, as {GUIDE} describes",
            )
        if FLANNEL in self._leftovers:
            remedy = f"uninstall it, and run `kubectl label --overwrite nodes --all {LABEL}={CLEANUP}`"
            return Problem(Code.KUBE_MIGRATING, "no pod uses flannel", remedy)
        remedy = f"when it is gone from all nodes, run `kubectl label nodes --all {LABEL}-`"
        return Problem(Code.KUBE_MIGRATING, "flannel is gone from this node", remedy)

    def _obstacles(self) -> Iterator[Problem]:
        """The mistakes and conditions that hinder the migration."""
        code, nodes = Code.KUBE_MIGRATION_BLOCKED, self._nodes.all
        if self._stage not in ("", *_STAGES):
            yield Problem(
                code, f"the label {LABEL}={self._stage} has no effect", f"use one of {', '.join(_STAGES)}"
            )
        if self._stage == ON_FLANNEL and (chain := cni_files.active_chain()).has("tulle"):
            yield Problem(
                code,
                f"new pods use tulle despite {LABEL}={ON_FLANNEL}, because {chain.file} comes first",
                "check that flannel runs on this node, and remove that file if it sorts before flannel's",
            )
        try:
            self.address_pool()
        except UserError as error:
            yield Problem(code, str(error))
        if self._flannel_nodes():
            yield from self._address_obstacles(nodes)

    def _address_obstacles(self, nodes: Sequence[Node]) -> Iterator[Problem]:
        """The ``podCIDRs`` that keep pods on flannel and pods on tulle from reaching each other properly."""
        code, subnets = Code.KUBE_MIGRATION_BLOCKED, _pod_cidrs(nodes)
        if any(":" in text for node in nodes for text in node.spec.pod_cidrs):
            yield Problem(
                code, "pods on flannel and on tulle do not reach each other over IPv6", f"see {GUIDE}"
            )
        if outside := [subnet for subnet in subnets if not subnet.subnet_of(self._range)]:
            text = f"flannel's pods in {outside[0]} are masqueraded, because the pod range is {self._range}"
            yield Problem(code, text, "install tulle with flannel's range")
        used_here = [
            address.ip for endpoint in self._core.containers.endpoints for address in endpoint.addresses
        ]
        used_here += [address.ip for address in self._core.addresses.held_by(EXPOSED_HOST)]  # the node's own
        for node in nodes:
            if hidden := [str(ip) for subnet in _pod_cidrs([node]) for ip in used_here if ip in subnet]:
                text = f"the podCIDR of {node.key} contains {some_of(hidden)}, which tulle uses on this node"
                yield Problem(code, text, "delete that Node until the migration is complete")
