"""Writes a Kubernetes node's network policies to nftables, where they are enforced even without the daemon.

The input is a compiled ``Ruleset``. A pod is *isolated* in a direction if a policy for that direction selects
it, and is then that policy's *subject*. A policy's "peers" are the other ends that it allows.

The table ``inet tulle-pods`` checks new connections after kube-proxy has replaced the address of a Service.
Packets that the node itself sends are not checked, as Kubernetes requires. An isolated pod's packet passes:

1. A base chain (``_HOOKS``), which jumps to the chain ``Ingress`` or ``Egress``.
2. That direction's 16 *buckets*: chains that jump to each policy whose subject the pod is.
3. A policy's chain, which jumps by the destination port to a chain that accepts the peers of one rule.
4. If no policy accepts the packet, it is counted and dropped, and ``pods_denied`` records its *flow*.

Multicast and broadcast are bridged instead of routed, so the table ``bridge tulle-pods`` keeps them from
isolated pods. On a kernel without that family, the forward hook drops them for all pods instead; it sees them
with ``br_netfilter``.

Each change is one transaction with only the differences. Without isolated pods there are no base chains, and
the table stays only as long as it has recorded flows.

In the code, a pod is its IPv4 address as an integer. Each set of pods exists twice, as NAME-v4 and NAME-v6.
``SUBJECT`` and ``_PEER`` give the header fields that have the subject's and the peer's address in each
direction. An ``nft.Rule`` is the tuple (chain, comment, expressions).
"""

import errno
import logging
import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Any, NamedTuple

from tulle.host.firewall.kubernetes import pods_denied
from tulle.host.firewall.kubernetes.pods_denied import PROTOCOLS, SUBJECT
from tulle.host.firewall.pods import POLICY_TABLE, remove_policy_tables
from tulle.host.firewall.tables import PODS
from tulle.host.netlink.netlink_socket import attribute
from tulle.host.nftables import nfnetlink, nft
from tulle.host.nftables.encoder import IPV4, IPV6, LINK_NAME, PORT, number, text
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    Expression,
    bits,
    connection,
    field,
    jump,
    match,
    meta,
    transport,
)
from tulle.host.nftables.nfnetlink import (
    DELCHAIN,
    DELRULE,
    DELSETELEM,
    NEWSET,
    NEWSETELEM,
    Message,
    NftSocket,
)
from tulle.networks.ipv6 import PREFIX
from tulle.resources.kubernetes import Direction
from tulle.resources.network_policy.ruleset import (
    DIRECTIONS,
    AddressRange,
    AllowRule,
    CompiledPolicy,
    NamedPort,
    PortRange,
    Ruleset,
)

log = logging.getLogger(__name__)

_DELSET = 11  # NFT_MSG_DELSET
_KEY_TYPE, _KEY_LENGTH, _USERDATA = 4, 5, 13
"""Attributes of a set."""
_PROBE_TABLE = "tulle-probe"
_INET = nfnetlink.FAMILIES["inet"]
_IN_TABLE = text(nfnetlink.TABLE, POLICY_TABLE)  # the attribute that selects the table
_PEER: Mapping[Direction, str] = {"Egress": "daddr", "Ingress": "saddr"}
_ESTABLISHED_OR_RELATED = 2 | 4  # bits of the conntrack state
_GROUP_BIT = "01:00:00:00:00:00"  # set in multicast and broadcast MAC addresses
_HOST_BYTE_ORDER = struct.pack("=BBI", 0, 4, 1)
"""A set's user data (type, length, value) which tells `nft list` that the keys are in host byte order."""
_IS_ICMPV6 = match(meta("l4proto"), "ipv6-icmp")
_ICMP_TYPE = transport(0, 8)
_MLD_OR_NEIGHBOUR_DISCOVERY = [_IS_ICMPV6, match(_ICMP_TYPE, {"range": [130, 136]})]
_LINK_CONTROL = (
    _MLD_OR_NEIGHBOUR_DISCOVERY,
    [_IS_ICMPV6, match(_ICMP_TYPE, 143)],  # MLDv2
    [match(meta("l4proto"), "igmp")],
)
"""The conditions for the packets that even an isolated pod needs on its link."""
MAX_FORMER_COUNTS = 256
"""How many counts of dropped packets are kept for namespaces that no longer have isolated pods here."""
_BUCKETS = "0123456789abcdef"
"""The suffixes of a direction's buckets. Removing a policy rewrites its bucket, so each should be short."""
_NOT_ROUTED = match(field("ip6", "hoplimit"), 255)
"""Match packets that no router has forwarded. With br_netfilter, the forward hook sees bridged frames."""
_LEAVES_NODE = match(meta("oif"), 0, "!=")
"""Match packets that are not for this node. Packets in the input hook have no output interface."""
_HOOKS: tuple[tuple[nft.Chain, Direction], ...] = (
    (nft.Chain("from_pods", "forward", "filter", 10), "Egress"),
    (nft.Chain("to_pods", "forward", "filter", 11), "Ingress"),
    (nft.Chain("to_node", "input", "filter", 10), "Egress"),
)
"""Separate base chains, because a packet that one accepts must still pass the next."""
_BRIDGE_HOOKS: tuple[tuple[nft.Chain, Direction, str], ...] = (
    (nft.Chain("from_pods", "prerouting", "filter", -200), "Egress", "iifname"),
    (nft.Chain("to_pods", "postrouting", "filter", 0), "Ingress", "oifname"),
)
"""The base chains of the bridge table, each with the ``meta`` key that has the name of the subject's veth."""


