"""Connects pods, and gives the node its own address among them.

Pods get addresses in rotation, not the lowest free one. Other nodes learn late that a pod has stopped, or not
at all while they lack the API server or their daemon. Their policies must not take a new pod for the old one.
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
"""Seconds that a new pod waits for this node. After that, kubelet tries again."""
_POLICY_POLL = 1.0
"""Seconds between two requests for a namespace's policies while the watch lags."""
MAX_LAG, _RELIST_PAUSE = 3.0, 10.0
"""Seconds for which a watch may lag before all watches list again, and between two such lists."""
_SPARE = "kubernetes:spare"
"""The prefix of the holders with which ``_request_space`` allocates addresses for a moment."""
_SPACE_TIMEOUT = 2.0
"""Seconds after which a pod that waits for another node's addresses looks at this node's addresses again."""
_SEE_STATUS = "`tulle status` on this node says why"
_WATCH_LAGS = (
    "kubelet tries again. If the pod waits longer, check the API server and this node's connection to it"
)


def sandboxes_of(core: Core) -> Mapping[int, Sandbox]:
    """The connected pods, by address."""
    return {
        int(address.ip): Sandbox(endpoint.container.name, endpoint.veth)
        for endpoint in core.containers.endpoints
        if endpoint.engine == CNI
        for address in endpoint.addresses
    }


def restore_names(core: Core) -> None:
    """Take the pod names from the stored attachments, if they were too long for their veths' aliases."""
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
    """A free address that is not avoided: after ``last``, or else from the beginning of the subnet."""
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
    """Connects a new pod only when the node is ready and the pod's policies are known.

    ``policies`` None: another controller enforces them. ``list_again`` is for stale watches. ``pool``
    returns the subnet from which new addresses come. ``is_announced``: whether the ConfigMap lists this node.
    A pod is identified by its key, ``namespace/name``.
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
        """The avoided addresses, while no others are free in the cluster. For the status."""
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
        """Connect a pod with ``attach``. It keeps the cluster's DNS. Raises UserError."""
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

        If the API server has an object that a watch still lacks after ``MAX_LAG``, the watch is dead or from
        before a restore of etcd. Then all watches list again.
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
        """An address is avoided while another Pod object lists it: policies would confuse the two pods."""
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
            with suppress(TimeoutError):  # a pod that listed a free address may be deleted by now
                async with asyncio.timeout(_SPACE_TIMEOUT):
                    has_space = await self._request_space(subnet, is_avoided)
                    await asyncio.sleep(0 if has_space else 1)  # the request need not have yielded

    async def _request_space(self, subnet: IPv4Network, is_avoided: Callable[[int], bool]) -> bool:
        """Obtain a free address that is not avoided. False if only avoided ones are left in the cluster;
        UserError if none is.

        The allocator asks other hosts for space only if no address is free, so the avoided addresses are
        allocated too, for the duration of the call.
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
