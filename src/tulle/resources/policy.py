"""Parses the allow rules of a container's network policy: ``web:5432, backup``.

A rule names senders: containers by a name, addresses, or ``outside``. ``permits`` turns rules into what the
kernel compares packets with (``host/bpf/rules.h``).

The word ``nobody`` stands for an empty list of rules.

A sender is *outside* if its packets enter the container network through a host instead of from a container: a
host's process, a client of a published port, or a VPN client.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from tulle.errors import UserError
from tulle.names.hostname import is_hostname
from tulle.networks.port_ranges import PortRanges, port_ranges
from tulle.resources.label_lists import split_entries, without_comments
from tulle.resources.port_forms import MAX_PORT

if TYPE_CHECKING:  # the import would make `policy ls`, `port ls` and `network ls` a third slower
    from tulle.networks.endpoints import Endpoint

LABEL = "tulle.allow"
OUTSIDE, NOBODY = "outside", "nobody"
MAX_RULES_LENGTH = 32_768
"""The limit for the text of one container's rules, in characters."""
MAX_PORTS = 1024
"""The limit for the ports in all rules of one container. Each port takes a kernel entry for each sender."""
MAX_PERMITS = 16_384
"""The limit for the kernel entries of one endpoint, so that room is left for other endpoints."""

ANY, PING, TCP, UDP = 0, 1, 6, 17
"""Numbers of IP protocols."""
_PROTOCOLS = {"tcp": (TCP,), "udp": (UDP,), "": (TCP, UDP)}
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp))?\Z")
_ADDRESS = re.compile(r"[0-9]+\.[0-9.]*(/.*)?\Z")
_PREFIXED = re.compile(r"(?<![\w.])(?:[0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2}")
_EVERYBODY = IPv4Network("0.0.0.0/0")
_SENTENCE_WORD = re.compile(
    "from|to|on|in|at|via|for|if|and|or|but|not?|only|except|unless|ports?|proto|tcp|udp|allow|deny"
)
"""Between spaces, these show that a user has written a sentence instead of a list of names."""
_OUTSIDE_FROM = re.compile(
    rf"(?<![^\s,]){OUTSIDE}"  # at the start of a word
    r"(:[^\s,]+"  # ":80"
    r"(?:,[0-9][^\s,.]*(?![^\s,]))*)?"  # ",443": whole words that begin with a digit, but are not addresses
    r"\s+from\s+"
)
"""Matches "outside:80,443 from ". Its group has the ports, with the colon."""
_FORMS = "write web, web:5432, 10.9.0.0/24:53/udp or outside:443"


class Rule(NamedTuple):
    """One allow rule: the sender ``who`` may connect to these ``ports``. Empty ``ports`` allow all traffic.

    ``who``: a container name, an address, a subnet or ``OUTSIDE``. ``protocol``: "tcp", "udp", or "" for
    both.
    """

    who: str
    ports: range = range(0)
    protocol: str = ""

    def __str__(self) -> str:
        if not self.ports:
            return self.who
        last = f"-{self.ports[-1]}" if len(self.ports) > 1 else ""
        return f"{self.who}:{self.ports[0]}{last}{self.protocol and '/'}{self.protocol}"

    @property
    def subnet(self) -> IPv4Network | None:
        """The senders' addresses, if ``who`` is an address or a subnet."""
        return IPv4Network(self.who) if _ADDRESS.match(self.who) else None

    @property
    def name(self) -> str:
        """The senders' container name; "" if ``who`` is an address, a subnet or ``OUTSIDE``."""
        return "" if self.who == OUTSIDE or _ADDRESS.match(self.who) else self.who

    def covers(self, protocol: str, port: int) -> bool:
        """Whether its senders may use this port of "tcp" or "udp"."""
        return not self.ports or (self.protocol in ("", protocol) and port in self.ports)


Rules = tuple[Rule, ...]


class NoPolicy(Enum):
    """Used instead of rules if a container accepts every sender on its network. Empty rules accept none."""

    ALLOW_ALL = auto()


