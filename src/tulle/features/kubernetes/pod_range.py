"""Creates the first IPAM ring, and changes the pod range when the user asks for that in the ConfigMap
``tulle``.

A node proposes a ring by writing it to the ConfigMap. The API server accepts only one write for each version
of the ConfigMap, so there is one first ring, even if the nodes cannot reach each other. Only a fully started
daemon proposes a ring, because a node that cannot start must not own the range.

To change the range, each node discards its state and restarts.

*The cluster's ranges* are those that Kubernetes has configured for pods and Services. ``nodes.registry.only``
is the watched ConfigMap.
"""

import logging
from ipaddress import IPv4Network

from tulle.config import flag_values
from tulle.config.options import LaunchOptions
from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.errors import UserError
from tulle.features.kubernetes import cluster_ranges, installation, registry, stored
from tulle.features.kubernetes.client import FORBIDDEN, ApiError, Client
from tulle.features.kubernetes.cluster_ranges import ClusterRanges, how_to_change
from tulle.features.kubernetes.nodes import Nodes
from tulle.host.concurrency.checks import Check
from tulle.host.netlink import route_conflicts
from tulle.ipam.config import Observer, network_range
from tulle.ipam.ring import Ring
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import KeyValues

log = logging.getLogger(__name__)

FORMER_RING_WAIT = 20.0
"""Seconds for which a new node waits before it proposes a ring, if other Nodes already have a pod network. If
the ConfigMap was deleted and recreated, those Nodes may run tulle, and will write their ring to it again.
"""
_INTERVAL = 600.0  # seconds between two readings of the cluster's ranges
_PROBLEM_INTERVAL = 20.0  # the same while a problem is reported


async def requested_range(
    config_map: KeyValues, cluster: ClusterRanges, options: LaunchOptions
) -> IPv4Network | None:
    """The range that the user has requested in the ConfigMap, if any. Raises UserError if it is unusable."""
    if not (text := config_map.data.get(registry.NEW_RANGE_ENTRY, "").strip()):
        return None
    wanted, subnet = flag_values.allocation_range(text), options.ipalloc_default_subnet
    if services := cluster.services_in(wanted):
        raise UserError(f"{wanted} overlaps the Services ({services})")
    if subnet is not None and not subnet.subnet_of(wanted):
        raise UserError(f"{wanted} does not contain TULLE_IPALLOC_DEFAULT_SUBNET")
    if overlap := await route_conflicts.hidden_part(wanted, options.bridge):
        raise UserError(overlap)
    return wanted


