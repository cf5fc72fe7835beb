"""Connects pods, and gives the node its own address on the pod network.

A new pod passes three steps, of which the first two may take ``MAX_WAIT`` together:

1. It waits until this node is ready, and the watches of the API server have sent the pod and its policies.
2. ``PodAddresses`` chooses its address.
3. Its policies are put in force, and it is attached.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network

from tulle.core.core import Core
from tulle.core.requests import Connect, ConnectRequest, ExposeRequest
from tulle.errors import UserError
from tulle.features.kubernetes import stale_connections
from tulle.features.kubernetes.pod_addresses import PodAddresses
from tulle.features.kubernetes.policies import Policies
from tulle.host.netlink import interfaces
from tulle.host.reconcile.objects import Address, restore
from tulle.host.reconcile.reconciler import KernelObjects
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.networks.endpoints import CNI, Endpoint
from tulle.networks.ipv6 import interface_with_prefix
from tulle.problems import Problem
from tulle.resources.network_policy.pod_index import Sandbox

log = logging.getLogger(__name__)

MAX_WAIT = 20.0
"""Seconds that a new pod waits for this node before kubelet must retry."""
_POLL = 0.05
"""Seconds between two checks while a pod waits."""
_POLICY_POLL = 1.0
"""Seconds between two requests for a namespace's policies while the watch lags."""
MAX_LAG = 3.0
"""Seconds for which a watch may lag before all watches list their objects again."""
_RELIST_PAUSE = 10.0
"""The minimum seconds between two such lists."""
_ANNOUNCEMENT_POLL = 0.2
"""Seconds between two checks whether the ConfigMap lists this node."""
_SEE_STATUS = "`tulle status` on this node says why"
_WATCH_LAGS = (
    "kubelet tries again. If the pod waits longer, check the API server and this node's connection to it"
)


def sandboxes_of(core: Core) -> Mapping[int, Sandbox]:
    """The network namespace and veth of each connected pod, by address."""
    return {
        int(address.ip): Sandbox(endpoint.container.name, endpoint.veth)
        for endpoint in core.containers.endpoints
        if endpoint.engine == CNI
        for address in endpoint.addresses
    }


def restore_names(core: Core) -> None:
    """After a restart, restore the pod names that were too long for their veths' aliases, from
    the stored attachments."""
    containers = core.containers
    for endpoint in containers.endpoints:
        record = containers.attachments.get(endpoint.container.id, endpoint.network)
        if not endpoint.container.name and record is not None and record.names:
            pod = record.names[0]  # ``Pods.connect`` stores the pod's key as its only name
            containers.veths.put(replace(endpoint, container=replace(endpoint.container, name=pod)))


