"""Translates one NetworkPolicy into rules, and the definitions of the sets to which they refer.

What cannot be understood allows nothing, and is reported.
"""

from collections.abc import Mapping
from hashlib import blake2b
from ipaddress import IPv4Address, ip_address, ip_network

import msgspec

from tulle.networks.ipv6 import with_prefix
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import (
    Direction,
    IpBlock,
    LabelSelector,
    NetworkPolicy,
    PolicyPeer,
    PolicyPort,
    PolicyRule,
)
from tulle.resources.network_policy.ruleset import (
    DIRECTIONS,
    Address,
    AddressRange,
    AllowRule,
    CompiledPolicy,
    NamedPort,
    PortRange,
)

_EVERYWHERE = tuple(AddressRange(net[0], net[-1]) for net in map(ip_network, ("0.0.0.0/0", "::/0")))
_PROTOCOLS = ("TCP", "UDP", "SCTP")
_MAX_PORT = 65535

NodeAddresses = Mapping[IPv4Address, tuple[Address, ...]]
"""The ``InternalIP``s of nodes, by the address on the pod network from which each node connects to pods."""


class Selection(msgspec.Struct, frozen=True, gc=False):
    """The pods in one namespace, or in the selected namespaces. ``is_local``: only the pods on this node."""

    namespaces: str | LabelSelector
    pods: LabelSelector
    is_local: bool = False


class PortName(msgspec.Struct, frozen=True, gc=False):
    """The ports of all pods that have this name."""

    name: str
    protocol: str


SetDefinition = Selection | PortName


class Translation:
    """``policies`` has an entry for each direction of the policy, by a name that follows from its content."""

    def __init__(self, policy: NetworkPolicy, nodes: NodeAddresses) -> None:
        self.source, self._nodes, self.depends_on_nodes = policy, nodes, False
        self._key, self._namespace = policy.key, policy.metadata.namespace
        self.sets: dict[str, SetDefinition] = {}
        self.problems: list[Problem] = []
        self.selection = Selection(self._namespace, policy.spec.pod_selector, is_local=True)
        self.subjects = self._define(self.selection)
        self.policies: dict[str, CompiledPolicy] = {}
        for direction in DIRECTIONS:
            if direction in policy.spec.policy_types:
                written = policy.spec.ingress if direction == "Ingress" else policy.spec.egress
                rules = tuple(rule for source in written if (rule := self._rule(source, direction)))
                compiled = CompiledPolicy(self._key, direction, self.subjects, rules)
                self.policies[f"policy-{_digest(repr(compiled).encode())}"] = compiled

    def _rule(self, rule: PolicyRule, direction: Direction) -> AllowRule | None:
        written = rule.sources if direction == "Ingress" else rule.destinations
        peers = tuple(part for peer in written for part in self._peer(peer)) if written else _EVERYWHERE
        if written and direction == "Ingress":
            peers += self._nodes_in([peer for peer in peers if isinstance(peer, AddressRange)])
        ports = tuple(port for source in rule.ports if (port := self._port(source)))
        return AllowRule(peers, ports) if peers and (ports or not rule.ports) else None

    def _nodes_in(self, blocks: list[AddressRange]) -> tuple[AddressRange, ...]:
        """The pod network addresses of the nodes whose ``InternalIP`` is allowed."""
        if not blocks:
            return ()
        self.depends_on_nodes = True
        sources = {
            source if internal.version == 4 else with_prefix(source)
            for source, addresses in self._nodes.items()
            for internal in addresses
            if any(internal in block for block in blocks)
        }
        missing = (source for source in sources if not any(source in block for block in blocks))
        return tuple(AddressRange(source, source) for source in sorted(missing, key=int))

    def _peer(self, peer: PolicyPeer) -> list[AddressRange] | list[str]:
        if peer.ip_block is not None:
            try:
                return _ranges(peer.ip_block)
            except ValueError as error:
                self._report(f"an ipBlock that cannot be read ({error})")
                return []
        if peer.pod_selector is None and peer.namespace_selector is None:
            self._report("a kind of peer that this version of tulle does not know")
            return []
        namespaces = self._namespace if peer.namespace_selector is None else peer.namespace_selector
        return [self._define(Selection(namespaces, peer.pod_selector or LabelSelector()))]

    def _port(self, port: PolicyPort) -> PortRange | NamedPort | None:
        if port.protocol not in _PROTOCOLS:
            self._report(f"the unknown protocol {port.protocol}")
            return None
        protocol = port.protocol.lower()
        if isinstance(port.port, str):
            return NamedPort(protocol, self._define(PortName(port.port, port.protocol)))
        return PortRange(protocol, port.port, port.end_port or port.port or _MAX_PORT)

    def _define(self, definition: SetDefinition) -> str:
        """Equal definitions get the same name, so policies share their sets."""
        kind = "pods" if isinstance(definition, Selection) else "ports"
        name = f"{kind}-{_digest(msgspec.json.encode(definition, order='sorted'))}"
        self.sets[name] = definition
        return name

    def _report(self, what: str) -> None:
        self.problems.append(
            Problem(
                Code.KUBE_POLICY_INVALID,
                f"the NetworkPolicy {self._key} has {what}, which allows nothing",
                "correct it",
            )
        )


def _ranges(block: IpBlock) -> list[AddressRange]:
    """The block without its exceptions. Raises ValueError."""
    whole = ip_network(block.cidr, strict=False)
    holes = [ip_network(text, strict=False) for text in block.excluded]
    start, end, ranges = int(whole[0]), int(whole[-1]), []
    for first, last in sorted(
        (int(hole[0]), int(hole[-1])) for hole in holes if hole.version == whole.version
    ):
        ranges.append((start, min(first - 1, end)))
        start = max(start, last + 1)
    size = whole.max_prefixlen // 8
    return [
        AddressRange(ip_address(first.to_bytes(size)), ip_address(last.to_bytes(size)))
        for first, last in (*ranges, (start, end))
        if first <= last
    ]


def _digest(content: bytes) -> str:
    return blake2b(content, digest_size=12).hexdigest()
