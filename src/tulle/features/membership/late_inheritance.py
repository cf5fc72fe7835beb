"""Completes a provisional record of the cluster's options (``inherited_options``) from a neighbour.

Until then, this host opens no published ports, because its cluster may have *limits* for them: the ports and
addresses on which a host may open them. Options do not change while the daemon runs, so if the learned values
differ, the daemon restarts within its process. A host's "peers" are here the targets that a user has set.

The hosts of a new cluster may all list each other as peers. Each of them then waits for the others' limits.
So a host whose peers were all down at its first start concludes that there are no limits if both hold:

- All its neighbours are waiting too.
- It reaches all its peers, or it has bootstrapped IPAM with its neighbours, which needs a majority.
"""

import logging
from collections.abc import Callable, Mapping

from tulle.core.core import Core
from tulle.errors import UserError
from tulle.events import Save
from tulle.features.membership.cluster_query import options_in
from tulle.features.membership.inherited_options import (
    KNOWS_LIMITS,
    Missing,
    check,
    final_record,
    has_same_values,
    what_is_missing,
)
from tulle.features.published_ports.address_limits import MAX_ASKED, limits_of
from tulle.host.concurrency.checks import Check
from tulle.mesh.peername import PeerName
from tulle.mesh.views import DialFailure
from tulle.node.node_events import HostsChanged
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

INTERVAL = 5.0
"""Seconds between two requests to the neighbours, which may have learned the limits meanwhile."""


class LateInheritance:
    """Asks the neighbours until one knows the options. If these need no restart, it calls ``open_ports``."""

    def __init__(self, core: Core, open_ports: Callable[[], None]) -> None:
        self._core, self._open_ports = core, open_ports
        self._missing = what_is_missing(core.records)  # None: the record is complete
        self.check = Check("the options of the cluster", self._inherit)
        self.problem: Problem | None = None  # a neighbour has options that this version does not understand

    async def run(self) -> None:
        if self._missing is not None:
            self._core.runner.subscribe(HostsChanged, self.check.request)
            await self.check.run()

    async def _inherit(self) -> float | None:
        if self._missing is None:
            return None
        announced = await self._ask_neighbours()
        core = self._core
        if announced is None or core.pending_restart is not None:  # after a restart, the daemon asks again
            return INTERVAL
        self._missing, self.problem = None, None
        record = final_record(core.options, core.records, announced)
        if has_same_values(record, core.records):
            core.runner.node.keep(Save(*record))
            self._open_ports()
        else:
            log.info("restarting to inherit the options of the cluster")
            core.restart(lambda _: [Save(*record)])
        return None

    async def _ask_neighbours(self) -> Mapping[str, str] | None:
        """The options of the cluster; empty for a new cluster, and None if they are not known yet."""
        mesh, problem = self._core.runner.node.mesh, None
        # Evaluated before the requests below: a neighbour that connects meanwhile has not been asked.
        were_all_peers_down = self._missing is Missing.LIMITS_IF_ANY  # at this host's first start
        may_be_new_cluster = were_all_peers_down and (
            self._reaches_all_peers() or self._has_founded_cluster()
        )
        to_ask: dict[PeerName, dict[str, str]] = {}  # the neighbours whose handshake lacks the limits
        for link in mesh.links():
            try:
                if link.peer is None or (announced := options_in(link.cluster_options)) is None:
                    continue  # still in its handshake, or a Weave Net peer
                check(announced)  # raises for a value that this version does not understand
            except UserError as error:
                problem = _not_understood(link.nickname, error)
                continue
            if announced.get(KNOWS_LIMITS) == "true":
                return announced
            is_waiting_too = announced.get(KNOWS_LIMITS) == "false"  # the key may also be missing
            may_be_new_cluster = may_be_new_cluster and is_waiting_too
            to_ask[link.peer] = announced
        self.problem = problem
        # A handshake has the state at the time of connecting, so ask what these neighbours know by now.
        limits = await limits_of(list(to_ask)[:MAX_ASKED], self._core.runner.node, self._core.rpc)
        for peer, subnets in limits.items():  # only those that know; "" means that there is no limit
            announced = to_ask[peer] | ({"published_addresses": subnets} if subnets else {})
            try:
                check(announced)
            except UserError as error:
                self.problem = _not_understood(mesh.nickname(peer), error)
            else:
                return announced
        return {} if may_be_new_cluster and self.problem is None else None

    def _has_founded_cluster(self) -> bool:
        """Whether this host and some of its neighbours have created the IPAM ring among themselves."""
        node = self._core.runner.node
        seeds = set(node.ipam.ring.seeds if node.ipam is not None else ())
        # The seeds are the hosts that created the ring: this host must be one, and all others neighbours.
        return len(seeds) > 1 and seeds.difference(node.mesh.neighbours) == {node.hosts.me}

    def _reaches_all_peers(self) -> bool:
        mesh = self._core.runner.node.mesh
        peers = [target for target in mesh.target_views() if target.configured]
        return bool(peers) and all(
            target.peer in mesh.neighbours or target.failure is DialFailure.ITSELF for target in peers
        )


def _not_understood(host: str, error: UserError) -> Problem:
    return Problem(
        Code.OPTIONS_DIFFER,
        f"this host cannot inherit the options of {host}: {error}",
        f"install the version of tulle that {host} has",
    )
