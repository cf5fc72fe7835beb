"""Finds the input rules of the host's own firewall that restrict a published port, such as `ufw deny 8080`.

A published port is forwarded, so input chains never see its clients. tulle therefore evaluates these chains
itself, without I/O. ``restrictions`` returns the clients that they would admit, and
``firewall/restricted_ports.py`` forwards only those.

A rule *names* a port if it matches that port number explicitly. An *unknown client* has an address that no
allowlist contains. A chain restricts a port in two cases:

- A rule that names the port drops an unknown client.
- A rule that names the port accepts a list of sources or interfaces, and the chain drops other clients.

A default deny alone never restricts a port, because publishing the port is the user's request. Rate limits
are ignored, and so are *bans*, which drop certain sources. A ban applies only if the port is restricted
anyway and the ban names it, as in `ufw deny from ADDRESS to any port 8080`.

A condition that tulle cannot evaluate fails closed: its rule admits nobody, but can still deny the port.

Rules compare only a few ranges of ports and addresses, and a few interface names. The bounds of these ranges
cut all ports and addresses into *segments*, within which all packets have the same fate. So it is enough to
evaluate one sample packet for each segment. A sample ``Packet`` has only some fields, so ``matches`` returns
True, False, or None if the result is unknown or depends on another field. A condition with a ``lookup`` tests
a *named set* of nftables, whose addresses tulle cannot list.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from ipaddress import IPv4Address, IPv6Address, ip_address, summarize_address_range
from itertools import pairwise
from typing import NamedTuple

from tulle.host.firewall.foreign.foreign_rules import (
    FAMILIES_OF,
    UNLISTED,
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Packet,
    Verdict,
    single,
)
from tulle.networks.port_ranges import PortRange
from tulle.text import some_of

ADDRESS_TYPES: Mapping[int, type[IPv4Address | IPv6Address]] = {4: IPv4Address, 6: IPv6Address}
ALL_ADDRESSES = {4: range(1 << 32), 6: range(1 << 128)}
ANY_INTERFACE = "*"
_MAX_NAMED_PORTS = 32_767
"""A rule for a longer range, such as 1024 to 65535, is a default and names no port."""
_UNSELECTIVE = Field.UNSELECTIVE, Field.RATE  # conditions that select neither clients nor services
_UFW_DEFAULT = "ufw-skip-to-policy-", "ufw6-skip-to-policy-"
"""These chains are ufw's default deny without logging. Its after.rules send some noisy ports there, such as
445. Such a rule does not count as naming the port.
"""


class Admitted(NamedTuple):
    """The ``sources`` that may connect through an ``interface`` to the host's addresses in ``destinations``.

    Addresses are ranges of numbers. An interface name can end with ``*``.
    """

    interface: str
    destinations: range
    sources: tuple[range, ...]


class Restriction(NamedTuple):
    """Who may use some ports over one IP version, according to the input ``chains`` with these names.

    The first entry of ``admitted`` that matches a packet's interface and destination applies. The last entry
    matches every packet.

    ``is_incomplete``: the chains may admit further clients by a condition that tulle cannot evaluate or
    express, such as a named set. The ports stay closed to these clients.
    """

    ports: PortRange
    version: int
    admitted: tuple[Admitted, ...]
    chains: tuple[str, ...]
    is_incomplete: bool = False

    def __str__(self) -> str:
        clients = [client for entry in self.admitted for client in self._shown(entry)]
        who = f"only {some_of(clients)}" if clients else "no client"
        return f"{' and '.join(self.chains)} admits {who}"

    def _shown(self, entry: Admitted) -> Iterator[str]:
        where = "" if entry.interface == ANY_INTERFACE else f" on {entry.interface}"
        if entry.destinations != ALL_ADDRESSES[self.version]:
            where += f" at {next(self._subnets(entry.destinations))}"
        elif entry is self.admitted[-1] and len(self.admitted) > 1:
            where = " elsewhere"
        if entry.sources == (ALL_ADDRESSES[self.version],):
            yield f"clients{where}"
        else:
            yield from (subnet + where for span in entry.sources for subnet in self._subnets(span))

    def _subnets(self, span: range) -> Iterator[str]:
        kind = ADDRESS_TYPES[self.version]
        for subnet in summarize_address_range(kind(span[0]), kind(span[-1])):
            yield str(subnet[0] if subnet.num_addresses == 1 else subnet)

    def admits(self, client: int, interface: str, destination: int) -> bool:
        """Whether a client's packets are forwarded if they arrive through this interface."""
        entry = next(
            entry
            for entry in self.admitted
            if fnmatchcase(interface, entry.interface) and destination in entry.destinations
        )
        return any(client in span for span in entry.sources)