ALLOW_ALL: Final = NoPolicy.ALLOW_ALL


class Permit(NamedTuple):
    """One entry for the kernel: these senders may connect."""

    outside: bool  # whether the senders are outside, rather than containers
    protocol: int  # ANY: with all protocols, to all ports
    port: int
    first: int  # the first address of the senders' subnet
    prefixlen: int


class AmbiguousRules(UserError):
    """Rules that, read word by word, allow more than their author probably meant.

    ``web,backup:5432`` would give ``web`` all ports. ``narrower`` has the stricter reading, here
    ``web:5432, backup:5432``.
    """

    def __init__(self, written: str, narrower: Rules, wider: str = "") -> None:
        alternative = f", or {wider[:200]!r} for all ports" if wider else ""
        super().__init__(
            f"{written[:60]!r} is ambiguous; write {format_rules(narrower)[:200]!r}{alternative}"
        )
        self.narrower = narrower


@lru_cache(maxsize=256)
def parse_rules(text: str) -> Rules:
    """The rules in a text, each once. Commas or spaces separate them. Raises UserError, which may be
    ``AmbiguousRules``."""
    if len(text) > MAX_RULES_LENGTH:
        raise UserError(
            f"rule list too long ({len(text)} characters, limit {MAX_RULES_LENGTH}); use subnets instead of"
            " single addresses"
        )
    # Remove the spaces around colons, so that "web: 80" is one word.
    text = ":".join(part.strip() for part in without_comments(text).lower().split(":"))
    if match := _OUTSIDE_FROM.search(text):
        raise AmbiguousRules(text[match.start() :], _probably_meant(text, match))
    found, ambiguous = _parse_list(text)
    if ambiguous:
        raise AmbiguousRules(ambiguous.strip(","), _checked(found), wider=", ".join(split_entries(text)))
    return _checked(found)


def _probably_meant(text: str, outside_from: re.Match[str]) -> Rules:
    """Read "db, outside:80 from 198.51.100.0/24" as "db, 198.51.100.0/24:80".

    The senders after "from" get the ports of "outside", unless they have their own.
    """
    before, _ = _parse_list(text[: outside_from.start()])
    sources, _ = _parse_list(text[outside_from.end() :])
    outside_rules, _ = _parse_list(f"{OUTSIDE}{outside_from[1] or ''}")
    outside = _checked(outside_rules)
    narrowed = ([source] if source.ports else _limited_to(source, outside) for source in sources)
    return _checked([*before, *chain(*narrowed)])


def _parse_list(text: str) -> tuple[list[Rule], str]:
    """Returns the rules in a text, and its first ambiguous group; "" if no group is ambiguous.

    A *group* is a part of the text without spaces. It is ambiguous if a sender without ports precedes a
    sender with ports, as in ``web,backup:5432``. In the returned rules, both senders then get only those
    ports.
    """
    for entry in re.split(r"[,\n]", text):
        words = split_entries(entry)
        if len(words) > 1 and (odd := next(filter(_SENTENCE_WORD.fullmatch, words), "")):
            raise UserError(
                f"{entry.strip()[:60]!r} is not a rule, because of {odd!r}; {_FORMS}, separated by commas"
            )
    found: list[Rule] = []
    ambiguous = ""
    for group in text.split():
        is_ambiguous = _parse_group(group, found)
        if is_ambiguous and not ambiguous:
            ambiguous = group
    return found, ambiguous


