"""Finds the hosts that do not open ports with a range, an address or affinity, because they run tulle 0.6.

While such a port exists, each host is asked once after each of its starts. A host that does not confirm is
asked again, and reported meanwhile.
"""

from collections.abc import Callable

from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.mesh.peername import PeerName
from tulle.names.short_names import some_of
from tulle.node.node import Node
from tulle.problems import Code, Problem
from tulle.remedies import UPGRADE
from tulle.resources.published_ports import Port

SUBJECT = "ingress-extended-ports"
INTERVAL = 5.0


class OlderHosts:
    """``extended`` returns the published ports in those forms."""

    def __init__(self, rpc: Rpc, node: Node, extended: Callable[[], list[Port]]) -> None:
        self._rpc, self._node, self._extended = rpc, node, extended
        self._confirmed: dict[tuple[PeerName, int], bool] = {}
        """By peer ID and UID, which changes with each start."""
        self.check = Check("the hosts that open port ranges", self._ask, INTERVAL)
        rpc.serve(SUBJECT, self._confirm)

    async def _confirm(self, _body: object) -> bool:
        return True

    async def _ask(self) -> None:
        others = self._node.hosts.others() if self._extended() else []
        starts = [(peer, self._node.mesh.peers()[peer].uid) for peer in others]
        self._confirmed = {
            start: self._confirmed.get(start) or await self._confirms(start[0]) for start in starts
        }

    async def _confirms(self, host: PeerName) -> bool:
        try:
            return await self._rpc.call_for(host, SUBJECT, None, bool)
        except UserError:  # reported by ``problems``
            return False

    def problems(self) -> list[Problem]:
        hosts = sorted(
            self._node.hosts[host].label for (host, _), confirmed in self._confirmed.items() if not confirmed
        )
        ports = list(map(str, self._extended()))
        if not hosts or not ports:
            return []
        return [
            Problem(
                Code.HOST_TOO_OLD,
                f"{some_of(hosts)} did not confirm opening {some_of(ports)}: ranges, addresses and affinity"
                " need a version after 0.6",
                UPGRADE,
            )
        ]
