"""With ``--nodes-behind-nat``: routes the InternalIPs of nodes in other sites through the pod network.

Kubernetes components connect to a node at its InternalIP, which other sites may be unable to reach. A site
here is a group of nodes that reach each other's InternalIPs on the underlay. nftables marks the connections
to the *routed* addresses, and routes send them to the target node's address on the pod network. This module
chooses these addresses, as a ``Selection``. The imported ``node_routes`` turns that into routes and rules.

``_survey`` finds out what the underlay reaches at each InternalIP of another node. That decides whether the
address is routed:

- ``NODE_IN_SITE``: the node, in this site. The address is not routed.
- ``NODE_ELSEWHERE``: the node, but beyond NAT or at a public address, where a firewall probably admits only
  the mesh port. The address is routed, except while the node has failed. The code calls it *public*.
- ``OTHER_MACHINE``: another machine. The address is not routed, and this is reported.
- ``NOTHING``: the address is routed only if it is private. A kubelet can claim any InternalIP, and must not
  be able to divert the traffic for an arbitrary public address.
"""

import asyncio
import logging
import random
from collections import defaultdict
from collections.abc import Iterator, Mapping, Set
from functools import partial
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.features.kubernetes import registry
from tulle.features.kubernetes.api_endpoints import ApiEndpoints
from tulle.features.kubernetes.nodes import Nodes, duplicate_remedy
from tulle.features.kubernetes.underlay import MAX_REPEATED_PROBES, Finding, Found, Underlay
from tulle.host.concurrency.checks import Check
from tulle.host.firewall.kubernetes import node_routes
from tulle.host.firewall.kubernetes.node_routes import Selection
from tulle.host.firewall.tables import NODES
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.reconcile.objects import restore
from tulle.host.reconcile.reconciler import Difference, KernelObjects
from tulle.mesh.dialing.sites import is_private
from tulle.mesh.peername import PeerName
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import EndpointSlice, KeyValues
from tulle.resources.network_policy.ruleset import Address
from tulle.text import some_of

log = logging.getLogger(__name__)

_INTERVAL = 10.0
_USUAL_API_PORT = 6443
_RENUMBER = "give one of them another address, for example by a DHCP reservation, and restart its kubelet"


class _Target(NamedTuple):
    """Another node. ``next_hop`` is its address on the pod network."""

    name: str
    peer: PeerName
    next_hop: IPv4Address