class PodRange:
    """Handles range requests and the IPAM bootstrap, and reports a range that does not fit the cluster."""

    def __init__(self, core: Core, client: Client, nodes: Nodes) -> None:
        self._core, self._client, self._nodes = core, client, nodes
        self._range = core.addresses.allocator.config.allocation_range
        self._cluster: ClusterRanges | None = None  # the cluster's ranges, as read at ``_read_at``
        self._read_at = self._started = now().mono
        self._unreadable: Problem | None = None
        """Set while the API server forbids reading the cluster's ranges."""
        self._refusal: Problem | None = None
        """Why the requested range cannot be used."""
        self._handled_request = ""  # the ConfigMap's entry for a new range, as last handled
        self.check = Check("the pod range", self._reconcile, _PROBLEM_INTERVAL, expected=(ApiError,))
        nodes.listeners.append(self.check.request)

    @property
    def may_change(self) -> bool:
        """Whether a request for a range has not been handled yet."""
        config_map = self._nodes.registry.only
        return (
            config_map is not None
            and config_map.data.get(registry.NEW_RANGE_ENTRY, "") != self._handled_request
        )

    def problems(self) -> list[Problem]:
        options, found = self._core.options, [*filter(None, [self._unreadable, self._refusal])]
        if options.chosen_range is not None and options.chosen_range != self._range:
            found.append(
                Problem(
                    Code.KUBE_POD_RANGE,
                    f"{installation.range_setting()} has no effect, because the cluster uses"
                    f" {self._range} already",
                    f"remove it, or {how_to_change(options.chosen_range)}",
                )
            )
        if self._cluster is not None:
            found += self._cluster.problems(self._range, options.has_ipv6)
            if self._cluster.is_guessed and options.chosen_range is None:
                found.append(
                    Problem(
                        Code.KUBE_POD_RANGE,
                        f"kube-proxy's range was not found, so the pod range {self._range} is a guess. If"
                        " it is wrong, Services hide the addresses of clients from policies",
                        "compare it with the cluster's --cluster-cidr, and confirm it with"
                        f" {installation.range_setting()}",
                    )
                )
        return found

    async def _reconcile(self) -> float | None:
        """Read the cluster's ranges if that is due, apply a requested range, and get a ring if needed.

        Returns the seconds until an early retry, or None to wait for a change or the regular interval.
        """
        config_map = self._nodes.registry.only
        if config_map is None or not self._nodes.is_current:  # a watch of the API server is not up to date
            return None
        request = config_map.data.get(registry.NEW_RANGE_ENTRY, "")
        interval = _PROBLEM_INTERVAL if self.problems() else _INTERVAL
        if (
            self._cluster is None
            or request != self._handled_request
            or now().mono - self._read_at >= interval
        ):
            await self._read_cluster()
        wanted = await self._usable_request(config_map)
        # While the cluster's ranges are unreadable, a request is ignored: it may overlap the Services.
        wants_other_range = wanted not in (None, self._range)
        if wants_other_range and self._unreadable is None:
            await self._discard_state_and_restart(f"the pod range changes from {self._range} to {wanted}")
            return None
        self._handled_request = request
        if self._core.addresses.allocator.ring.entries:
            return None  # already bootstrapped
        return await self._bootstrap(config_map, may_replace=wanted == self._range)

    async def _usable_request(self, config_map: KeyValues) -> IPv4Network | None:
        """The range that the user has requested; None without a request, or after setting ``_refusal``."""
        try:
            wanted = await requested_range(config_map, self._cluster or ClusterRanges(), self._core.options)
        except UserError as error:
            self._refusal = Problem(
                Code.KUBE_POD_RANGE,
                f"correct or remove {registry.NEW_RANGE_ENTRY} in {self._nodes.place}: {error}",
            )
            return None
        self._refusal = None
        return wanted

    async def _read_cluster(self) -> None:
        try:
            self._cluster = await cluster_ranges.read(
                self._client, self._nodes.all, self._core.options.nickname
            )
            self._read_at, self._unreadable = now().mono, None
        except ApiError as error:
            if error.code != FORBIDDEN:
                raise
            self._cluster, self._read_at = ClusterRanges(), now().mono
            self._unreadable = Problem(
                Code.KUBE_MANIFEST_INCOMPLETE,
                "the ranges of the cluster are unknown, so the pod range cannot change",
                f"{installation.reinstall()}: {error}",
            )

    async def _discard_state_and_restart(self, reason: str) -> None:
        runner = self._core.runner
        runner.node.keep(stored.record(stored.DISCARD, reason))
        await runner.saved()
        self._core.restart()

    async def _bootstrap(self, config_map: KeyValues, may_replace: bool) -> float | None:
        """Adopt the ConfigMap's ring, or propose the first one. Returns the seconds until a retry, if any.

        ``may_replace``: the user has asked for this range, so a ring of another range is outdated.
        """
        options, bounds = self._core.options, network_range(self._range)
        stored_ring = registry.ring_in(config_map)
        if stored_ring is not None and stored_ring.range == bounds:
            self._core.addresses.adopt_ring(stored_ring)
            return None
        if stored_ring is not None and not may_replace:
            log.info("another node has created the IPAM ring, with another range; starting again")
            self._core.restart()
            return None
        # Outside Kubernetes, hosts vote on the first ring. If the ConfigMap decides instead, ``launch`` makes
        # each node an observer, which does not vote. ``chosen_bootstrap`` tells that from a user's choice.
        is_observer_by_default = options.ipalloc_init == Observer() and options.chosen_bootstrap is None
        if not is_observer_by_default:
            return None  # the ring comes from hosts that do not read the ConfigMap
        announced = registry.announced_nodes(config_map)  # not from the watch, which may be newer by now
        if self._core.runner.node.mesh.self_name not in announced:
            return None  # this node has not written its own entry yet
        remaining = self._started + FORMER_RING_WAIT - now().mono
        if stored_ring is None and remaining > 0 and self._nodes.others_have_network:
            return remaining
        first_owners = self._nodes.reachable() & announced.keys()
        ring = Ring(*bounds).divide(first_owners)  # each gets a part of the range
        if await self._nodes.write_ring(ring, config_map):
            log.info("created the IPAM ring for %s", self._range)
        return None  # the watch reports the winning ring, which the next call adopts