def _parse_group(group: str, found: list[Rule]) -> bool:
    """Append the rules of a group to ``found``, and return whether the group is ambiguous.

    For example, ``a,b:80,443,c`` is read like this:

        a       waits in ``portless``
        b:80    moves a to ``sharing``, and appends a:80 and b:80
        443     is a further port of the last rule: appends a:443 and b:443
        c       waits in ``portless``, and is appended at the end, with all ports
    """
    is_ambiguous = False
    portless: list[Rule] = []  # the senders without ports since the last sender with ports
    sharing: list[Rule] = []  # the senders that share the ports of the last rule
    for word in split_entries(group):
        if word == NOBODY:
            continue
        follows_ports = bool(found and found[-1].ports and not portless)
        if follows_ports and _PORTS.match(word):  # the 443 in web:80,443
            rule = _parse_rule(f"{found[-1].who}:{word}")
        else:
            rule = _parse_rule(word)
            if not rule.ports:
                portless.append(rule)
                continue
            sharing, portless = portless, []
        is_ambiguous |= bool(sharing)
        found += [*(rule._replace(who=sender.who) for sender in sharing), rule]
        # Shared ports multiply: each sender gets a rule for each. Only then can there be more rules than
        # characters, so stop early. ``_checked`` applies the exact limit, after it has removed duplicates.
        if len(found) > MAX_RULES_LENGTH:
            raise UserError(f"the rules name more than {MAX_PORTS} ports; a name alone allows all")
    found += portless
    return is_ambiguous


def _limited_to(sender: Rule, others: Iterable[Rule]) -> list[Rule]:
    """Rules that give ``sender`` only the ports of the ``others``."""
    return [rule._replace(who=sender.who) for rule in others]


def _checked(found: Iterable[Rule]) -> Rules:
    """The rules without duplicates. Raises UserError if they have too many ports."""
    rules = tuple(dict.fromkeys(found))
    if (ports := sum(len(rule.ports) for rule in rules)) > MAX_PORTS:
        raise UserError(f"the rules name {ports} ports (limit {MAX_PORTS}); a name alone allows all")
    return rules


def _parse_rule(word: str) -> Rule:
    who, has_ports, ports = word.partition(":")
    if ":" in ports:
        raise UserError(f"{word[:60]!r} is not a rule; {_FORMS}. The rules of IPv4 also hold for IPv6")
    if not has_ports:
        return Rule(_parse_who(who, word))
    match = _PORTS.match(ports)
    if match is not None:
        first, last, protocol = int(match[1]), int(match[2] or match[1]), match[3] or ""
        if 0 < first <= last <= MAX_PORT:
            return Rule(_parse_who(who, word), range(first, last + 1), protocol)
    raise UserError(f"{word[:60]!r} names no port from 1 to {MAX_PORT}; {_FORMS}")


def _parse_who(who: str, word: str) -> str:
    if _ADDRESS.match(who):
        try:
            written = IPv4Interface(who)
        except ValueError:
            raise UserError(f"{who[:60]!r} is not an address or a subnet; {_FORMS}") from None
        # `tulle ps` prints 10.32.0.2/12. Read as a subnet, that would allow the whole network.
        is_subnet = written.ip == written.network.network_address
        return str(written.network if is_subnet else written.ip).removesuffix("/32")
    name = who.removesuffix(".")
    if name.isdigit() or name == NOBODY or not is_hostname(f"{name}."):
        raise UserError(f"{word[:60]!r} does not say who may connect; {_FORMS}")
    return name


def prefixed_addresses(text: str) -> list[IPv4Interface]:
    """Find words like 192.168.1.1/24 in rules. Each allows one address, but may be meant as the subnet."""
    prefixed = []
    for word in _PREFIXED.findall(text):
        with suppress(ValueError):  # parse_rules explains that
            prefixed.append(IPv4Interface(word))
    return [address for address in prefixed if address.ip != address.network.network_address]


def format_rules(rules: Iterable[Rule]) -> str:
    return ", ".join(map(str, rules)) or NOBODY


def admits_outside(rules: Rules | NoPolicy, protocol: str, ports: range) -> bool:
    """Whether all external clients may use these ports."""
    if rules is ALLOW_ALL:
        return True
    outside = [rule for rule in rules if rule.who == OUTSIDE]
    return all(any(rule.covers(protocol, port) for rule in outside) for port in ports)


def is_for_outside(rule: Rule) -> bool:
    """Whether a rule admits all external clients, over both IP versions."""
    return rule.who == OUTSIDE or rule.subnet == _EVERYBODY