def restrictions(tables: Sequence[ForeignTable], published: Iterable[PortRange]) -> list[Restriction]:
    """The restrictions of these ports. Ports that all clients may use have none."""
    chains = [
        _InputChain(table, base)
        for table in tables
        for base in table.base_chains
        if base.hook == "input" and table.family in ("ip", "ip6", "inet")
    ]
    named = {span for chain in chains for rule in chain.all_rules() for span in _named_ports(rule)}
    found: list[Restriction] = []
    for protocol, first, last in sorted(set(published)):
        for numbers in _segments(range(first, last + 1), named):
            if any(numbers[0] in span for span in named):
                ports = PortRange(protocol, numbers[0], numbers[-1])
                found += filter(None, (_restriction(chains, ports, version) for version in (4, 6)))
    return found


class _Sources:
    """All source addresses of an IP version, cut into segments.

    A set of sources is an integer, with one bit for each segment. ``all`` has all bits. ``unlisted`` has the
    bit of an address that no allowlist contains, which stands for an unknown client.
    """

    def __init__(self, rules: Iterable[ForeignRule], version: int) -> None:
        self._version = version
        self._segments = _segments(ALL_ADDRESSES[version], _spans(rules, Field.SOURCE, version))
        self._starts = [segment.start for segment in self._segments]
        self.all = (1 << len(self._segments)) - 1
        unlisted_segment = bisect_right(self._starts, int(ip_address(UNLISTED[version]))) - 1
        self.unlisted = 1 << unlisted_segment

    def selected(self, condition: Condition) -> int:
        """The set of the sources that meet a condition. A list that tulle does not read counts as empty."""
        mask = 0
        for span in _of_version(condition, self._version):
            first, end = bisect_left(self._starts, span.start), bisect_left(self._starts, span.stop)
            mask |= (1 << end) - (1 << first)  # the bits from ``first`` to ``end - 1``
        return (self.all & ~mask) if condition.negated else mask

    def spans(self, mask: int) -> tuple[range, ...]:
        """The address ranges of a set of sources, with adjacent segments joined."""
        joined: list[range] = []
        for segment in (each for bit, each in enumerate(self._segments) if mask & (1 << bit)):
            if joined and joined[-1].stop == segment.start:
                joined[-1] = range(joined[-1].start, segment.stop)
            else:
                joined.append(segment)
        return tuple(joined)


class _Outcome(NamedTuple):
    """What a chain does with each source, as bit masks of ``_Sources``.

    A source that is in none of the masks is dropped by a rule that does not name the port, such as a default
    deny.
    """

    accepted: int = 0
    returned: int = 0  # leaves the chain without a verdict
    denied: int = 0  # dropped by a rule that names the port, or after a jump that names it
    doubted: int = 0  # the part of ``denied`` that depends on a condition which cannot be evaluated


class _Visit(NamedTuple):
    """A chain, with what the jumps to it have already required of a packet."""

    chain: str
    names_port: bool
    clients: list[Condition]  # the conditions that only some clients meet


