"""Starts the IPAM bootstrap as soon as this host has reached one of its configured peers.

Otherwise the first container would start the bootstrap, and other hosts may be unreachable by then. A host
without configured peers waits for its first container, because a ring of its own would keep it out of other
clusters.
"""

from tulle.core.ipam.addresses import Addresses
from tulle.core.node.runner import NodeRunner
from tulle.host.concurrency.checks import Check
from tulle.node.named_hosts import named_hosts
from tulle.node.node_events import HostsChanged

DELAY = 1.0
"""Seconds to wait before the vote, so that the peers learn of each other. Otherwise two hosts that were
started without peers would both propose a ring."""


class EarlyBootstrap:
    """Watches the connections while this host has no IPAM ring, and starts the vote on the first ring."""

    def __init__(self, runner: NodeRunner, addresses: Addresses) -> None:
        self._runner, self._addresses = runner, addresses
        self._check = Check("the IPAM bootstrap", self._vote_if_connected, debounce=DELAY)

    def start(self) -> None:
        if self._lacks_ring():
            self._runner.subscribe(HostsChanged, self._hosts_changed)
            self._runner.spawn(self._check.run(immediately=False))
            self._check.request()

    def _lacks_ring(self) -> bool:
        ipam = self._runner.node.ipam
        return ipam is not None and not ipam.ring.entries and not ipam.leaving

    def _hosts_changed(self, _event: HostsChanged) -> None:
        if self._lacks_ring():
            self._check.request()

    async def _vote_if_connected(self) -> None:
        node = self._runner.node
        reached = named_hosts(node.mesh.target_views()).found & node.hosts.connected()
        if self._lacks_ring() and reached - {node.hosts.me}:
            await self._addresses.prime()
