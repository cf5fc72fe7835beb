"""Connects pods, and gives the node its own address on the pod network.

Pods get addresses in rotation, instead of the lowest free one, so that an address is reused late. Other nodes
learn only with a delay that a pod has stopped, and not at all while they lack the API server or their daemon.
Until then, their network policies would treat a new pod with that address as the old pod.

For the same reason, a free address is *avoided* while another Pod object still lists it.
"""

import asyncio
import itertools
import logging
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from tulle.core.core import Core
from tulle.core.requests import Connect, ConnectRequest, ExposeRequest
from tulle.errors import UserError
from tulle.features.kubernetes import stale_connections, stored
from tulle.features.kubernetes.policies import Policies
from tulle.host.netlink import interfaces
from tulle.host.reconcile.objects import Address, restore
from tulle.host.reconcile.reconciler import KernelObjects
from tulle.ipam.config import host_range
from tulle.ipam.ring import Range
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.networks.endpoints import CNI, Endpoint
from tulle.networks.ipv6 import interface_with_prefix
from tulle.problems import Code, Problem
from tulle.resources.network_policy.pod_index import Sandbox
from tulle.text import some_of

log = logging.getLogger(__name__)

MAX_WAIT, _POLL = 20.0, 0.05
"""Seconds that a new pod waits for this node before kubelet must retry, and between two checks meanwhile."""
_POLICY_POLL = 1.0
"""Seconds between two requests for a namespace's policies while the watch lags."""
MAX_LAG, _RELIST_PAUSE = 3.0, 10.0
"""Seconds for which a watch may lag before all watches list again, and between two such lists."""
_SPARE = "kubernetes:spare"
"""The prefix of the holders with which ``_request_space`` allocates addresses for a moment."""
_SPACE_TIMEOUT = 2.0
"""Seconds to wait for addresses from another node, before this node's own addresses are searched again."""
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
            containers.veths.put(
                replace(endpoint, container=replace(endpoint.container, name=record.names[0]))
            )


def next_address(
    first_free: Callable[[Range], int | None], subnet: Range, last: int, is_avoided: Callable[[int], bool]
) -> IPv4Address | None:
    """A free address that is not avoided; None if there is none.

    The search begins after ``last``, the address of the previous pod, and wraps around to the subnet's start.
    """
    middle = min(max(last + 1, subnet.start), subnet.end)
    unsearched = [Range(subnet.start, middle), Range(middle, subnet.end)]
    while unsearched:
        within = unsearched.pop()
        if within.size > 0 and (found := first_free(within)) is not None:
            if not is_avoided(found):
                return IPv4Address(found)
            # ``first_free`` returns released addresses in the order of release, so lower ones may be free.
            unsearched += Range(within.start, found), Range(found + 1, within.end)
    return None


