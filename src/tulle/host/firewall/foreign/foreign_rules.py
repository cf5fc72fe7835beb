"""Models other firewalls' rules, in one form for nftables and legacy iptables, and evaluates packets against
them.

A ``ForeignTable`` has chains of ``ForeignRule`` values, each with its ``Condition`` values and a ``Verdict``.
A ``Packet`` gives only some fields, so it stands for many packets, such as "any new TCP connection to port
53". A match therefore has three results: True, False, or None for "unknown, or only some of these packets".
Only common conditions are understood, and all others always give None.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import StrEnum, auto
from fnmatch import fnmatchcase
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import NamedTuple

COMMENT_PREFIX = "tulle: "
"""The beginning of the comments of tulle's rules in chains of other processes."""


class Field(StrEnum):
    """What a condition compares, by its name in nftables."""

    INCOMING = "iifname"
    OUTGOING = "oifname"
    INCOMING_BRIDGE = "ibrname"
    OUTGOING_BRIDGE = "obrname"
    FAMILY = "nfproto"
    PROTOCOL = "l4proto"
    SOURCE = "saddr"
    DESTINATION = "daddr"
    PORT = "dport"
    TRACKED_PORT = "ct proto-dst"
    STATE = "ct state"
    TCP_FLAGS = "tcp flags"
    MARK = "mark"
    REVERSE_PATH = "fib saddr . iif"
    """It is "valid" if the route back to the source uses the incoming interface."""
    REVERSE_PATH_BY_MARK = "fib saddr . mark . iif"
    UNSELECTIVE = "unselective"
    """A condition that selects neither clients nor services, such as a rate limit or "for this host"."""
    RATE = "rate"
    """A limit on packets or connections. It is unknown whether it matches below or above the limit."""
    CLIENT_LIST = "client list"
    """The client is in a list that tulle does not read, such as an ipset."""
    OTHER = "other"  # a condition that is not understood


class Verdict(StrEnum):
    """What a rule does with a matching packet.

    ``DROP`` includes rejects. ``NONE``: the rule has another action, or none. In one of tulle's own rules,
    ``NONE`` always means that the rule sets the packet mark ``marks.AWAITS_ROUTING``, which gets a published
    port's packets through the other firewall's reverse-path check.
    """

    ACCEPT = auto()
    DROP = auto()
    RETURN = auto()
    JUMP = auto()
    GOTO = auto()
    LOG = auto()
    NONE = auto()


class Mark(NamedTuple):
    value: int
    mask: int


Value = str | range | Mark
"""Addresses and ports are ranges of numbers. An interface name can end with ``*``."""
Packet = Mapping[Field, Value]
"""The known fields of a sample packet. A missing field may have any value."""
ANY_UPLINK = "any uplink"
"""An interface name for a sample packet. It stands for any interface but loopback."""
FAMILIES_OF: Mapping[Value, tuple[str, ...]] = {"ipv4": ("ip", "inet"), "ipv6": ("ip6", "inet")}
"""The families of the tables that see the packets of an IP version."""
UNLISTED = {4: "198.19.255.254", 6: "2001:2::fffe"}
"""By IP version, an address that no allowlist has, because its range is reserved for benchmarks."""


def addresses(network: IPv4Network | IPv6Network) -> range:
    return range(int(network.network_address), int(network.broadcast_address) + 1)


def subnet_of(span: range) -> IPv4Network | IPv6Network:
    """The smallest subnet with these addresses. Numbers of up to 32 bits are IPv4 addresses."""
    last = ip_address(span[-1])
    host_bits = (span[0] ^ span[-1]).bit_length()  # from the first bit in which the two ends differ
    return ip_network((last, last.max_prefixlen - host_bits), strict=False)


def single(number: int) -> range:
    return range(number, number + 1)


class Condition(NamedTuple):
    """One test of a rule: ``field`` has one of the ``values``, or none of them if ``negated``.

    For a named set of addresses, ``values`` is empty, and ``lookup`` asks the kernel whether the set has an
    address.
    """

    field: Field
    values: tuple[Value, ...] = ()
    negated: bool = False
    lookup: Callable[[int], bool] | None = None

    def matches(self, packet: Packet) -> bool | None:
        """Whether the packet meets the condition. None: unknown, or only for some of the packets."""
        actual = packet.get(self.field)
        if actual is None:
            return None
        if self.lookup is not None:
            if isinstance(actual, range) and actual == single(actual.start):
                is_in_set = self.lookup(actual.start)
                return not is_in_set if self.negated else is_in_set
            return None  # only single addresses can be looked up
        results = {_covers(value, actual) for value in self.values}
        if True in results:
            return not self.negated
        if None in results:
            return None
        return self.negated  # the field certainly has none of the values


UNKNOWN, UNSELECTIVE = Condition(Field.OTHER), Condition(Field.UNSELECTIVE)
RATE_LIMIT = Condition(Field.RATE)
REVERSE_PATHS = Field.REVERSE_PATH, Field.REVERSE_PATH_BY_MARK


def reverse_path(is_valid: bool, uses_mark: bool) -> Condition:
    field = Field.REVERSE_PATH_BY_MARK if uses_mark else Field.REVERSE_PATH
    return Condition(field, ("valid",), negated=not is_valid)


def _covers(value: Value, actual: Value) -> bool | None:
    """Whether a rule's ``value`` matches the packets' ``actual`` value; None: unknown, or only partly."""
    if actual == ANY_UPLINK:
        return False if value == "lo" else None
    if isinstance(value, str) and isinstance(actual, str):
        return fnmatchcase(actual, value)
    if isinstance(value, range) and isinstance(actual, range):
        if value.start <= actual.start and actual.stop <= value.stop:
            return True
        if value.stop <= actual.start or actual.stop <= value.start:
            return False
    return None