class Pods:
    """Connects a new pod once the node is ready and the pod's policies are known.

    A pod is identified by its key, ``namespace/name``. The arguments:

    - ``policies``: None if another controller enforces the policies.
    - ``is_announced``: whether the ConfigMap lists this node.
    - ``range_may_change``: whether a request for another pod range is pending.
    - ``list_again``: makes all watches of the API server list their objects again, if one is stale.
    - ``pool``: returns the subnet from which new addresses come. That is the default subnet, except while the
      cluster migrates from flannel: flannel's pods then use the rest of that subnet.
    """

    def __init__(
        self,
        core: Core,
        policies: Policies | None,
        is_announced: Callable[[], bool],
        range_may_change: Callable[[], bool],
        list_again: Callable[[], None],
        pool: Callable[[], IPv4Network],
    ) -> None:
        self._pool = pool
        self._core, self._policies, self._is_announced = core, policies, is_announced
        self._range_may_change, self._list_again = range_may_change, list_again
        self._next_relist_at = 0.0
        self._addresses = PodAddresses(core, policies)
        self.node_has_address = False

    async def expose_node(self) -> float | None:
        """Give this node its address on the pod network. Returns the seconds until a retry, or None.

        The node first announces itself in the ConfigMap, so that its addresses are reclaimed if it is
        deleted.
        """
        core = self._core
        self._addresses.release_leftovers()  # what a killed daemon held only temporarily
        if not core.addresses.held_by(EXPOSED_HOST):  # the holder of the node's own address
            if not self._is_announced():
                return _ANNOUNCEMENT_POLL
            subnet = core.addresses.allocator.config.default_subnet
            if self._pool() != subnet:  # ``expose`` might allocate an address that flannel uses
                chosen = await self._addresses.choose(self._pool())
                await core.addresses.claim(EXPOSED_HOST, IPv4Interface((chosen, subnet.prefixlen)))
        # ``forward``: other machines may reach the pods through this node.
        own = await core.exposures.expose(ExposeRequest(forward=True))
        if core.options.has_ipv6 and interfaces.uses_ipv6(core.options.mtu):
            ipv6 = [Address(core.options.bridge, interface_with_prefix(address)) for address in own]
            await asyncio.to_thread(restore, ipv6)
            core.kernel.reconciler.add(KernelObjects(lambda: ipv6))
        self.node_has_address = True
        return None

    async def connect(self, request: ConnectRequest, attach: Connect) -> Endpoint:
        """Connect a pod by calling ``attach``. tulle leaves the pod's DNS queries alone. Raises UserError."""
        if not request.pod or request.network is not None:
            raise UserError(
                "this host is a Kubernetes node, where tulle connects only pods, to its shared network"
            )
        if request.addresses or request.allow is not None:
            raise UserError(
                "pods cannot have chosen addresses or `allow` rules; use a Service or a NetworkPolicy"
            )
        awaits_address = False
        try:
            async with asyncio.timeout(MAX_WAIT):
                await self._wait_for_cluster(request)
                awaits_address = True
                address = await self._addresses.choose(self._pool(), request.pod)
        except TimeoutError:
            raise UserError(self._timeout_message(request, awaits_address), 503) from None
        request = replace(
            request, addresses=(str(address),), names=(request.pod,), without_dns=True, publishes=False
        )
        # ``protecting`` puts the pod's policies in force before its block, and again once the veth is known.
        protecting = self._policies.protecting(request.pod, address) if self._policies else nullcontext()
        try:
            with self._addresses.reserving(address):  # no other pod may choose it before ``attach`` claims it
                async with protecting:
                    # Policies check only new connections, so delete the previous pod's connections.
                    await stale_connections.forget([address])
                    return await attach(request)
        except OSError as error:  # the runtime cleans up with DEL
            raise UserError(f"{request.pod} cannot be connected: {error.strerror}", 503) from error

    async def _wait_for_cluster(self, request: ConnectRequest) -> None:
        """Wait until this node is ready, and knows the pod and its policies.

        If a watch still lacks an object after ``MAX_LAG`` although the API server has it, the watch is dead
        or dates from before a restore of etcd. All watches then list their objects again.
        """
        clock, policies = asyncio.get_running_loop().time, self._policies
        verify_at = clock() + MAX_LAG
        # Wait for the node and the Pod object.
        while self._obstacle(request):
            if policies is not None and clock() >= verify_at:
                verify_at = clock() + MAX_LAG
                if await policies.watch_missed_pod(request.pod, request.pod_uid):
                    self._relist(f"the pod {request.pod}")
            await asyncio.sleep(_POLL)
        # Wait for the policies of the pod's namespace, which another watch sends.
        while policies is not None and await policies.watch_missed_policy(request.pod):
            if clock() >= verify_at:
                self._relist(f"a network policy for {request.pod}")
            await asyncio.sleep(_POLICY_POLL)

    def _relist(self, missing: str) -> None:
        if (moment := asyncio.get_running_loop().time()) >= self._next_relist_at:
            log.warning("no watch has sent %s; listing again", missing)
            self._next_relist_at = moment + _RELIST_PAUSE
            self._list_again()

    def unavailable(self) -> str:
        """Why no new pod can get a network here; "" if pods can."""
        if reason := self._node_obstacle():
            return reason
        if self._policies is not None and (self._policies.failure or not self._policies.is_in_force):
            return self._policies.failure or "the network policies are not in force"
        allocator = self._core.addresses.allocator
        subnet = allocator.config.default_subnet
        if not allocator.owned.has_free(subnet) and allocator.is_out_of_reach(subnet):
            return "this node has no free address, and reaches no node that has one"
        return ""

    def problems(self) -> list[Problem]:
        return self._addresses.problems()

    def _node_obstacle(self) -> str:
        """Why all new pods must wait, or "". ``_obstacle`` adds the reasons of one pod."""
        if not self.node_has_address:
            return "this node has no address on the pod network yet"
        return "the pod range is being changed" if self._range_may_change() else ""

    def _obstacle(self, request: ConnectRequest) -> str:
        if reason := self._node_obstacle():
            return reason
        if self._policies is not None and not self._policies.knows_pod(request.pod, request.pod_uid):
            return f"the API server has not sent the pod {request.pod} and its network policies yet"
        return ""

    def _timeout_message(self, request: ConnectRequest, awaits_address: bool) -> str:
        if awaits_address:
            return f"no address could be allocated in time; {_SEE_STATUS}"
        obstacle = self._obstacle(request) or "the API server has not sent the newest network policies yet"
        only_lags = not self._node_obstacle() and self._policies is not None and not self._policies.failure
        return f"{obstacle}; {_WATCH_LAGS if only_lags else _SEE_STATUS}"