class _Key(NamedTuple):
    """The format of a set's keys in the kernel: ``prefix``, the member, and padding up to ``length``."""

    type: int  # nft's type number
    length: int
    size: int = 0  # the bytes of a member that is a number; 0: members are interface names
    prefix: bytes = b""  # turns a pod's IPv4 address into its IPv6 address

    def elements(self, members: Iterable[Any]) -> list[bytes]:
        """Encode members as netlink set elements."""
        # All elements have the same netlink headers. Take them from a dummy element, without its key.
        head = nfnetlink.element(bytes(self.length))[: -self.length] + self.prefix
        if not self.size:
            return [head + LINK_NAME.encode(name, self.length) for name in members]
        padding = bytes(self.length - len(self.prefix) - self.size)
        return [head + member.to_bytes(self.size) + padding for member in members]


_IPV6_PREFIX = PREFIX.network_address.packed[:12]
_POD_KEYS = {
    4: _Key(IPV4.number, length=4, size=4),
    6: _Key(IPV6.number, length=16, size=4, prefix=_IPV6_PREFIX),
}
"""A pod's address, by IP version."""
_PORT_KEYS = {
    4: _Key((IPV4.number << 6) | PORT.number, length=8, size=6),
    6: _Key((IPV6.number << 6) | PORT.number, length=20, size=6, prefix=_IPV6_PREFIX),
}
"""An address and a port. nft describes a concatenation by six bits for each type."""
_VETH_KEY = _Key(LINK_NAME.number, LINK_NAME.length)


class _Set(NamedTuple):
    """The wanted contents of one nftables set."""

    family: int
    key: _Key
    members: Set[Any]
    has_counters: bool = False


class _Chains(NamedTuple):
    """What the kernel has of one policy."""

    names: tuple[str, ...]  # its chains; each comes before those to which it jumps
    rule_count: int  # in these chains
    bucket: str  # the chain that jumps to the policy
    dispatch: list[Message]  # the requests that add the jumps from the bucket to the policy


class KernelSupport(NamedTuple):
    """The optional parts of nftables: the family ``bridge``, and the rate limits for ``pods_denied``."""

    bridge: bool = True
    recording: bool = True


def probe_kernel() -> KernelSupport:
    """Test the kernel's optional parts with temporary tables. Blocking. Raises OSError."""
    hook = _BRIDGE_HOOKS[0][0]
    on_bridge = nft.contents(_PROBE_TABLE, [hook], [(hook.name, "", [ACCEPT])], family="bridge")
    return KernelSupport(
        bridge=_accepts("bridge", nft.encode(on_bridge)),
        recording=_accepts("inet", pods_denied.create_requests(_PROBE_TABLE)),
    )


def _accepts(family: str, content: list[Message]) -> bool:
    """Whether the kernel accepts a table with this content. The table is removed again."""
    add, delete = nft.encode(nft.table(verb, _PROBE_TABLE, family) for verb in ("add", "delete"))
    try:
        nft.send([add, delete, add, *content])  # the first two remove a leftover table
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.ENOENT, errno.EAFNOSUPPORT):
            raise
        return False
    nft.send([delete])
    return True


