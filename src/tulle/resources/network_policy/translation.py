"""Translates one NetworkPolicy into rules, and the definitions of the sets to which they refer.

A part of a policy that tulle cannot understand allows nothing, and is reported as a problem.

Users allow or deny a node by putting its ``InternalIP`` into an ``ipBlock``. But tulle gives a node further
addresses, such as 169.254.53.53, its pods' default gateway. So a rule with an ``ipBlock`` is adjusted to
treat these addresses like the ``InternalIP``. Its translation then sets ``depends_on_nodes``, and the
compiler translates the policy again when nodes change.
"""

from collections.abc import Iterator, Sequence
from hashlib import blake2b
from ipaddress import ip_network

import msgspec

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
from tulle.resources.network_policy.known_nodes import Blocks, KnownNodes, Subnet
from tulle.resources.network_policy.ruleset import (
    DIRECTIONS,
    AddressRange,
    AllowRule,
    CompiledPolicy,
    NamedPort,
    PortRange,
)

_EVERYWHERE = tuple(AddressRange(net[0], net[-1]) for net in map(ip_network, ("0.0.0.0/0", "::/0")))
_ALL_IPV4 = _EVERYWHERE[0]
_PROTOCOLS = ("TCP", "UDP", "SCTP")
_MAX_PORT = 65535


class Selection(msgspec.Struct, frozen=True, gc=False):
    """The pods in one namespace, or in the selected namespaces. ``is_local``: only the pods on this node."""

    namespaces: str | LabelSelector
    pods: LabelSelector
    is_local: bool = False


class PortName(msgspec.Struct, frozen=True, gc=False):
    """The container ports with this name, in all pods."""

    name: str
    protocol: str


SetDefinition = Selection | PortName | frozenset[int]
"""A ``frozenset`` lists the addresses of nodes."""


class Translation:
    """The compiled form of one NetworkPolicy.

    ``policies`` has an entry for each direction of the policy, and ``sets`` the definitions of the sets that
    the entries refer to. The keys of both are names that contain a hash of the value.
    """

    def __init__(self, policy: NetworkPolicy, nodes: KnownNodes) -> None:
        self.source, self._nodes, self.depends_on_nodes = policy, nodes, False
        self._key, self._namespace = policy.key, policy.metadata.namespace
        self.sets: dict[str, SetDefinition] = {}
        self.problems: list[Problem] = []
        self.selection = Selection(self._namespace, policy.spec.pod_selector, is_local=True)
        self.subjects = self._define(self.selection)  # the name of the set of this node's selected pods
        self.policies: dict[str, CompiledPolicy] = {}
        for direction in DIRECTIONS:
            if direction in policy.spec.policy_types:
                written = policy.spec.ingress if direction == "Ingress" else policy.spec.egress
                rules = tuple(rule for source in written for rule in self._rules(source, direction))
                compiled = CompiledPolicy(self._key, direction, self.subjects, rules)
                self.policies[f"policy-{_digest(repr(compiled).encode())}"] = compiled

    def _rules(self, rule: PolicyRule, direction: Direction) -> Iterator[AllowRule]:
        """The allow rules for one rule of the policy.

        A rule that lists no peers allows all addresses, and one that lists no ports allows all ports.
        """
        listed = rule.sources if direction == "Ingress" else rule.destinations
        peers = tuple(part for peer in listed for part in self._peer(peer)) if listed else _EVERYWHERE
        ports = tuple(port for written_port in rule.ports if (port := self._port(written_port)))
        if not peers or (rule.ports and not ports):  # no peer, or no port, was understood
            return
        blocks = tuple(peer for peer in peers if isinstance(peer, AddressRange))
        if not listed or not blocks:
            yield AllowRule(peers, ports)
            return
        self.depends_on_nodes = True
        if direction == "Ingress":
            # Add the further addresses of the nodes that the blocks allow.
            yield AllowRule(peers + self._nodes.admitted_sources(blocks), ports)
        else:
            yield from self._without_denied_nodes(AllowRule(peers, ports), blocks)

    def _without_denied_nodes(self, rule: AllowRule, blocks: Blocks) -> Iterator[AllowRule]:
        """Narrows an egress rule, so that it reaches a node at the addresses that tulle has added only if it
        allows that node's ``InternalIP``.

        Otherwise "everything but the private ranges" would open the kubelet at 169.254.53.53.
        """
        # The pod network addresses that are in the blocks although their node's ``InternalIP`` is not.
        excluded = self._nodes.denied_destinations(blocks)
        excludes_own_node = not self._nodes.has_own_node_in(blocks)
        # 0.0.0.0/0 also allows the Nodes that have no address yet.
        if _ALL_IPV4 in blocks or not (excluded or excludes_own_node):
            yield rule
            return
        set_name = self._define(excluded) if excluded else ""
        yield AllowRule(blocks, rule.ports, excludes_own_node=excludes_own_node, excluded_nodes=set_name)
        # ``excludes_own_node`` excludes all addresses of this node, but only tulle's should be excluded. So a
        # second rule allows the blocks again, without the subnets that tulle's addresses come from.
        if excludes_own_node and (rest := _subtract(blocks, self._nodes.reserved)):
            yield AllowRule(rest, rule.ports, excluded_nodes=set_name)
        if pods := tuple(peer for peer in rule.peers if isinstance(peer, str)):  # selectors are not narrowed
            yield AllowRule(pods, rule.ports)

    def _peer(self, peer: PolicyPeer) -> Sequence[AddressRange | str]:
        """The ranges of an ``ipBlock``, or the name of a selector's set of pods. Empty if not understood."""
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
        last = port.end_port or port.port or _MAX_PORT  # 0: not given. Without a port, all are allowed.
        return PortRange(protocol, first=port.port, last=last)

    def _define(self, definition: SetDefinition) -> str:
        """Add a set to ``sets``, and return its name. Equal sets get one name, so policies share them."""
        kind = {Selection: "pods", PortName: "ports", frozenset: "nodes"}[type(definition)]
        name = f"{kind}-{_digest(msgspec.json.encode(definition, order='sorted'))}"
        self.sets[name] = definition
        return name

    def _report(self, what: str) -> None:
        text = f"the NetworkPolicy {self._key} has {what}, which allows nothing"
        self.problems.append(Problem(Code.KUBE_POLICY_INVALID, text, "correct it"))


def _ranges(block: IpBlock) -> Blocks:
    """The block without its exceptions. Raises ValueError."""
    whole, *holes = (ip_network(text, strict=False) for text in (block.cidr, *block.excluded))
    return _subtract((AddressRange(whole[0], whole[-1]),), holes)


def _subtract(blocks: Blocks, holes: Sequence[Subnet]) -> Blocks:
    """The parts of the blocks that are outside all holes."""
    remaining = []
    for block in blocks:
        kind = type(block.first)  # IPv4Address or IPv6Address
        start, end = int(block.first), int(block.last)
        of_same_version = ((int(net[0]), int(net[-1])) for net in holes if isinstance(net[0], kind))
        parts = []  # before each hole, and after the last; some may be empty
        for hole_first, hole_last in sorted(of_same_version):
            parts.append((start, min(hole_first - 1, end)))
            start = max(start, hole_last + 1)
        parts.append((start, end))
        remaining += [AddressRange(kind(first), kind(last)) for first, last in parts if first <= last]
    return tuple(remaining)


def _digest(content: bytes) -> str:
    return blake2b(content, digest_size=12).hexdigest()