class NodeRouting:
    """Keeps the routes and the nftables table up to date, and lets the kernel's reconciler repair them.

    Until the Nodes are known, the kernel stays as the previous daemon left it. Run ``check`` only after this
    node has its address on the pod network.
    """

    def __init__(self, core: Core, api_server: ApiEndpoints, nodes: Nodes) -> None:
        self._core, self._nodes, self._underlay = core, nodes, Underlay(core.runner.node.mesh)
        self._table, self._lock = core.kernel.tables.own(NODES), asyncio.Lock()
        self._selection: Selection | None = None  # what was last written to the kernel
        self._objects = KernelObjects(lambda: self._selection.kernel_objects() if self._selection else ())
        self._blocked: list[IPv4Address] = []
        """Routed addresses whose packets a firewall rule or a route of this node stops."""
        self._next_probes_at = 0.0  # when to repeat the probes; the checks in between probe only what is new
        self._is_stopped = False
        self._refusals: list[Problem] = []  # the addresses that cannot be routed, and why
        self.check = Check("the routes to other nodes", self._reconcile, _INTERVAL, pace=1.0)
        self._api_watch = api_server.watch  # the API server's EndpointSlice, for its ports
        api_server.changed = self.check.request
        nodes.listeners.append(self.check.request)

    def problems(self) -> list[Problem]:
        problems = [*self._duplicates(), *self._refusals]
        if self._blocked:
            problems.append(
                Problem(
                    Code.KUBE_NODE_UNROUTED,
                    f"a firewall rule or a route of this node blocks {some_of(map(str, self._blocked))}"
                    " before tulle can send the packets through the overlay",
                    'replace it by the POSTROUTING rule in "Nodes behind NAT" in the manual',
                )
            )
        if self.check.error:
            reason = f"the routes to nodes behind NAT cannot be set: {self.check.error}"
            problems.append(Problem(Code.KUBE_NODE_UNROUTED, reason, "see the log of this pod"))
        return problems

    async def differences(self, complete: bool) -> list[Difference]:
        """For the reconciler: the routes and rules that another process has changed."""
        if self._lock.locked():  # a write is under way, so differences are expected
            return []
        write_again = partial(self._write, selection=None)
        table = await self._table.differences(complete, write_again)
        return [*await self._objects.differences(complete), *table]

    async def stop(self) -> None:
        """Let new connections to public nodes use the underlay again, before the daemon stops.

        The overlay may not work without the daemon. But to start, the next daemon may need an image registry
        or a load balancer on such a node.
        """
        async with self._lock:
            self._is_stopped = True
            if self._selection is not None and self._selection.public:
                try:
                    await asyncio.to_thread(self._table.write, self._selection.without_public().table())
                except OSError as error:
                    log.warning("public nodes stay routed through the overlay: %s", error)

    def _nodes_by_internal_ip(self) -> dict[Address, list[str]]:
        names = defaultdict(list)
        for name, addresses in sorted(self._nodes.internal_addresses().items()):
            for address in set(addresses):
                names[address].append(name)
        return names

    def _duplicates(self) -> Iterator[Problem]:
        for address, names in self._nodes_by_internal_ip().items():
            if len(names) > 1:
                text = f"the Nodes {some_of(names)} have the same InternalIP {address}, which is not routed"
                sharing = [node for node in self._nodes.all if node.key in names]
                yield Problem(Code.KUBE_NODE_UNROUTED, text, duplicate_remedy(sharing, _RENUMBER))

    def _other_nodes(self) -> dict[str, _Target]:
        """The other nodes, by name, as their daemons have announced them in tulle's ConfigMap.

        The ConfigMap may also list a Node's previous peer, until its addresses are reclaimed. Reachable peers
        are sorted last, so that they replace such a peer in the result.
        """
        config_map = self._nodes.registry.only or KeyValues()  # empty if it does not exist
        reachable = self._nodes.reachable()
        node_of = registry.announced_nodes(config_map)  # the name of each peer's Node
        announced = sorted(node_of.items(), key=lambda entry: entry[0] in reachable)
        return {
            name: _Target(name, peer, next_hop)
            for peer, name in announced
            if name != self._core.options.nickname and (next_hop := registry.node_address(config_map, peer))
        }

    async def _reconcile(self) -> None:
        if self._nodes.own is None or not (self._nodes.registry.is_complete and self._api_watch.is_complete):
            return  # this Node, the ConfigMap or the EndpointSlice has not been read yet
        repeat_probes = now().mono >= self._next_probes_at  # changes of Nodes cause extra calls
        if repeat_probes:
            self._next_probes_at = now().mono + _INTERVAL / 2
        others, own_ips = self._other_nodes(), await asyncio.to_thread(all_addresses)
        targets = {  # the InternalIPs that belong to exactly one other node
            address: others[names[0]]
            for address, names in self._nodes_by_internal_ip().items()
            if len(names) == 1 and names[0] in others
        }
        findings = await self._survey(targets, own_ips, repeat_probes)
        next_hops, self._refusals = {}, []
        for address, finding in findings.items():
            if refusal := self._refusal(address, targets[address].name, finding):
                self._refusals.append(refusal)
            elif isinstance(address, IPv4Address) and finding.kind is not Found.NODE_IN_SITE:
                next_hops[address] = targets[address].next_hop
        own_internal = self._nodes.internal_addresses().get(self._core.options.nickname, ())
        assigned = (ip for ip in own_internal if isinstance(ip, IPv4Address) and ip in own_ips)
        selection = Selection(
            bridge=self._core.options.bridge,
            next_hops=next_hops,
            public={address for address in next_hops if findings[address].kind is Found.NODE_ELSEWHERE},
            nodes={node.next_hop for node in others.values() if node.next_hop not in own_ips},
            underlay_ports=self._underlay_ports(),
            internal_ip=next(assigned, None),  # this node's first InternalIP that is on one of its interfaces
        )
        if selection != self._selection or self.check.error:  # after an error, the last write may be partial
            await self._write(selection)
        if repeat_probes:
            await self._find_blocked(next_hops.keys())

    async def _survey(
        self, targets: Mapping[Address, _Target], own_ips: Set[Address], repeat_probes: bool
    ) -> dict[Address, Finding]:
        """Find out what the underlay reaches at each address. ``repeat_probes``: repeat earlier probes, too.

        A probe cannot find a node whose daemon is down. So such a node gets no new route, and if its address
        was public, it is not probed and stays public. An address that is missing in the result is not routed.
        """
        in_kernel = await asyncio.to_thread(node_routes.existing_next_hops)  # perhaps from a previous daemon
        connected, failed = self._nodes.reachable(), self._core.runner.node.failed
        public = self._selection.public if self._selection else set()
        to_probe, still_public = {}, {}
        for address, target in targets.items():
            has_route = isinstance(address, IPv4Address) and in_kernel.get(address) == target.next_hop
            # A new daemon has no ``public`` yet. But an address that is not private has a route only if it is
            # public.
            was_public = has_route and (address in public or not is_private(str(address)))
            if was_public and target.peer not in connected:
                still_public[address] = Finding(Found.NODE_ELSEWHERE)
            elif target.peer in connected or address in in_kernel:
                to_probe[address] = target.peer
        probed = await self._underlay.survey(to_probe, own_ips, repeat_probes)
        return {  # a public node that has failed loses its route
            address: finding
            for address, finding in (probed | still_public).items()
            if finding.kind is not Found.NODE_ELSEWHERE or targets[address].peer not in failed
        }

    def _refusal(self, address: Address, node: str, finding: Finding) -> Problem | None:
        """The problem to report if neither the underlay nor a route can serve this address.

        None if the node was found at the address, or if nothing is there and the address may be routed.
        """
        open_port = f"open port {self._core.options.port} on it"
        if finding.kind in (Found.NODE_IN_SITE, Found.NODE_ELSEWHERE):
            return None
        if address.version == 6:
            reason = "it is an IPv6 address, and the underlay does not reach it"
            remedy = f"give its kubelet only an IPv4 --node-ip, or route that address and {open_port}"
        elif address in self._core.addresses.allocator.config.allocation_range:
            reason, remedy = "it is in the pod range", "give its kubelet another --node-ip"
        elif not is_private(str(address)):
            reason = "it is not a private address, and the node was not found there"
            remedy = f"{open_port}, or give it a private --node-ip"
        elif finding.kind is Found.OTHER_MACHINE:
            reason = f"{finding.holder} has that address"
            remedy = f"{_RENUMBER}. If both are one machine, {open_port}"
        else:
            return None
        text = f"the InternalIP {address} of {node} is not routed, because {reason}"
        return Problem(Code.KUBE_NODE_UNROUTED, text, remedy)

    async def _find_blocked(self, routed: Set[IPv4Address]) -> None:
        """Update ``_blocked``, by testing the addresses that were blocked and a sample of the others."""
        others = list(routed - set(self._blocked))
        random.shuffle(others)
        due = [address for address in self._blocked if address in routed] + others
        self._blocked = await asyncio.to_thread(node_routes.blocked, due[:MAX_REPEATED_PROBES])

    def _underlay_ports(self) -> Set[int]:
        """The ports that the overlay itself depends on: tulle's and the API server's."""
        mesh_port, api_server = self._core.options.port, self._api_watch.only or EndpointSlice()
        api_ports = {entry.port for entry in api_server.ports or ()} or {_USUAL_API_PORT}
        vxlan_port = mesh_port + 1
        return {mesh_port, vxlan_port, *api_ports}

    async def _write(self, selection: Selection | None) -> None:
        """Write ``selection`` to the kernel, or the previous selection again if it is None.

        The routes are written before the table, because the packets that the table marks need them.
        """
        async with self._lock:
            self._selection = selection or self._selection
            if self._selection is not None and not self._is_stopped:
                await asyncio.to_thread(restore, self._selection.kernel_objects())
                await asyncio.to_thread(self._table.write, self._selection.table())
                await asyncio.to_thread(self._selection.forget_misrouted_flows)