class PolicyTables:
    """Owns the two tables ``tulle-pods``: writes rulesets to them, and reads their counts of dropped packets.

    The kernel is in one of these states:

        unknown     ``_written`` is None, at the start and after a failed write; the next write replaces all
        enforcing   ``_written`` isolates some pods; the next write sends only the differences
        only flows  no pod is isolated; the table stays for its recorded flows (``_has_only_flows``)
        absent      no pod is isolated, and no flow is recorded

    All methods block and raise OSError. Only one thread may call them at a time.
    """

    def __init__(self, bridge: str, support: KernelSupport) -> None:
        self._support, self._skeleton = support, _skeleton(bridge, support)
        self._families = tuple(PODS) if support.bridge else ("inet",)
        # The socket stays open: closing waits until the kernel has freed what the last transaction removed.
        self._kernel = NftSocket()
        # What the kernel has.
        self._written: Ruleset | None = None  # None: not known
        self._chains: dict[str, _Chains] = {}  # by the name of each written policy
        self._has_only_flows = False  # the table has no policies, and stays for its recorded flows
        self._intact_at = b""  # nftables' change counter when ``difference`` last found nothing
        # Dropped packets.
        self._last_counts = Counter[tuple[Direction, int]]()  # the kernel's counters as last read, by pod
        self.denied: dict[tuple[str, Direction], int] = {}
        """The last result of ``denied_packets``. It is only replaced, so any thread may read it."""

    def __str__(self) -> str:
        return f"the nftables table {POLICY_TABLE}"

    def close(self) -> None:
        """Close the netlink socket. The tables stay in the kernel."""
        self._kernel.close()

    def write(self, wanted: Ruleset, from_scratch: bool = False) -> None:
        """Make the kernel enforce this ruleset. ``from_scratch``: replace the tables instead of updating
        them.
        """
        if self._written is not None and (from_scratch or _counted_pods_differ(self._written, wanted)):
            self.denied_packets()  # adds the counters to ``denied``, before this write removes some
        before = None if from_scratch else self._written
        self._written = None  # stays None if a write fails
        if not _isolates(wanted):
            # The new state is "only flows" or "absent".
            may_have_rules = before is None or _isolates(before)
            if may_have_rules or self._has_outlived_its_flows():
                self._keep_only_flows()
            self._chains = {}
        elif before is None or not _isolates(before):
            self._replace(wanted)
        else:
            try:
                self._kernel.change(self._changes(before, wanted))
            except OSError as error:
                log.warning("%s could not be updated (%s); replacing it", self, error.strerror)
                self._replace(wanted)
        self._written = wanted
        for direction, pod in list(self._last_counts):  # the kernel has counters only for isolated pods
            if pod not in wanted.isolated[direction]:
                del self._last_counts[direction, pod]

    def denied_packets(self) -> dict[tuple[str, Direction], int]:
        """The packets dropped since the daemon's start, by the namespace of the isolated pod.

        Counts outlast the namespace's pods, because a Job may end between two scrapes.
        """
        if self._written is None:
            return self.denied
        counts, namespaces = pods_denied.read_counts(self._kernel), self._written.namespaces
        denied = Counter(self.denied)
        for (direction, pod), count in counts.items():
            if pod in namespaces:
                denied[namespaces[pod], direction] += max(0, count - self._last_counts[direction, pod])
        present = set(namespaces.values())
        # Of the namespaces that are gone, only the latest are kept.
        current = [(namespace, direction) for namespace, direction in denied if namespace in present]
        former = [
            (namespace, direction)
            for (namespace, direction), count in denied.items()
            if count and namespace not in present
        ]
        self.denied = {key: denied[key] for key in (*former[-MAX_FORMER_COUNTS:], *current)}
        self._last_counts = counts
        return self.denied

    def difference(self) -> str:
        """What another process has done to the tables, as a clause; "" if nothing.

        This compares only the number of rules. It runs often, because kube-proxy changes its own tables all
        the time, and reading the sets could take long.
        """
        if self._written is None or not _isolates(self._written):
            return ""
        generation = self._kernel.generation()
        if generation == self._intact_at:
            return ""
        expected = sum(message.kind == nfnetlink.NEWRULE for message in self._skeleton)
        expected += sum(chains.rule_count + len(chains.dispatch) for chains in self._chains.values())
        found = sum(
            len(self._kernel.dump(nfnetlink.GETRULE, nfnetlink.FAMILIES[family], _IN_TABLE))
            for family in self._families
        )
        if found != expected:
            return "had other rules" if found else "was removed"
        self._intact_at = generation
        return ""

    def _flows(self) -> list[Message]:
        """The requests that add the currently recorded flows to a new table."""
        try:
            return pods_denied.copy_flows(self._kernel) if self._support.recording else []
        except OSError as error:
            log.warning("the denied connections cannot be read: %s", error)
            return []

    def _restore_flows(self, flows: list[Message]) -> None:
        """Add the flows in their own transaction, so that policies never depend on them."""
        try:
            self._kernel.change(flows)
        except OSError as error:
            log.warning("the earlier denied connections are lost: %s", error)

    def _has_outlived_its_flows(self) -> bool:
        return self._has_only_flows and not self._flows()

    def _keep_only_flows(self) -> None:
        """Replace the tables by one with only the recorded flows, or remove them if there are no flows."""
        flows = self._flows()
        if flows:
            tables = [command for family in self._families for command in nft.removal(POLICY_TABLE, family)]
            tables.append(nft.table("add", POLICY_TABLE))
            self._kernel.change([*nft.encode(tables), *pods_denied.create_requests()])
            self._restore_flows(flows)
        else:
            remove_policy_tables()
        self._has_only_flows = bool(flows)

    def _replace(self, wanted: Ruleset) -> None:
        """Recreate the tables in one transaction, and keep their recorded flows.

        The skeleton comes last, because its rules refer to the buckets and to the sets of isolated pods.
        """
        self._chains, self._last_counts = {}, Counter()
        tables = [
            command
            for family in self._families
            for command in nft.whole_table(POLICY_TABLE, (), (), family=family)
        ]
        buckets = [f"{direction}-{digit}" for direction in DIRECTIONS for digit in _BUCKETS]
        chains = nft.contents(POLICY_TABLE, map(nft.Chain, [*DIRECTIONS, *buckets]), ())
        flows = self._flows()
        self._kernel.change([*nft.encode([*tables, *chains]), *self._changes(None, wanted), *self._skeleton])
        self._restore_flows(flows)

    def _changes(self, before: Ruleset | None, wanted: Ruleset) -> list[Message]:
        """The requests that turn ``before`` into ``wanted``. This also updates ``_chains``.

        Sets and chains are added before the rules that use them, and removed after them.
        """
        # 1. Create and update the sets.
        old_sets = _sets(before, except_shared_with=wanted) if before is not None else {}
        new_sets = _sets(wanted, except_shared_with=before)
        old_policies = before.policies if before is not None else {}
        messages = [
            message
            for name, new in new_sets.items()
            if new.family == _INET or self._support.bridge
            for message in _set_changes(name, old_sets.get(name), new)
        ]
        # 2. Add the chains of new policies. A changed policy has a new name, so it is removed and added.
        added, removed = wanted.policies.keys() - old_policies, old_policies.keys() - wanted.policies
        for name in added:
            self._chains[name], creation = _chains_of(name, wanted.policies[name])
            messages += creation
        obsolete = [self._chains.pop(name) for name in removed]
        # 3. Update the buckets. A bucket that loses a policy is flushed, and gets its other jumps again.
        rewritten = {chains.bucket for chains in obsolete}
        messages += map(_flush, rewritten)
        for name, chains in self._chains.items():
            if name in added or chains.bucket in rewritten:
                messages += chains.dispatch
        # 4. Delete the chains and sets that no rule uses any more.
        for chain in (chain for chains in obsolete for chain in chains.names):
            messages += [
                _flush(chain),
                Message(DELCHAIN, _INET, _IN_TABLE + text(nfnetlink.CHAIN_NAME, chain), flags=0),
            ]
        for name in old_sets.keys() - new_sets:
            the_set = nfnetlink.named_set(POLICY_TABLE, name)
            messages.append(Message(_DELSET, old_sets[name].family, the_set, flags=0))
        return messages


