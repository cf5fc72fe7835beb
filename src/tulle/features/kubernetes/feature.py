"""Plugs the Kubernetes pod network into the daemon: creates and starts the parts of this package."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

import msgspec
from aiohttp import web

from tulle.api.responses import text
from tulle.core.core import Core
from tulle.core.feature import Feature, Routes
from tulle.core.requests import Connect, ConnectRequest
from tulle.errors import UserError
from tulle.features.kubernetes import behind_nat
from tulle.features.kubernetes.api_endpoints import ApiEndpoints
from tulle.features.kubernetes.client import Client, Watch
from tulle.features.kubernetes.metrics_clients import is_inside_cluster
from tulle.features.kubernetes.migration import Migration
from tulle.features.kubernetes.node_routes import NodeRouting
from tulle.features.kubernetes.nodes import Nodes
from tulle.features.kubernetes.password import PasswordSecret
from tulle.features.kubernetes.peer_addresses import peer_addresses
from tulle.features.kubernetes.pod_announcer import PodAnnouncer
from tulle.features.kubernetes.pod_range import PodRange
from tulle.features.kubernetes.pods import Pods, restore_names, sandboxes_of
from tulle.features.kubernetes.policies import Policies
from tulle.features.kubernetes.runtime import Runtime
from tulle.features.kubernetes.unreached import UnreachedNodes
from tulle.features.policy.schema import (
    DENIED_SUBJECT,
    SCOPE_SUBJECT,
    DeniedConnection,
    DeniedQuery,
    DeniedScope,
)
from tulle.features.trace import requests
from tulle.host.concurrency.checks import Check
from tulle.host.firewall.kubernetes import node_routes
from tulle.host.firewall.kubernetes.pods_policy import probe_kernel
from tulle.host.firewall.pods import remove_policy_tables, reserved_subnets
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.netlink.route_conflicts import HostRoute
from tulle.kubernetes_remedies import DELETE_NODE
from tulle.networks.endpoints import Change, Endpoint
from tulle.problems import Code, Problem
from tulle.report.problem_list import problem_report
from tulle.report.schema import DeniedPackets, Report
from tulle.resources.channel import Gateway
from tulle.resources.kubernetes import KeyValues
from tulle.trace.facts import PolicyQuery, PolicyVerdict

_LEAVING = f"a Kubernetes node leaves the cluster with {DELETE_NODE}"
_NOT_FOR_PODS = {  # the API requests that a Kubernetes node refuses, each with its error message
    "POST /rules": "`tulle policy add` does not apply to pods; write a NetworkPolicy",
    "POST /published-ports": "published ports do not apply to pods; use a NodePort Service or a hostPort",
    "POST /gateways": "egress gateways do not apply to pods, which leave through their node",
    "POST /clients": "VPN clients cannot enter through a Kubernetes node; add them on another host",
    "POST /networks": "isolated networks do not apply to pods; write a NetworkPolicy",
    "POST /attach": "on a Kubernetes node, only kubelet connects containers; create a pod",
    "POST /detach": "on a Kubernetes node, only kubelet disconnects containers; delete the pod",
    "POST /join": "a Kubernetes node cannot move to another cluster; let the other host join this one",
    "POST /reset": _LEAVING,
    "DELETE /peer": _LEAVING,
    "POST /drains": "draining does not apply to pods; use `kubectl drain`, or run this on another host",
    "POST /hide": "a Kubernetes node needs its address on the pod network",
}


class Kubernetes(Feature):
    """Owns the parts of the pod network, and passes the daemon's hooks on to them.

    It also runs their watches of the API server, serves the readiness probe, and responds to the RPCs of
    ``tulle trace`` and ``tulle policy ls``.
    """

    def __init__(self, core: Core) -> None:
        options = core.options
        if not core.kernel.path.in_kernel:
            raise UserError(f"a Kubernetes node needs eBPF: {core.kernel.path.reason}")
        self._core, self._client = core, Client.in_cluster()
        self._nodes = Nodes(core, self._client)  # finds the other nodes, and connects to them
        self._unreached = UnreachedNodes(core, self._nodes)  # dials their fallback addresses
        self._range = PodRange(core, self._client, self._nodes)  # creates and changes the pod range
        self._secret = PasswordSecret(core, self._client)
        self._api_server = ApiEndpoints(self._client, core.kernel.firewall)
        self._watches: list[Watch[Any]] = [*self._nodes.watches, self._secret.watch, self._api_server.watch]
        assert core.runner.node.starting_pods is not None
        self._starting_pods = core.runner.node.starting_pods  # gossips addresses that Pod objects still lack
        self._policies = None  # stays None with --no-network-policy
        self._peers_check = Check("the addresses of other nodes and their pods", self._read_peers, pace=0.05)
        self._nodes.listeners.append(self._peers_check.request)
        if not options.no_network_policy:
            gateway = core.kernel.firewall.config.gateway
            assert gateway is not None
            sandboxes, reserved = partial(sandboxes_of, core), reserved_subnets(gateway)
            node_name = options.nickname
            self._policies = Policies(
                self._client, node_name, sandboxes, options.bridge, probe_kernel(), reserved
            )
            self._announcer = PodAnnouncer(core.runner, self._starting_pods, self._policies)
            self._watches += self._policies.watches
        self._routing = None  # routes to other nodes through the overlay; only with --nodes-behind-nat
        if options.nodes_behind_nat:
            self._routing = NodeRouting(core, self._api_server, self._nodes)
        for watch in self._watches:
            watch.on_restore = self._list_again  # a restore of etcd makes all watches stale
        self._migration = Migration(core, self._nodes, self._policies)  # for a migration from flannel
        self._pods = Pods(
            core,
            self._policies,
            is_announced=lambda: self._nodes.is_announced,
            range_may_change=lambda: self._range.may_change,
            list_again=self._list_again,
            pool=self._migration.address_pool,
        )
        self._runtime = Runtime(core, self._policies.local_pods if self._policies else lambda: ())
        core.rpc.serve(requests.POLICY, self._policy_verdict)
        core.rpc.serve(requests.HOST_NETWORK, self._node_of_host_network_pod)
        core.rpc.serve(requests.SERVICE, self._local_api_server)
        core.rpc.serve(DENIED_SUBJECT, self._denied)
        core.rpc.serve(SCOPE_SUBJECT, self._denied_scope)

    def status_routes(self, with_secrets: bool) -> Routes:
        return [web.get("/ready", self._ready)]

    def refuses_metrics(self, client: IPv4Address | IPv6Address) -> str:
        if is_inside_cluster(client, self._core.options.ipalloc_range, self._nodes.all):
            return ""
        return "a node serves its metrics only to pods, nodes and private addresses"

    def refusals(self) -> Mapping[str, str]:
        return _NOT_FOR_PODS

    async def around_connect(self, request: ConnectRequest, proceed: Connect) -> Endpoint:
        return await self._runtime.connect(request, partial(self._pods.connect, attach=proceed))

    def unavailable(self) -> str:
        """Why this node cannot connect pods now; "" if it can."""
        return (
            self._pods.unavailable()
            or self._runtime.unavailable()
            or self._migration.unavailable()
            or self._core.disk.problem
        )

    def _list_again(self) -> None:
        for watch in self._watches:
            watch.list_again()

    async def start(self) -> None:
        restore_names(self._core)
        spawn = self._core.runner.spawn
        spawn(self._watch_cluster())
        spawn(self._runtime.check.run())
        for check in (*self._nodes.checks, self._unreached.check, self._range.check, self._secret.check):
            spawn(check.run())
        spawn(self._join_pod_network())
        # Remove what an earlier daemon with other options has left.
        if self._routing is None:
            await asyncio.to_thread(node_routes.remove, self._core.options.bridge)
        if self._policies is None:
            await asyncio.to_thread(remove_policy_tables)
        else:
            for part in (self._policies, self._announcer.check, self._peers_check):
                spawn(part.run())
            self._core.kernel.reconciler.add(self._policies)

    async def stopping(self) -> None:
        if self._routing is not None:
            await self._routing.stop()

    async def _join_pod_network(self) -> None:
        """Give this node its address on the pod network, and then start the parts that need that address."""
        await Check("the address of this node", self._pods.expose_node).finish()
        if self._routing is not None:
            self._core.runner.spawn(self._routing.check.run())
            self._core.kernel.reconciler.add(self._routing)
        await self._migration.check.run()

    async def _watch_cluster(self) -> None:
        try:
            await asyncio.gather(*(watch.run() for watch in self._watches))
        finally:
            await self._client.close()

    def endpoint_changed(self, change: Change) -> None:
        if self._policies is not None:
            self._policies.check.request()

    def host_routes_read(self, routes: Sequence[HostRoute]) -> None:
        self._migration.host_routes_read(routes)

    def shared_state_changed(self) -> None:
        self._peers_check.request()

    def _read_peers(self) -> None:
        """Tell the policies the current addresses of all nodes, and of the other nodes' starting pods."""
        nodes, node_name = self._nodes, self._core.options.nickname
        if self._policies is not None and nodes.is_listed:
            # The registry is the ConfigMap that lists each node's peer ID and address. It may be missing.
            config_map = nodes.registry.only or KeyValues()
            gossiped = self._starting_pods.of_others()
            addresses = peer_addresses(node_name, config_map, nodes.internal_addresses(), gossiped)
            self._policies.set_peers(addresses)

    def problems(self) -> list[Problem]:
        parts = self._nodes, self._unreached, self._range, self._secret, self._migration, self._pods
        found = [problem for part in parts for problem in part.problems()]
        found += self._runtime.problems(self._migration.keeps_flannel)
        if self._routing is None:  # suggest --nodes-behind-nat, if NAT hides nodes
            found += behind_nat.suggestion(self._private_targets().values())
        else:
            found += self._routing.problems()
        if reason := next((watch.problem for watch in self._watches if watch.problem), ""):
            facts = f"{reason}. Running pods keep their network and policies; new pods have to wait"
            found.append(Problem(Code.KUBE_API_UNAVAILABLE, facts))
        gateways = self._core.runner.node.settings.of_kind(Gateway)
        if any(not gateway.network for gateway in gateways):  # for the shared network, which the pods are on
            facts = f"{_NOT_FOR_PODS['POST /gateways']}; only containers on other hosts use them"
            found.append(Problem(Code.GATEWAY_BYPASSED, facts))
        return found + (self._policies.problems() if self._policies is not None else [])

    async def report(self, report: Report) -> Report:
        counts = await self._policies.denied_packets() if self._policies is not None else {}
        denied = [
            DeniedPackets(namespace=namespace, direction=direction.lower(), packets=packets)
            for (namespace, direction), packets in sorted(counts.items())
        ]
        mesh = self._core.runner.node.mesh
        bypassed = behind_nat.bypassed_annotations(self._nodes.connected(), mesh.target_views(), mesh.links())
        # Do not report failed dialling of addresses that are not expected to work from here.
        report = behind_nat.without_targets(report, [*self._private_targets(), *bypassed])
        # These problems are found by a blocking call, so they cannot be part of ``problems``.
        api_server_problems = map(problem_report, await asyncio.to_thread(self._api_server.problems))
        problems = [*report.problems, *api_server_problems]
        return msgspec.structs.replace(report, denied_packets=denied, problems=problems)

    def _private_targets(self) -> dict[str, str]:
        """The InternalIPs that NAT hides from this node, as ADDRESS:PORT, each with its node's name."""
        mesh = self._core.runner.node.mesh
        return behind_nat.private_targets(self._nodes.connected(), mesh.target_views(), mesh.peers().values())

    async def _ready(self, request: web.Request) -> web.Response:
        """For the readiness probe: whether this daemon can connect pods."""
        if reason := self.unavailable():
            raise UserError(reason, 503)
        if not self._nodes.has_joined:
            raise UserError("this node has not reached another node yet", 503)
        return text("ready\n")

    async def _policy_verdict(self, query: PolicyQuery) -> PolicyVerdict:
        """For ``tulle trace``: what the policies on this node do with a connection."""
        ruleset = self._policies.ruleset if self._policies is not None else None
        if ruleset is None:
            raise UserError("this node does not know the network policies", 503)
        try:
            source, destination = ip_address(query.source), ip_address(query.destination)
        except ValueError as error:
            raise UserError(str(error)) from None
        to_own_node = destination in await asyncio.to_thread(all_addresses)
        verdict = ruleset.verdict(
            query.direction, source, destination, query.protocol, query.port, to_own_node
        )
        return PolicyVerdict(allowed=verdict.allowed, policies=list(verdict.policies))

    async def _node_of_host_network_pod(self, key: str) -> str:
        """For ``tulle trace``: the node of this pod; "" unless the pod exists and has ``hostNetwork``."""
        pod = self._policies.pod(key) if self._policies is not None else None
        return pod.spec.node_name if pod is not None and pod.spec.host_network else ""

    async def _local_api_server(self, _: None) -> tuple[str, int, bool] | None:
        """For ``tulle trace``: the address and port of this node's API server, and whether it is blocked."""
        found = await asyncio.to_thread(self._api_server.local)
        if found is None:
            return None
        address, port = found
        return str(address), port, bool(await asyncio.to_thread(self._api_server.problems))

    async def _denied(self, query: DeniedQuery) -> list[DeniedConnection]:
        """For ``tulle policy ls``: the connections that this node's policies have dropped."""
        if self._policies is None:
            return []
        if self._policies.ruleset is None:
            raise UserError("this node does not know the network policies", 503)
        return await self._policies.denied_connections(query)

    async def _denied_scope(self, namespace: str) -> DeniedScope:
        """For ``tulle policy ls``: the nodes that cannot be asked, and whether the namespace exists."""
        connected = self._nodes.connected().values()
        linux_nodes = {node.key for node in self._nodes.all if node.runs_linux}
        unreachable = linux_nodes - {self._core.options.nickname, *(node.key for node in connected)}
        is_unknown = bool(namespace) and self._policies is not None and self._policies.lacks(namespace)
        return DeniedScope(sorted(unreachable), has_namespace=not is_unknown)