def restricted_ports(rules: Rules, published: PortRanges) -> PortRanges:
    """Of the ``published`` ports (Docker's ``ports:``), those that are not open to all external clients."""
    for_all = list(filter(is_for_outside, rules))
    return port_ranges(
        (protocol, port)
        for protocol, first, last in published
        for port in range(first, last + 1)
        if not any(rule.covers(protocol, port) for rule in for_all)
    )


class Neighbour(NamedTuple):
    """A client container on a non-tulle network, and the rules that admit it. ``mac`` can be empty."""

    address: str
    mac: str
    rules: Rules


class OtherAccess(NamedTuple):
    """A container's policy on non-tulle networks, such as Docker's bridge, and on Docker's ``ports:``.

    ``loopback_ports`` are bound only to the host's loopback, and need no rule.
    """

    rules: Rules
    neighbours: tuple[Neighbour, ...] = ()
    loopback_ports: PortRanges = ()


def permits(
    rules: Rules,
    endpoint: Endpoint,
    addresses: Callable[[str], Iterable[int]],
    is_outside: Callable[[int], bool] = lambda _: False,
) -> tuple[set[Permit], list[Rule]]:
    """Returns the kernel entries for an endpoint's rules, and the rules that exceed ``MAX_PERMITS``.

    ``addresses`` resolves a container name on the endpoint's network. ``is_outside`` tells whether an address
    belongs to a VPN client or another sender behind a host. A sender that may use a port may also ping.
    """
    entries, left_out = set[Permit](), []
    for rule in rules:
        ports = [(protocol, port) for protocol in _PROTOCOLS[rule.protocol] for port in rule.ports]
        uses = [(PING, 0), *(ports or [(ANY, 0)])]
        senders = set(_senders(rule, endpoint, addresses))
        # A name or single address can be a VPN client's. A network's subnet stands only for its containers.
        single_addresses = [first for _, first, length in senders if length == 32]
        senders |= {(True, address, 32) for address in single_addresses if is_outside(address)}
        if len(entries) + len(uses) * len(senders) > MAX_PERMITS:
            left_out.append(rule)
            continue
        for outside, first, length in senders:
            entries.update(Permit(outside, protocol, port, first, length) for protocol, port in uses)
    return entries, left_out


def accepts(
    allowed: Iterable[Permit], outside: bool, sender: IPv4Address | None, protocol: int, port: int
) -> bool:
    """Whether the kernel accepts a new connection, given the entries in ``allowed``.

    ``sender`` is None for an IPv6 address that tulle did not assign.
    """
    address = int(sender or _EVERYBODY.broadcast_address)  # ``NO_ADDRESS`` in the kernel
    return any(
        permit.outside == outside
        and (permit.protocol, permit.port) in ((ANY, 0), (protocol, port))
        and ((address ^ permit.first) >> (32 - permit.prefixlen)) == 0  # the address is in the prefix
        for permit in allowed
    )


def _senders(
    rule: Rule, endpoint: Endpoint, addresses: Callable[[str], Iterable[int]]
) -> Iterator[tuple[bool, int, int]]:
    """The senders of a rule, each as (is outside, first address, prefix length).

    An address inside the endpoint's network matches only packets from containers. Any other address matches
    packets from outside. It also matches packets from containers if the network lets containers be routers.
    """
    if rule.who == OUTSIDE:
        yield True, 0, 0
    elif (subnet := rule.subnet) is None:
        yield from ((False, address, 32) for address in addresses(rule.who))
    else:
        network = endpoint.network
        own_subnets = (
            [network.range] if network.isolated else [address.network for address in endpoint.addresses]
        )
        # With a ``gateway``, a container may be a router, and so send from any address.
        from_containers = _EVERYBODY if network.gateway else network.range
        if subnet.overlaps(from_containers):
            common = subnet if subnet.subnet_of(from_containers) else from_containers
            yield False, int(common.network_address), common.prefixlen
        if not any(map(subnet.subnet_of, own_subnets)):
            yield True, int(subnet.network_address), subnet.prefixlen
