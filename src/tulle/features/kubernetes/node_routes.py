"""With ``--nodes-behind-nat``: decides which InternalIPs this node reaches through the pod network.

An address needs no route if the mesh has a link to its node there, or if its mesh port accepts a connection
over the underlay. Otherwise it is routed, unless this host or another machine in reach has it too. A route
stays while its node is down. Until the Nodes are known, the kernel stays as the previous daemon left it.

A kubelet can claim any InternalIP, so only private addresses outside of the pod range are routed.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Set
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.features.kubernetes import registry
from tulle.features.kubernetes.client import Client, Watch
from tulle.features.kubernetes.nodes import Nodes
from tulle.host.checks import Check
from tulle.host.firewall import node_routes
from tulle.host.firewall.node_routes import NodeRoutes, Selection
from tulle.host.firewall.owned_table import OwnedTable
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.reconcile.objects import restore
from tulle.host.reconcile.reconciler import Difference, KernelObjects
from tulle.mesh.peername import PeerName
from tulle.names.short_names import some_of
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import EndpointSlice, KeyValues

_INTERVAL, _PROBE_TIMEOUT = 10.0, 2.5
_MAX_REPEATED_PROBES = 16
"""In each round, so that the cost does not grow with the cluster."""
_ENDPOINT_SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
_USUAL_API_PORT = 6443
_PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))
"""``is_private`` would include loopback and link-local addresses, and lacks carrier-grade NAT."""
_RENUMBER = "give one of them another address, for example by a DHCP reservation, and restart its kubelet"


class _Target(NamedTuple):
    """Another node. ``next_hop`` is its address on the pod network."""

    name: str
    peer: PeerName
    next_hop: IPv4Address


class _Underlay(NamedTuple):
    """What the underlay has at an address: the node itself, another ``holder``, or nothing."""

    is_direct: bool = False
    holder: str = ""


class NodeRouting:
    """``check`` may run only when this node has its address on the pod network. A ``reconciler.Part``."""

    def __init__(self, core: Core, client: Client, nodes: Nodes) -> None:
        self._core, self._nodes, self._mesh = core, nodes, core.runner.node.mesh
        self._table, self._lock = OwnedTable(node_routes.TABLE, "ip"), asyncio.Lock()
        self._selection: Selection | None = None
        self._objects = KernelObjects(lambda: self._selection.kernel_objects() if self._selection else ())
        self._probed: dict[IPv4Address, _Underlay] = {}
        """The oldest result comes first."""
        self._repeat_at = 0.0
        self._refusals: list[Problem] = []
        self.check = Check("the routes to other nodes", self._reconcile, _INTERVAL, pace=1.0)
        self.watch = Watch(client, _ENDPOINT_SLICES, EndpointSlice, self.check.request, "kubernetes")
        nodes.listeners.append(self.check.request)

    def problems(self) -> list[Problem]:
        problems = [*self._duplicates(), *self._refusals]
        if self.check.error:
            reason = f"the routes to nodes behind NAT cannot be set: {self.check.error}"
            problems.append(Problem(Code.KUBE_NODE_UNROUTED, reason, "see the log of this pod"))
        return problems

    async def differences(self, complete: bool) -> list[Difference]:
        """See ``reconciler.Part``."""
        if self._lock.locked():
            return []
        table = await self._table.differences(complete, partial(self._write, None))
        return [*await self._objects.differences(complete), *table]

    def _holders(self) -> dict[IPv4Address, list[str]]:
        """The Nodes that have each InternalIP."""
        holders = defaultdict(list)
        for name, addresses in sorted(self._nodes.internal_addresses().items()):
            for address in set(addresses):
                if isinstance(address, IPv4Address):
                    holders[address].append(name)
        return holders

    def _duplicates(self) -> Iterator[Problem]:
        for address, names in self._holders().items():
            if len(names) > 1:
                text = f"the Nodes {some_of(names)} have the same InternalIP {address}, which is not routed"
                yield Problem(Code.KUBE_NODE_UNROUTED, text, _RENUMBER)

    def _other_nodes(self) -> dict[str, _Target]:
        """A Node may also have a former peer, until its addresses are reclaimed."""
        found, reachable = self._nodes.registry.only or KeyValues(), self._nodes.reachable()
        announced = sorted(registry.announced_nodes(found).items(), key=lambda entry: entry[0] in reachable)
        return {
            name: _Target(name, peer, next_hop)
            for peer, name in announced
            if name != self._core.options.nickname and (next_hop := registry.node_address(found, peer))
        }

    async def _reconcile(self) -> None:
        if self._nodes.own is None or not (self._nodes.registry.is_complete and self.watch.is_complete):
            return
        others, reachable = self._other_nodes(), self._nodes.reachable()
        routed = await asyncio.to_thread(node_routes.existing_next_hops)
        # A node that is down does not show whether the underlay reaches it.
        targets = {
            address: others[name]
            for address, (name, *sharing) in self._holders().items()
            if not sharing and name in others and (others[name].peer in reachable or address in routed)
        }
        underlay = await self._look_at_underlay(targets)
        next_hops, self._refusals = {}, []
        for address, target in targets.items():
            if underlay[address].is_direct:
                continue
            if refusal := self._refusal(address, target.name, underlay[address].holder):
                self._refusals.append(refusal)
            else:
                next_hops[address] = target.next_hop
        routes = NodeRoutes(self._core.options.bridge, next_hops)
        selection = Selection(routes, {node.next_hop for node in others.values()}, self._underlay_ports())
        if selection != self._selection or self.check.error:
            await self._write(selection)

    def _refusal(self, address: IPv4Address, node: str, holder: str) -> Problem | None:
        """Why the node must not get the traffic for this address."""
        open_port = f"open port {self._core.options.port} on it"
        if address in self._core.addresses.allocator.config.allocation_range:
            reason, remedy = "it is in the pod range", "give its kubelet another --node-ip"
        elif not any(address in subnet for subnet in _PRIVATE):
            reason, remedy = "it is not a private address", f"{open_port}, or give it a private --node-ip"
        elif holder:
            reason = f"{holder} has that address"
            remedy = f"{_RENUMBER}. If both are one machine, {open_port}"
        else:
            return None
        text = f"the InternalIP {address} of {node} is not routed, because {reason}"
        return Problem(Code.KUBE_NODE_UNROUTED, text, remedy)

    def _underlay_ports(self) -> Set[int]:
        mesh_port, api_server = self._core.options.port, self.watch.only or EndpointSlice()
        api_ports = {entry.port for entry in api_server.ports or ()} or {_USUAL_API_PORT}
        return {mesh_port, mesh_port + 1, *api_ports}

    async def _look_at_underlay(self, targets: Mapping[IPv4Address, _Target]) -> dict[IPv4Address, _Underlay]:
        linked = defaultdict(set)
        for link in self._mesh.links():
            if link.peer is not None:
                linked[link.remote[0]].add(link.peer)
        by_link = {
            address: _Underlay(is_direct=True) if target.peer in peers else _Underlay(holder="another host")
            for address, target in targets.items()
            if (peers := linked.get(str(address)))
        }
        unlinked = targets.keys() - by_link.keys()
        self._probed = {address: result for address, result in self._probed.items() if address in unlinked}
        due = list(unlinked - self._probed.keys())
        if (moment := now().mono) >= self._repeat_at:
            self._repeat_at = moment + _INTERVAL / 2
            due += list(self._probed)[:_MAX_REPEATED_PROBES]
        own = await asyncio.to_thread(all_addresses) if due else set()
        results = await asyncio.gather(*(self._probe(address, own) for address in due))
        for address, result in zip(due, results, strict=True):
            self._probed.pop(address, None)
            self._probed[address] = result
        return self._probed | by_link

    async def _probe(self, address: IPv4Address, own: Set[object]) -> _Underlay:
        """The attempt to connect also has the kernel ask the LAN for the address."""
        if address in own:
            return _Underlay(holder="this node")
        try:
            async with asyncio.timeout(_PROBE_TIMEOUT):
                _, writer = await asyncio.open_connection(str(address), self._core.options.port)
        except ConnectionRefusedError:
            return _Underlay(holder=f"a machine that refuses port {self._core.options.port}")
        except OSError:  # including the timeout
            link = await asyncio.to_thread(node_routes.link_of_neighbour, address)
            return _Underlay(holder=f"a machine on {link}" if link else "")
        writer.close()
        return _Underlay(is_direct=True)

    async def _write(self, selection: Selection | None) -> None:
        """None: the last selection again. Routes come first, because marked packets need them."""
        async with self._lock:
            self._selection = selection or self._selection
            if self._selection is not None:
                await asyncio.to_thread(restore, self._selection.kernel_objects())
                await asyncio.to_thread(self._table.write, self._selection.table())
                await asyncio.to_thread(self._selection.forget_misrouted_flows)