class _InputChain:
    """A base chain and the chains that it calls, without the rules that never restrict a port."""

    def __init__(self, table: ForeignTable, base: BaseChain) -> None:
        self.table, self._base, self.name = table, base, table.chain_name(base.name)
        self._rules: dict[str, list[ForeignRule]] = {}
        for place, rule in table.reachable(base.name):
            if rule.verdict not in (Verdict.LOG, Verdict.NONE) and not _is_ban(rule):
                self._rules.setdefault(place.chain, []).append(rule)

    def all_rules(self) -> Iterator[ForeignRule]:
        return (rule for rules in self._rules.values() for rule in rules)

    def outcome(self, packet: Packet, sources: _Sources) -> _Outcome:
        """Evaluate a packet for all sources at once. In the result, the chain's policy has been applied."""

        def walk(chain: str, pending: int, jump_names_port: bool) -> _Outcome:
            """Evaluate one chain for the sources in ``pending``, which have no verdict yet."""
            accepted = returned = denied = doubted = 0
            for rule in self._rules.get(chain, ()):
                names_port = jump_names_port or _names_port(rule, packet)
                matched, unknown = _match(rule, packet, sources)
                matched &= pending
                if not matched:
                    continue
                if rule.target:  # a jump or a goto
                    result = walk(rule.target, matched, names_port)
                else:
                    result = _Outcome(
                        accepted=matched if rule.verdict is Verdict.ACCEPT else 0,
                        returned=matched if rule.verdict is Verdict.RETURN else 0,
                        denied=matched if rule.verdict is Verdict.DROP and names_port else 0,
                    )
                handled = matched  # the sources that do not simply continue with the next rule
                if _looks_up_destination(rule):  # the set may lack this address, so only its drops apply
                    handled &= ~(result.accepted | result.returned)
                    result = result._replace(accepted=0, returned=0)
                if unknown:
                    result, handled = _despite(
                        unknown, result, rule.verdict is Verdict.RETURN and not names_port
                    )
                accepted |= result.accepted
                denied |= result.denied
                doubted |= result.doubted
                pending &= ~handled
                if rule.verdict is Verdict.JUMP:  # what the called chain returns continues in this chain
                    pending |= result.returned
                else:  # a return or a goto
                    returned |= result.returned
            return _Outcome(accepted, returned | pending, denied, doubted)

        accepted, returned, denied, doubted = walk(self._base.name, sources.all, jump_names_port=False)
        if not self._base.has_drop_policy:
            accepted |= returned
        return _Outcome(accepted & ~denied, 0, denied, doubted)

    def has_inexpressible_clients(self, packet: Packet) -> bool:
        """Whether the chain may accept this packet by a condition that a ``Restriction`` cannot express."""
        # An allowlist selects clients by a named set, or by something other than source and interface.
        if any(
            condition.lookup is not None or condition.field not in (Field.SOURCE, Field.INCOMING)
            for clients in self.allowlists(packet)
            for condition in clients
        ):
            return True
        # A rule may let the packet pass if its destination is in a named set.
        return any(
            _looks_up_destination(rule) and rule.verdict is not Verdict.DROP
            for rule in self.all_rules()
            if rule.matches(packet) is not False
        )

    def allowlists(self, sample: Packet) -> Iterator[list[Condition]]:
        """Find the port's allowlists: the rules that name it, and let only some clients pass.

        ``sample`` is a packet to the port, without a source or an interface. For each such rule, yield the
        conditions that select its clients, including the conditions of the jumps to its chain.
        """
        visits = [_Visit(self._base.name, names_port=False, clients=[])]
        for visit in visits:  # the loop appends to the list
            for rule in self._rules.get(visit.chain, ()):
                if rule.matches(sample) is False:
                    continue
                names_port = visit.names_port or _names_port(rule, sample)
                clients = visit.clients + [each for each in rule.conditions if _selects_clients(each, sample)]
                if rule.target and (called := _Visit(rule.target, names_port, clients)) not in visits:
                    visits.append(called)
                elif rule.verdict is Verdict.DROP:
                    # A drop is an allowlist only if it is negated, as in `! -s LAN -j DROP`.
                    clients = [each for each in clients if each.negated and each.field is not Field.INCOMING]
                if names_port and clients and not rule.target:
                    yield clients