def _isolates(ruleset: Ruleset) -> bool:
    return any(ruleset.isolated.values())


def _counted_pods_differ(before: Ruleset, after: Ruleset) -> bool:
    """Whether other pods have counters of dropped packets, or the pods belong to other namespaces."""
    return before.namespaces != after.namespaces or before.isolated != after.isolated


def _sets(ruleset: Ruleset, except_shared_with: Ruleset | None) -> dict[str, _Set]:
    """The nftables sets of a ruleset by name, without the pod and port sets that are the same in both.

    These sets are always included:

        isolated-Egress-v4   the isolated pods, for the base chains
        denied-Egress-v4     the same pods, each with a counter of its dropped packets
        isolated-Egress      their veths, in the bridge table

    The same goes for Ingress, and for -v6.
    """
    other = except_shared_with
    of_other = {**other.pod_sets, **other.port_sets} if other is not None else {}
    isolated = {f"isolated-{direction}": pods for direction, pods in ruleset.isolated.items()}
    kinds = (ruleset.pod_sets, _POD_KEYS), (isolated, _POD_KEYS), (ruleset.port_sets, _PORT_KEYS)
    found = {
        f"{name}-v{version}": _Set(_INET, key, members)
        for sets, keys in kinds
        for name, members in sets.items()
        if of_other.get(name) is not members  # an unchanged set is the same object
        for version, key in keys.items()
    }
    for direction, pods in ruleset.isolated.items():
        denied = pods_denied.chain_for(direction)  # these sets are named after that chain
        for version, key in _POD_KEYS.items():
            found[f"{denied}-v{version}"] = _Set(_INET, key, pods, has_counters=True)
    for direction, veths in ruleset.isolated_veths.items():
        found[f"isolated-{direction}"] = _Set(nfnetlink.FAMILIES["bridge"], _VETH_KEY, veths)
    return found


