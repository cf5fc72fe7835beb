"""The compiled policies of one node: values that ``host/firewall/kubernetes`` writes to nftables.

Sets list a pod by its IPv4 address as an integer. Its IPv6 address is that address under a fixed prefix.

A policy's subjects are the pods that it selects. As in Kubernetes, a peer here is the other end of a
subject's connection, not a host of the mesh.

The structs have ``gc=False``: there can be thousands of policies, and Python's garbage collector stops all
threads while it scans them.
"""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from msgspec import Struct

from tulle.networks.ipv6 import without_prefix
from tulle.resources.kubernetes import Direction

DIRECTIONS: tuple[Direction, ...] = ("Egress", "Ingress")
"""In the order in which a packet meets them."""

Address = IPv4Address | IPv6Address


class AddressRange(Struct, frozen=True, gc=False):
    first: Address
    last: Address

    def __contains__(self, address: Address) -> bool:
        return self.first.version == address.version and int(self.first) <= int(address) <= int(self.last)


class PortRange(Struct, frozen=True, gc=False):
    """``protocol`` is "tcp", "udp" or "sctp"."""

    protocol: str
    first: int
    last: int


class NamedPort(Struct, frozen=True, gc=False):
    """A port that a policy gives by name. Its number can differ between pods.

    ``destinations`` is the name of the set with each pod's address and port number (``port_member``).
    """

    protocol: str
    destinations: str


class AllowRule(Struct, frozen=True, gc=False):
    """Allows connections with any of the peers, to any of the ports. A peer is a range, or the name of a set
    of pods. Without ``ports``, all protocols are allowed.

    The ranges of an egress rule may contain addresses of nodes that the rule does not allow.
    ``excludes_own_node`` takes all addresses of this node out of the ranges, and ``excluded_nodes`` names a
    set with the addresses that the excluded nodes have on the pod network, or is "" if there is no such set.
    """

    peers: tuple[AddressRange | str, ...]
    ports: tuple[PortRange | NamedPort, ...]
    excludes_own_node: bool = False
    excluded_nodes: str = ""


class CompiledPolicy(Struct, frozen=True, gc=False):
    """One direction of a policy. ``key`` is its "namespace/name" in Kubernetes, and ``subjects`` the name of
    the set with its subjects on this node."""

    key: str
    direction: Direction
    subjects: str
    rules: tuple[AllowRule, ...]


class Ruleset(NamedTuple):
    """All that one node enforces: the policies that select its pods, and the address sets that they refer to.
    ``policies`` and the sets are keyed by generated names. A policy's name changes with its content.

    ``isolated`` has the pods that may only have the connections that a policy allows, ``isolated_veths``
    their host-side veths, and ``namespaces`` the Kubernetes namespace of each such pod. A set that has not
    changed is the same object in the next ruleset.
    """

    policies: Mapping[str, CompiledPolicy] = {}
    pod_sets: Mapping[str, frozenset[int]] = {}
    port_sets: Mapping[str, frozenset[int]] = {}
    isolated: Mapping[Direction, frozenset[int]] = dict.fromkeys(DIRECTIONS, frozenset())
    isolated_veths: Mapping[Direction, frozenset[str]] = dict.fromkeys(DIRECTIONS, frozenset())
    namespaces: Mapping[int, str] = {}

    def selecting(self, direction: Direction, subject: Address) -> list[CompiledPolicy]:
        """The policies that isolate a pod of this node."""
        pod = pod_number(subject)
        return [
            policy
            for policy in self.policies.values()
            if policy.direction == direction and pod in self.pod_sets[policy.subjects]
        ]

    def verdict(
        self,
        direction: Direction,
        source: Address,
        destination: Address,
        protocol: str,
        port: int,
        to_own_node: bool = False,
    ) -> Verdict:
        """What this node does with a new connection. ``to_own_node``: the destination is this node."""
        subject, peer = (destination, source) if direction == "Ingress" else (source, destination)
        if pod_number(subject) not in self.isolated[direction]:
            return Verdict(allowed=True, policies=())
        selecting = self.selecting(direction, subject)
        allowing = {
            policy.key
            for policy in selecting
            for rule in policy.rules
            if self._has_peer(rule, peer) and self._has_port(rule, destination, protocol, port)
            if not (to_own_node and rule.excludes_own_node)
        }
        if allowing:
            return Verdict(allowed=True, policies=tuple(sorted(allowing)))
        return Verdict(allowed=False, policies=tuple(sorted({policy.key for policy in selecting})))

    def _has_peer(self, rule: AllowRule, address: Address) -> bool:
        for peer in rule.peers:
            if isinstance(peer, str):
                if pod_number(address) in self.pod_sets[peer]:
                    return True
            elif address in peer and pod_number(address) not in self.pod_sets.get(rule.excluded_nodes, ()):
                return True
        return False

    def _has_port(self, rule: AllowRule, destination: Address, protocol: str, number: int) -> bool:
        for port in (port for port in rule.ports if port.protocol == protocol):
            if isinstance(port, NamedPort):
                if port_member(pod_number(destination), number) in self.port_sets[port.destinations]:
                    return True
            elif port.first <= number <= port.last:
                return True
        return not rule.ports


class Verdict(NamedTuple):
    """The decision about a connection. ``policies`` are those that allow it, or else that isolate the pod."""

    allowed: bool
    policies: tuple[str, ...]


def port_member(address: int, port: int) -> int:
    """A pod's address and a port number as one member of a set in ``Ruleset.port_sets``."""
    return (address << 16) | port


def pod_number(address: Address) -> int:
    """The integer by which sets list the pod with this address; 0 if no pod can have it."""
    return int(address if isinstance(address, IPv4Address) else without_prefix(address) or 0)