def _match(rule: ForeignRule, packet: Packet, sources: _Sources) -> tuple[int, set[Field]]:
    """Return the sources that a rule may match, and the fields of its conditions that cannot be evaluated.

    A named set or another list of clients counts as empty. ``outcome`` handles a named set of destinations.
    """
    matched, unknown = sources.all, set[Field]()
    for condition in rule.conditions:
        if condition.field in (Field.SOURCE, Field.CLIENT_LIST):
            matched &= sources.selected(condition)
        elif condition.lookup is not None:
            continue
        elif (matches := condition.matches(packet)) is False:
            return 0, set()
        elif matches is None:
            unknown.add(condition.field)
    return matched, unknown


def _despite(unknown: set[Field], result: _Outcome, is_general_return: bool) -> tuple[_Outcome, int]:
    """What applies of a rule's result, although its conditions on the ``unknown`` fields may be false. Also
    returns the sources that do not continue with the next rule.

    ``is_general_return``: the rule is a return that does not name the port. Its condition usually means "for
    this host", as in the chain ufw-not-local. So the sources return, but must also pass the later denies.
    """
    denied = 0 if Field.RATE in unknown else result.denied
    if unknown.issubset(_UNSELECTIVE):
        return result._replace(denied=denied, doubted=denied), result.accepted | result.returned | denied
    return _Outcome(0, result.returned if is_general_return else 0, denied, denied), denied


def _restriction(chains: Sequence[_InputChain], ports: PortRange, version: int) -> Restriction | None:
    """The restriction of one segment of ports over one IP version; None if no chain restricts it."""
    any_version: Packet = {
        Field.PROTOCOL: ports.protocol,
        Field.PORT: single(ports.first),
        Field.TRACKED_PORT: single(ports.first),
        Field.STATE: "new",
        Field.TCP_FLAGS: "syn",
    }
    packet = {**any_version, Field.FAMILY: f"ipv{version}"}
    # iptables has equally named tables for IPv4 and IPv6. An allowlist in one must not leave the other open,
    # so look for allowlists in the chains of both versions, and remember only the tables' names.
    tables_with_allowlist = {chain.table.name for chain in chains if any(chain.allowlists(any_version))}
    chains = [chain for chain in chains if chain.table.family in FAMILIES_OF[packet[Field.FAMILY]]]
    rules = [rule for chain in chains for rule in chain.all_rules() if rule.matches(packet) is not False]
    sources = _Sources(rules, version)
    restricting: dict[_InputChain, bool] = {}  # ``entry_for`` fills it; True if a deny is in doubt

    def entry_for(interface: str, destinations: range) -> Admitted:
        """Who is admitted here: the sources that pass each chain which refuses an unknown client."""
        arriving = {**packet, Field.INCOMING: interface, Field.DESTINATION: destinations}
        admitted = sources.all
        for chain in chains:
            accepted, _, denied, doubted = chain.outcome(arriving, sources)
            # If the table has an allowlist for the port, any drop counts. Otherwise it must name the port.
            refused = ~accepted if chain.table.name in tables_with_allowlist else denied
            if sources.unlisted & refused:
                restricting[chain] = restricting.get(chain, False) or bool(doubted)
                admitted &= accepted
        return Admitted(interface, destinations, sources.spans(admitted))

    entries = _admitted_entries(rules, version, entry_for)
    if not restricting:
        return None
    is_incomplete = any(restricting.values()) or any(
        chain.has_inexpressible_clients(packet) for chain in restricting
    )
    names = tuple(chain.name for chain in restricting)
    return Restriction(ports, version, entries, names, is_incomplete)


def _admitted_entries(
    rules: Sequence[ForeignRule], version: int, entry_for: Callable[[str, range], Admitted]
) -> tuple[Admitted, ...]:
    """The entries of ``Restriction.admitted``, the most specific first.

    ``entry_for`` is called with each interface and each segment of destinations that the rules distinguish.
    """
    everywhere = ALL_ADDRESSES[version]
    destinations = _segments(everywhere, _spans(rules, Field.DESTINATION, version))
    found: list[Admitted] = []  # the general entries first
    for interface in _interfaces(rules):
        # One entry for all destinations, from the largest segment, and one for each segment that differs.
        by_destination = [entry_for(interface, span) for span in destinations]
        usual = max(by_destination, key=lambda entry: entry.destinations.stop - entry.destinations.start)
        entries = [usual._replace(destinations=everywhere)]
        entries += (entry for entry in by_destination if entry.sources != usual.sources)
        # Skip this interface if a wider pattern already gives it the same destinations and sources.
        wider = [entry for entry in found if fnmatchcase(interface, entry.interface)]
        if _without_interface(entries) != _without_interface(wider):
            found += entries
    return tuple(reversed(found))