def _set_changes(name: str, old: _Set | None, new: _Set) -> Iterator[Message]:
    the_set = nfnetlink.named_set(POLICY_TABLE, name)
    if old is None:
        key = number(_KEY_TYPE, new.key.type) + number(_KEY_LENGTH, new.key.length)
        description = key + number(nfnetlink.SET_ID, 0)
        if new.key is _VETH_KEY:  # lets `nft list` show the names
            description += attribute(_USERDATA, _HOST_BYTE_ORDER)
        if new.has_counters:
            description += pods_denied.WITH_COUNTERS
        yield Message(NEWSET, new.family, the_set + description)
    former = old.members if old is not None else frozenset()
    for verb, members in ((DELSETELEM, former - new.members), (NEWSETELEM, new.members - former)):
        if members:
            yield from nfnetlink.change_elements(verb, new.family, the_set, new.key.elements(members))


def _flush(chain: str) -> Message:
    """The request that deletes all rules of a chain."""
    return Message(DELRULE, _INET, _IN_TABLE + text(nfnetlink.RULE_CHAIN, chain), flags=0)


def _in_set(end: str, name: str) -> list[Expression]:
    """For each IP version, the condition that ``end`` ("saddr" or "daddr") is in this set of pods."""
    return [match(field(protocol, end), f"@{name}-v{version}") for version, protocol in PROTOCOLS.items()]


def _skeleton(bridge: str, support: KernelSupport) -> list[Message]:
    """The base chains and the jumps to the buckets, which never change."""
    rules: list[nft.Rule] = [
        (direction, "", [jump(f"{direction}-{digit}")]) for direction in DIRECTIONS for digit in _BUCKETS
    ]
    is_established = match(bits(connection("state"), _ESTABLISHED_OR_RELATED), 0, "!=")
    for chain, direction in _HOOKS:
        rules.append((chain.name, "", [is_established, ACCEPT]))
        if chain.hook == "input":
            rules += [(chain.name, "", [*conditions, ACCEPT]) for conditions in _LINK_CONTROL]
        else:
            bridged = [*_MLD_OR_NEIGHBOUR_DISCOVERY, _NOT_ROUTED]
            rules.append((chain.name, "bridged neighbour discovery", [*bridged, ACCEPT]))
        for isolated in _in_set(SUBJECT[direction], f"isolated-{direction}"):
            rules.append((chain.name, "", [isolated, jump(direction)]))
    # After the buckets: no policy has accepted the packet. Merely looking its pod up in a set counts it.
    for direction in DIRECTIONS:
        denied = pods_denied.chain_for(direction)
        rules += [
            (direction, "count for the pod", [lookup]) for lookup in _in_set(SUBJECT[direction], denied)
        ]
        if support.recording:
            rules.append((direction, "", [jump(denied)]))
        rules.append((direction, "no policy allows it", [{"counter": None}, DROP]))
    unicast = nft.contents(POLICY_TABLE, (chain for chain, _ in _HOOKS), rules)
    recording = pods_denied.create_requests() if support.recording else []
    return [*recording, *nft.encode([*unicast, *_multicast(bridge, support)])]