class Pods:
    """Connects a new pod once the node is ready and the pod's policies are known.

    A pod is identified by its key, ``namespace/name``. The arguments:

    - ``policies``: None if another controller enforces the policies.
    - ``is_announced``: whether the ConfigMap lists this node.
    - ``range_may_change``: whether a request for another pod range is pending.
    - ``list_again``: makes all watches of the API server list their objects again, if one is stale.
    - ``pool``: returns the subnet from which new addresses come.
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
        self._last_address = stored.read(core.records, stored.LAST_ADDRESS, int) or 0
        self._reserved: set[int] = set()
        """The addresses that were chosen for pods that are still being connected."""
        self._spare_numbers = itertools.count()
        self._withheld: list[int] = []
        """For ``status``: the avoided addresses, while they are the only free addresses in the cluster."""
        self.node_has_address = False

    async def expose_node(self) -> float | None:
        """Give this node its address on the pod network. Returns the seconds until a retry, or None.

        The node first announces itself in the ConfigMap, so that its addresses are reclaimed if it is
        deleted.
        """
        core = self._core
        for holder in [holder for holder in core.addresses.held() if holder.startswith(_SPARE)]:
            core.addresses.release(holder, None)  # left by a daemon that was killed
        if not core.addresses.held_by(EXPOSED_HOST):
            if not self._is_announced():
                return 0.2
            subnet = core.addresses.allocator.config.default_subnet
            if self._pool() != subnet:  # during a migration; otherwise ``expose`` allocates the address
                chosen = await self._choose_address()
                await core.addresses.claim(EXPOSED_HOST, IPv4Interface((chosen, subnet.prefixlen)))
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
                address = await self._choose_address(request.pod)
        except TimeoutError:
            raise UserError(self._timeout_message(request, awaits_address), 503) from None
        request = replace(
            request, addresses=(str(address),), names=(request.pod,), without_dns=True, publishes=False
        )
        self._reserved.add(int(address))
        try:
            async with self._policies.protecting(request.pod, address) if self._policies else nullcontext():
                await stale_connections.forget([address])
                return await attach(request)
        except OSError as error:  # the runtime cleans up with DEL
            raise UserError(f"{request.pod} cannot be connected: {error.strerror}", 503) from error
        finally:
            self._reserved.discard(int(address))

    async def _wait_for_cluster(self, request: ConnectRequest) -> None:
        """Wait until this node is ready, and knows the pod and its policies.

        If a watch still lacks an object after ``MAX_LAG`` although the API server has it, the watch is dead
        or dates from before a restore of etcd. All watches then list their objects again.
        """
        clock, policies = asyncio.get_running_loop().time, self._policies
        verify_at = clock() + MAX_LAG
        while self._obstacle(request):
            if policies is not None and clock() >= verify_at:
                verify_at = clock() + MAX_LAG
                if await policies.watch_missed_pod(request.pod, request.pod_uid):
                    self._relist(f"the pod {request.pod}")
            await asyncio.sleep(_POLL)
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
        listing = sorted({pod for address in self._withheld for pod in self._listed_by(address)})
        if not listing:
            return []
        return [
            Problem(
                Code.ADDRESSES_EXHAUSTED,
                "a new pod gets no address: the pod range is full, except for the former addresses of"
                f" {some_of(listing)}",
                "delete pods, or change the pod range",
            )
        ]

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

    def _listed_by(self, address: int) -> tuple[str, ...]:
        """The pods to which other nodes attribute this address."""
        return self._policies.listed_by(address) if self._policies is not None else ()

    def _is_avoided(self, pod: str, address: int) -> bool:
        """Whether ``pod`` must not get this address, because another pod is getting it or lists it."""
        return address in self._reserved or any(other != pod for other in self._listed_by(address))

    async def _choose_address(self, pod: str = "") -> IPv4Address:
        """A free address for the pod with this key, or for the node. Waits without a timeout."""
        allocator, subnet = self._core.addresses.allocator, self._pool()
        is_avoided = partial(self._is_avoided, pod)
        while True:
            found = next_address(
                allocator.owned.first_free, host_range(subnet), self._last_address, is_avoided
            )
            if found is not None:
                self._last_address, self._withheld = int(found), []
                self._core.runner.node.keep(stored.record(stored.LAST_ADDRESS, self._last_address))
                return found
            # Search again after the timeout: the Pod object that listed an avoided address may be deleted.
            with suppress(TimeoutError):
                async with asyncio.timeout(_SPACE_TIMEOUT):
                    has_space = await self._request_space(subnet, is_avoided)
                    # Always yield to the event loop, because ``_request_space`` may not have.
                    await asyncio.sleep(0 if has_space else 1)

    async def _request_space(self, subnet: IPv4Network, is_avoided: Callable[[int], bool]) -> bool:
        """Make this node own a free address that is not avoided, and return whether that has succeeded.

        False means that the cluster has only avoided addresses left. Raises UserError if it has none at all.

        The allocator asks other hosts for space only when this node has no free address. So this method
        allocates addresses for temporary holders until it gets one that is not avoided, and then releases
        them all.
        """
        addresses, holders, avoided = self._core.addresses, [], []
        try:
            while True:
                if any(addresses.holder(IPv4Address(chosen)) is None for chosen in self._reserved):
                    await asyncio.sleep(_POLL)  # another pod is about to claim that address
                    continue
                holders.append(f"{_SPARE}:{next(self._spare_numbers)}")
                spare = await addresses.allocate(holders[-1], subnet, saved=False)
                if not is_avoided(int(spare.ip)):
                    return True
                avoided.append(int(spare.ip))
        except UserError:
            if not avoided:
                raise
            self._withheld = avoided
            return False
        finally:
            for holder in holders:
                addresses.release(holder, None)