def _without_interface(entries: Iterable[Admitted]) -> list[tuple[range, tuple[range, ...]]]:
    return [(entry.destinations, entry.sources) for entry in entries]


def _named_ports(rule: ForeignRule) -> Iterator[range]:
    """The ranges of ports that a rule names."""
    if rule.target.startswith(_UFW_DEFAULT):
        return
    for condition in rule.conditions:
        if condition.field in (Field.PORT, Field.TRACKED_PORT) and not condition.negated:
            spans = (span for span in condition.values if isinstance(span, range))
            yield from (span for span in spans if len(span) <= _MAX_NAMED_PORTS)


def _names_port(rule: ForeignRule, packet: Packet) -> bool:
    port = packet[Field.PORT]
    return isinstance(port, range) and any(port.start in span for span in _named_ports(rule))


def _looks_up_destination(rule: ForeignRule) -> bool:
    """Whether a rule applies only to the host's addresses in a named set."""
    return any(each.field is Field.DESTINATION and each.lookup is not None for each in rule.conditions)


def _is_ban(rule: ForeignRule) -> bool:
    """Whether a rule is a ban to ignore, like fail2ban's thousands of rules.

    Such a rule drops certain sources, and either names no port or takes the sources from a named set.
    """
    sources = [each for each in rule.conditions if each.field is Field.SOURCE and not each.negated]
    if rule.verdict is not Verdict.DROP or not sources:
        return False
    return any(each.lookup is not None for each in sources) or not any(_named_ports(rule))


def _selects_clients(condition: Condition, sample: Packet) -> bool:
    """Whether only some clients of a port meet a condition."""
    if condition.field in (Field.FAMILY, Field.DESTINATION, *_UNSELECTIVE):
        return False
    if condition.field is Field.INCOMING and condition.negated and condition.values == ("lo",):
        return False
    return condition.matches(sample) is None  # the result depends on more than the sample packet has


def _spans(rules: Iterable[ForeignRule], field: Field, version: int) -> set[range]:
    """The address ranges with which rules compare a field."""
    conditions = (each for rule in rules for each in rule.conditions if each.field is field)
    return {span for condition in conditions for span in _of_version(condition, version)}


def _of_version(condition: Condition, version: int) -> Iterator[range]:
    """The condition's address ranges of one IP version."""
    spans = (span for span in condition.values if isinstance(span, range))
    return (span for span in spans if _version_of(span) == version)


def _version_of(addresses: range) -> int:
    """The IP version of a range of addresses. Numbers of up to 32 bits are IPv4 addresses."""
    return 4 if addresses.stop <= ALL_ADDRESSES[4].stop else 6


def _interfaces(rules: Iterable[ForeignRule]) -> list[str]:
    """The interface names and patterns that rules compare, the widest first. Loopback has no clients."""
    conditions = (each for rule in rules for each in rule.conditions if each.field is Field.INCOMING)
    names = {name for each in conditions for name in each.values if isinstance(name, str)} - {"lo"}
    return sorted({ANY_INTERFACE, *names}, key=lambda name: (not name.endswith("*"), len(name), name))


def _segments(whole: range, spans: Iterable[range]) -> list[range]:
    """Cut ``whole`` into segments, at each start and end of the ``spans``."""
    bounds = {
        bound for span in spans for bound in (span.start, span.stop) if whole.start < bound < whole.stop
    }
    return [range(start, stop) for start, stop in pairwise([whole.start, *sorted(bounds), whole.stop])]