class ForeignRule(NamedTuple):
    """A rule of another firewall: its conditions and its verdict.

    ``target``: the chain of a jump or goto. ``handle``: identifies the rule, by its nftables handle or, in
    legacy iptables, by its text.

    A verdict map or a concatenation becomes several rules with the same handle.
    """

    conditions: tuple[Condition, ...]
    verdict: Verdict
    target: str = ""
    comment: str = ""
    handle: str = ""

    @property
    def is_ours(self) -> bool:
        return self.comment.startswith(COMMENT_PREFIX)

    @property
    def meaning(self) -> tuple[frozenset[Condition], Verdict, str]:
        """The parts of the rule that survive if a tool saves and loads it correctly, for comparisons."""
        return frozenset(self.conditions), self.verdict, self.comment

    def matches(self, packet: Packet) -> bool | None:
        """Whether all conditions match. None: unknown, or only for some of the packets."""
        result: bool | None = True
        for condition in self.conditions:
            matches = condition.matches(packet)
            if matches is False:
                return False
            if matches is None:
                result = None
        return result


class BaseChain(NamedTuple):
    """A chain with a netfilter hook."""

    name: str
    hook: str
    has_drop_policy: bool


class Place(NamedTuple):
    """A position in a chain, not counting tulle's rules. It can also be the end of the chain."""

    chain: str
    position: int


class ForeignTable:
    """Another firewall's table, against which packets can be evaluated.

    ``chains`` has all rules, including tulle's. ``rules`` and the evaluation leave tulle's rules out.
    """

    def __init__(
        self,
        family: str,
        name: str,
        base_chains: Sequence[BaseChain],
        chains: Mapping[str, Sequence[ForeignRule]],
    ) -> None:
        self.family, self.name, self.base_chains, self.chains = family, name, base_chains, chains
        self._rules = {chain: [rule for rule in rules if not rule.is_ours] for chain, rules in chains.items()}

    def rules(self, chain: str) -> Sequence[ForeignRule]:
        """The rules of a chain, without tulle's."""
        return self._rules.get(chain, ())

    def reachable(self, chain: str) -> Iterator[tuple[Place, ForeignRule]]:
        """The rules of a chain, and of all chains that it calls."""
        seen, pending = {chain}, [chain]
        while pending:
            current = pending.pop()
            for position, rule in enumerate(self.rules(current)):
                yield Place(current, position), rule
                if rule.target and rule.target not in seen:
                    seen.add(rule.target)
                    pending.append(rule.target)

    def fingerprint(self) -> int:
        """A hash that stays the same as long as the table's rules do."""
        rules = (
            (chain, rule.handle, rule.verdict, *((each.values, each.negated) for each in rule.conditions))
            for chain, rules in self.chains.items()
            for rule in rules
        )
        return hash((self.family, self.name, *self.base_chains, *rules))

    def is_unsafe_to_save(self, chain: str) -> bool:
        """Whether tulle's rules in a chain have a form that the table's tool may misread. For subclasses."""
        return False

    def chain_name(self, chain: str) -> str:
        """The chain's full name, for messages."""
        return f"{self.family} {self.name} {chain}"

    def rule_name(self, place: Place) -> str:
        """A description by which the user can find the rule, for messages."""
        handle = self.rules(place.chain)[place.position].handle
        return f"the rule with handle {handle} in `nft -a list chain {self.chain_name(place.chain)}`"

    def dropping_rule(self, chain: str, packet: Packet, accepts: frozenset[Place]) -> Place | None:
        """The rule that certainly drops these packets, or None.

        ``accepts``: the places before which tulle has its own accept rule. A rule there counts as accepting.
        """
        result = self._evaluate(chain, packet, accepts)
        return result if isinstance(result, Place) else None

    def drops(self, base: BaseChain, packet: Packet) -> bool:
        """Whether a rule or the chain's policy certainly drops these packets. tulle's rules are ignored."""
        result = self._evaluate(base.name, packet, frozenset())
        return isinstance(result, Place) or (base.has_drop_policy and result is Verdict.RETURN)

    def _evaluate(self, chain: str, packet: Packet, accepts: frozenset[Place]) -> Place | Verdict:
        """Follow the packets through a chain and the chains that it calls.

        The result is one of these:

        - A ``Place``: the rule there certainly drops them.
        - ACCEPT: a rule may accept them. A partial or unknown match is enough for that.
        - RETURN: they may leave the chain without a verdict.
        """
        may_return = False  # a rule so far may have made the packets leave this chain
        for position, rule in enumerate(self.rules(chain)):
            place, matches = Place(chain, position), rule.matches(packet)
            if matches is False:
                continue
            # What happens to the packets that match: the called chain's result, or the rule's own verdict.
            result = self._evaluate(rule.target, packet, accepts) if rule.target else rule.verdict
            if result is Verdict.ACCEPT or place in accepts:
                return Verdict.ACCEPT
            if result is Verdict.RETURN:
                if rule.verdict is Verdict.JUMP:
                    continue  # back from the called chain
                may_return = True  # a return, or the end of a goto's chain
            if matches is None or result in (Verdict.LOG, Verdict.NONE):
                continue  # the packets, or some of them, go on to the next rule
            # Only drops are left, and the rule matches all the packets.
            if may_return:  # the packets may have left the chain by now, so no drop is certain
                break
            if not isinstance(result, Place):  # this rule itself drops
                return place
            # The called chain drops. Report the rule whose conditions have selected the packets.
            inner_drop = self.rules(result.chain)[result.position]
            is_selected_by_jump = rule.conditions and not inner_drop.conditions
            return place if is_selected_by_jump else result
        return Verdict.RETURN