def _multicast(bridge: str, support: KernelSupport) -> list[nft.Command]:
    """The chains that drop isolated pods' multicast and broadcast, except ARP and ``_LINK_CONTROL``."""
    chains = [nft.Chain("multicast")]
    rules: list[nft.Rule] = [("multicast", "", [match(meta("protocol"), "arp"), ACCEPT])]
    rules += [("multicast", "", [*conditions, ACCEPT]) for conditions in _LINK_CONTROL]
    rules.append(("multicast", "isolated pods have no multicast", [{"counter": None}, DROP]))
    is_group = match({"&": [field("ether", "daddr"), _GROUP_BIT]}, _GROUP_BIT)
    if not support.bridge:  # the forward hook does not know the veths
        chains.append(nft.Chain("bridged", "forward", "filter", 9))
        rules.append(("bridged", "", [is_group, match(meta("iifname"), bridge), jump("multicast")]))
        return nft.contents(POLICY_TABLE, chains, rules)
    for chain, direction, veth in _BRIDGE_HOOKS:
        chains.append(chain)
        is_isolated = match(meta(veth), f"@isolated-{direction}")
        rules.append((chain.name, "", [is_group, is_isolated, jump("multicast")]))
    return nft.contents(POLICY_TABLE, chains, rules, family="bridge")


def _chains_of(name: str, policy: CompiledPolicy) -> tuple[_Chains, list[Message]]:
    """The chains of one policy, and the requests that create them.

    For example, if the first rule has ports and the second has none:

        the bucket     if the subject is in the policy's set of pods: jump to NAME
        NAME           if the port is in the first rule: jump to NAME-0
                       if the peer is in the second rule: accept
        NAME-0         if the peer is in the first rule: accept
    """
    names, rules = [name], []
    for position, rule in enumerate(policy.rules):
        peers_chain = name
        if rule.ports:
            peers_chain = f"{name}-{position}"
            names.append(peers_chain)
            alternatives = (conditions for port in rule.ports for conditions in _port_conditions(port))
            rules += [(name, "", [*conditions, jump(peers_chain)]) for conditions in alternatives]
        peers = _peer_conditions(rule, policy.direction)
        rules += [(peers_chain, "", [*conditions, ACCEPT]) for conditions in peers]
    subjects = _in_set(SUBJECT[policy.direction], policy.subjects)
    bucket = f"{policy.direction}-{name[-1]}"  # a name ends with a hex digest, so this spreads them
    dispatch: list[nft.Rule] = [(bucket, policy.key, [subject, jump(name)]) for subject in subjects]
    chains = _Chains(tuple(names), len(rules), bucket, nft.encode(nft.contents(POLICY_TABLE, (), dispatch)))
    return chains, nft.encode(nft.contents(POLICY_TABLE, map(nft.Chain, names), rules))


def _peer_conditions(rule: AllowRule, direction: Direction) -> Iterator[list[Expression]]:
    """The conditions of each nftables rule that matches some peers."""
    for peer in rule.peers:
        if not isinstance(peer, AddressRange):  # the name of a set of pods
            yield from ([in_set] for in_set in _in_set(_PEER[direction], peer))
            continue
        version = peer.first.version
        end = field(PROTOCOLS[version], _PEER[direction])
        conditions = [match(end, {"range": [str(peer.first), str(peer.last)]})]
        # The range may contain addresses of nodes that the rule does not allow.
        if rule.excludes_own_node:
            conditions.append(_LEAVES_NODE)
        if rule.excluded_nodes:
            conditions.append(match(end, f"@{rule.excluded_nodes}-v{version}", "!="))
        yield conditions


def _port_conditions(port: PortRange | NamedPort) -> list[list[Expression]]:
    """The conditions of each nftables rule that matches this port.

    A named port's number can differ between pods, so the pair of address and port is looked up in a set.
    """
    protocol, destination_port = match(meta("l4proto"), port.protocol), field("th", "dport")
    if isinstance(port, PortRange):
        return [[protocol, match(destination_port, {"range": [port.first, port.last]})]]
    return [
        [
            protocol,
            match({"concat": [field(name, "daddr"), destination_port]}, f"@{port.destinations}-v{version}"),
        ]
        for version, name in PROTOCOLS.items()
    ]
