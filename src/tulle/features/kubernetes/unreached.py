"""Finds another path to nodes that are unreachable at their usual address, and reports those without one.

Nodes dial each other's ``peer_address``, usually the InternalIP. That fails between sites, so after
``DIAL_DELAY`` the mesh also dials a node's fallback addresses, such as a cloud's ExternalIP. The usual
address stays preferred: within one cloud, traffic to public addresses is slower and costs money.
"""

from collections.abc import Iterator

from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.features.kubernetes import registry
from tulle.features.kubernetes.nodes import Nodes
from tulle.host.concurrency.checks import Check
from tulle.mesh.peer_addresses import parse_ip_address, split_port
from tulle.mesh.peername import PeerName
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import KeyValues, Node
from tulle.text import some_of

DIAL_DELAY = 2.0
"""Seconds for which a node must be unreachable before its fallback addresses are dialled."""
REPORT_DELAY = 20.0
"""Seconds for which a node must be unreachable before ``status`` reports it."""
_INTERVAL = 3.0


def other_ips(node: Node, own: Node) -> Iterator[str]:
    """The fallback addresses at which the node ``own`` dials ``node``."""
    if not node.metadata.annotations.peer_address:  # a user's override of its ``peer_address``
        candidates = node.external_ips
    elif split_port(node.peer_address)[0] == split_port(own.peer_address)[0]:
        candidates = node.internal_ips  # behind one router, the annotated address needs hairpin NAT
    else:
        candidates = []  # the annotation replaces the ExternalIP
    for candidate in candidates[:2]:  # one for each IP version
        # An ExternalIP that both nodes have, such as their NAT router's, does not identify the other node.
        if candidate not in own.external_ips and (ip := parse_ip_address(candidate)):
            yield str(ip)


class UnreachedNodes:
    """Tracks the Nodes on which a daemon has started, but which gossip does not reach."""

    def __init__(self, core: Core, nodes: Nodes) -> None:
        self._runner, self._nodes, self._port = core.runner, nodes, core.options.port
        self._unreached_since: dict[str, float] = {}
        """By the name of the Node, on the monotonic clock."""
        self.check = Check("the other addresses of nodes", self._reconcile, _INTERVAL)

    def problems(self) -> list[Problem]:
        """Report the nodes that were never reached. A node that was reached before has probably failed, which
        ``status`` reports anyway.
        """
        mesh = self._runner.node.mesh
        # ``address_of`` is where a peer was last seen, by this host or in the links of other hosts.
        reached_before = {name for peer, name in self._announced().items() if mesh.address_of(peer)}
        never_reached = sorted(self._unreached_for(REPORT_DELAY) - reached_before - self._at_own_address())
        if not never_reached:
            return []
        return [
            Problem(
                Code.KUBE_NODE_ADDRESS,
                f"this node has never reached {some_of(never_reached)}",
                f"open port {self._port} (TCP and UDP) on one side. If that side is behind NAT, set its"
                " public address as the Node's ExternalIP or annotation tulle/peer-address",
            )
        ]

    def _announced(self) -> dict[PeerName, str]:
        """The name of the Node of each daemon that has started, and so has added itself to the ConfigMap."""
        config_map = self._nodes.registry.only  # None if it is missing, or was not listed yet
        return registry.announced_nodes(config_map or KeyValues())

    def _at_own_address(self) -> set[str]:
        """The Nodes with this node's address, as after a rename. Other code reports them as duplicates."""
        own = self._nodes.own
        address = own.peer_address if own is not None else ""
        return {node.key for node in self._nodes.all if address and node.peer_address == address}

    def _unreached_for(self, seconds: float) -> set[str]:
        limit = now().mono - seconds
        return {name for name, since in self._unreached_since.items() if since <= limit}

    def _reconcile(self) -> None:
        own, moment = self._nodes.own, now()
        if own is None:
            return
        others = {node.key: node for node in self._nodes.all if node.key != own.key}
        connected = {node.key for node in self._nodes.connected().values()}
        unreached = (others.keys() & self._announced().values()) - connected
        self._unreached_since = {name: self._unreached_since.get(name, moment.mono) for name in unreached}
        fallbacks = {ip for name in self._unreached_for(DIAL_DELAY) for ip in other_ips(others[name], own)}
        self._runner.node.mesh.connector.set_alternatives({(ip, self._port) for ip in fallbacks}, moment)
        self._runner.pump()  # executes the node's events, such as the new dials
