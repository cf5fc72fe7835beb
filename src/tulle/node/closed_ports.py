"""Gossips the ports of each host that containers must not reach: those of the mesh, the tunnels, the API and
the metrics.

A host that forwards containers' packets to the underlay must block the ports of all hosts in its firewall.
The receiving host cannot block such packets itself, because it cannot tell them from the forwarding host's
own packets.
"""

import struct
from collections.abc import Iterable

from tulle.mesh.peername import PeerName
from tulle.node.peer_values import PeerValues

_PORTS = struct.Struct(">16H")


class ClosedPorts(PeerValues):
    """The gossip channel "tulle-ports". Each host's value has up to 16 port numbers, padded with zeros."""

    name = "tulle-ports"
    what = "ports"

    def __init__(self, me: PeerName, uid: int, ports: Iterable[int]) -> None:
        chosen = sorted(set(ports))[:16]
        super().__init__(me, uid, _PORTS.pack(*chosen, *[0] * (16 - len(chosen))))

    def of_all(self) -> frozenset[int]:
        """The ports that any host has announced, including ours."""
        values = (self.value_of(peer) for peer in self._known)
        return frozenset(port for value in values if value for port in _PORTS.unpack(value) if port)
