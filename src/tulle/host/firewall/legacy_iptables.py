"""Adds accept rules to legacy iptables, if it is in use.

Docker and ufw may have set its chains to drop by default. nftables neither shows nor overrides them, so they
need accept rules too. This backend of ``chain_policy`` runs ``iptables-legacy`` and ``ip6tables-legacy``,
which every host with such rules has.
"""

import asyncio
import fcntl
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network
from pathlib import Path
from typing import NamedTuple

from tulle.host.firewall import chain_policy
from tulle.host.firewall.accepted_traffic import MARK, Accept, AcceptedTraffic
from tulle.host.firewall.chain_policy import BaseChain
from tulle.host.firewall.default_verdict import ACCEPT, DROP, GOTO, JUMP, RETURN, Bridged, Step
from tulle.host.firewall.marks import MASK

_TABLES_IN_USE = Path("/proc/thread-self/net")
_IPV4, _IPV6 = "iptables-legacy", "ip6tables-legacy"
_PROGRAMS = {_IPV4: "ip_tables_names", _IPV6: "ip6_tables_names"}
"""The executables, with the files that name their tables."""
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_TIMEOUT = 10
"""Seconds for which a change waits for other processes that change the tables."""
_SHORT_TIMEOUT = 1
"""The same for a check."""
_LOCK_FILE = Path("/run/xtables.lock")
_CHAINS = {"filter": ("FORWARD", "INPUT", "OUTPUT"), "raw": ("PREROUTING",)}
"""The chains that need accept rules, by table."""
_VERDICTS = {"DROP": DROP, "REJECT": DROP, "ACCEPT": ACCEPT, "RETURN": RETURN}
_BROAD = re.compile(r"((^| )(! )?-[ip] [^ ]+)+")
"""Conditions for interfaces and protocols only."""
_INTERFACE = re.compile(r" ?(! )?-[io] ([^ ]+)")
_NETWORK = re.compile(r" ?(! )?-[sd] ([0-9.]+/[0-9]+)")
_LOCKED = 4
"""Exit status if another process holds the lock for longer."""

Rule = tuple[str, ...]


class IptablesRefused(Exception):
    """One of the programs failed; the text is its error message."""


class _Locked(IptablesRefused):
    """Another process holds the lock of the tables."""


def in_use() -> bool:
    """Whether this host has legacy tables. Faster than passing that question to a thread."""
    return any(map(_in_use, _PROGRAMS))


class ChainName(NamedTuple):
    program: str
    table: str
    chain: str


async def differing_chains(accepted: AcceptedTraffic | None) -> set[ChainName]:
    """The chains whose accept rules are missing or wrong; for None, that have any. Raises IptablesRefused.

    None while another process holds the lock of the tables, so that other checks do not wait for it.
    """

    def check() -> set[ChainName]:
        calls = [] if _is_locked() else _needed(accepted, _SHORT_TIMEOUT)
        return {ChainName(program, table, chain) for program, _, table, _, chain, *_ in calls}

    try:
        return await asyncio.to_thread(check) if in_use() else set()
    except _Locked:
        return set()


def is_reordered_by_docker(accepted: AcceptedTraffic) -> bool:
    """Whether the filter tables differ only as ``foreign_chains.Chain.is_reordered_by_docker`` describes.

    Blocking. Raises IptablesRefused.
    """
    for program in filter(_is_used, _PROGRAMS):
        try:
            listed = _run(program, "-S", timeout=_SHORT_TIMEOUT)
        except _Locked:
            return False
        for chain in _CHAINS["filter"]:
            rules, wanted = _parse(listed).rules[chain], accepts(accepted, chain, program)
            is_complete = {rule.words for rule in rules} >= set(wanted)
            if not (is_complete and chain_policy.is_used_by_docker(rules)) and changes(listed, wanted, chain):
                return False
    return True


async def accept(accepted: AcceptedTraffic) -> None:
    """Add or correct the accept rules. Raises IptablesRefused."""
    await asyncio.to_thread(_change, accepted)


async def remove() -> None:
    """Remove the accept rules. Raises IptablesRefused."""
    await asyncio.to_thread(_change, None)


def run_on_table(version: int, table: str, *arguments: str) -> str:
    """The output of a command; "" if this legacy table does not exist. Blocking. Raises IptablesRefused."""
    program = _IPV4 if version == 4 else _IPV6
    if not _in_use(program, table) or shutil.which(program, path=_PATH) is None:
        return ""
    return _run(program, "-t", table, *arguments, timeout=_TIMEOUT)


def drops_output() -> bool:
    """Whether outgoing packets are dropped by default. Blocking. Raises IptablesRefused."""
    return any(chain.needs_accepts() for chain in _filter_chains("OUTPUT").values())


def default_denies() -> list[str]:
    """The input and forward chains that drop what no rule accepts. Blocking. Raises IptablesRefused."""
    return [name for name, chain in _filter_chains("INPUT", "FORWARD").items() if chain.needs_accepts()]


def blocking(bridged: Bridged) -> list[str]:
    """The chains that drop all packets between containers. Blocking. Raises IptablesRefused."""
    return [name for name, chain in _filter_chains("FORWARD").items() if chain.blocks(bridged)]


def _filter_chains(*names: str) -> dict[str, BaseChain]:
    """These chains for IPv4 and IPv6; none while another process holds the lock of the tables."""
    programs = [] if _is_locked() else filter(_is_used, _PROGRAMS)
    try:
        tables = {program: _parse(_run(program, "-S", timeout=_SHORT_TIMEOUT)) for program in programs}
    except _Locked:
        return {}
    return {f"{program} {name}": table.chain(name) for program, table in tables.items() for name in names}


def accepts(accepted: AcceptedTraffic | None, chain: str = "FORWARD", program: str = "") -> list[Rule]:
    """The rules for a chain, in the format of ``iptables -S``."""
    rules = [] if accepted is None else accepted.rules(chain.lower(), only_ipv6=program == _IPV6)
    return [tuple(_arguments(rule)) for rule in rules]


def _arguments(rule: Accept) -> Iterator[str]:
    for option, value in (("-d", rule.destination), ("-i", rule.incoming), ("-o", rule.outgoing)):
        if value:
            yield from (option, str(value))
    if rule.mark is not None:
        negation = ["!"] if rule.negated else []
        yield from ("-m", "mark", *negation, "--mark", f"{rule.mark:#x}/{MASK:#x}")
    yield from ("-m", "comment", "--comment", rule.comment, "-j", "ACCEPT")


class _ListedRule(NamedTuple):
    """A ``ParsedRule`` from ``iptables -S``."""

    words: Rule
    conditions: str = ""
    target: str = ""
    target_is_chain: bool = False

    @property
    def logs(self) -> bool:
        return self.target in ("LOG", "NFLOG")

    @property
    def drops(self) -> bool:
        return _VERDICTS.get(self.target) == DROP

    def step(self, hook: str, bridged: Bridged | None) -> Step | None:
        if not self.target_is_chain and self.target not in _VERDICTS:
            return None
        conditions = self.conditions if bridged is None else _undecided(self.conditions, bridged)
        if conditions is None:
            return None
        if conditions and bridged is not None and not self.drops:
            return Step(ACCEPT)  # perhaps
        if conditions and not (hook == "input" and _BROAD.fullmatch(conditions)):
            return None
        if self.target_is_chain:
            return Step(GOTO if "-g" in self.words else JUMP, self.target, bool(conditions))
        return Step(_VERDICTS[self.target], partly=bool(conditions))


class _Table(NamedTuple):
    """The rules and the policies, by chain."""

    rules: dict[str, list[_ListedRule]]
    policies: dict[str, str]

    def chain(self, name: str) -> BaseChain:
        has_drop_policy = self.policies.get(name) == "DROP"
        return BaseChain(name.lower(), has_drop_policy, self.rules.get(name, ()), self.rules.__getitem__)


def changes(listed: str, wanted: Sequence[Rule], chain: str = "FORWARD") -> list[Rule]:
    """The arguments of the ``iptables`` calls after which this chain of a ``listed`` table has the ``wanted``
    rules, if it needs accept rules."""
    table = _parse(listed)
    if not table.chain(chain).needs_accepts():
        wanted = []
    calls, rules = _place_last(table, chain, [rule for rule in wanted if _is_last(rule)])
    return calls + _place_first(rules, chain, [rule for rule in wanted if not _is_last(rule)])


def _place_last(table: _Table, chain: str, wanted: list[Rule]) -> tuple[list[Rule], list[_ListedRule]]:
    """The calls that put the ``wanted`` rules just before the default deny, and the resulting chain."""
    rules = table.rules.get(chain, [])
    others = [rule for rule in rules if not _is_last(rule.words)]
    end = chain_policy.last_position(others, table.chain(chain).default_deny() if wanted else None)
    while end < len(others) and _is_ours(others[end].words):
        end += 1
    result = [*others[:end], *map(_ListedRule, wanted), *others[end:]]
    if [rule.words for rule in result] == [rule.words for rule in rules]:
        return [], rules
    calls = [("-D", chain, *rule.words) for rule in rules if _is_last(rule.words)]
    return calls + [("-I", chain, str(end + 1), *rule) for rule in reversed(wanted)], result


def _place_first(listed: list[_ListedRule], chain: str, wanted: list[Rule]) -> list[Rule]:
    """The calls that put the ``wanted`` rules first. Calls are not atomic, so correct rules stay."""
    rules, start = [rule.words for rule in listed], chain_policy.first_position(listed)
    ours = [rule for rule in rules if _is_ours(rule) and not _is_last(rule)]
    has_duplicates = len(set(ours)) < len(ours)  # loaded again from a file
    is_in_place = rules[start : start + len(ours)] == ours and not has_duplicates
    kept, misplaced = (ours, []) if is_in_place else ([], ours)
    position = str(sum(rule not in misplaced for rule in rules[:start]) + 1)
    return [
        *(("-D", chain, *rule) for rule in misplaced),
        *(("-I", chain, position, *rule) for rule in reversed(wanted) if rule not in kept),
        *(("-D", chain, *rule) for rule in kept if rule not in wanted),  # last, so that no packet is dropped
    ]


def _is_last(rule: Rule) -> bool:
    return any(map(chain_policy.comes_last, rule))


@lru_cache(maxsize=8)
def _parse(listed: str) -> _Table:
    """The table in the output of ``iptables -S``. Some hosts have thousands of rules, which rarely change."""
    lines = [shlex.split(line) for line in listed.splitlines()]
    table = _Table({line[1]: [] for line in lines}, {})
    for command, chain, *words in lines:
        if command == "-P":
            table.policies[chain] = words[0]
        elif command == "-A":
            jump = next((index for index, word in enumerate(words) if word in ("-j", "-g")), len(words))
            target = words[jump + 1] if jump + 1 < len(words) else ""
            conditions = " ".join(_without_comment(tuple(words[:jump])))
            table.rules[chain].append(_ListedRule(tuple(words), conditions, target, target in table.rules))
    return table


def _undecided(conditions: str, bridged: Bridged) -> str | None:
    """The conditions that may be true for only some packets between containers; None if one is false."""
    interfaces = [(name.replace("+", "*"), negation) for negation, name in _INTERFACE.findall(conditions)]
    subnets = [(IPv4Network(text), negation) for negation, text in _NETWORK.findall(conditions)]
    results = [bridged.matches(wanted, bool(negation)) for wanted, negation in (*interfaces, *subnets)]
    if False in results or "state " in conditions:  # connections on the bridge are not tracked
        return None
    if None not in results:
        conditions = _NETWORK.sub("", conditions)
    return _INTERFACE.sub("", conditions)


def _without_comment(conditions: Rule) -> Rule:
    at = conditions.index("--comment") if "--comment" in conditions else len(conditions) + 2
    return conditions[: at - 2] + conditions[at + 2 :]


def _is_ours(rule: Rule) -> bool:
    return any(word.startswith(MARK) for word in rule)


def _change(accepted: AcceptedTraffic | None) -> None:
    for change in _needed(accepted, _TIMEOUT):
        _run(*change, timeout=_TIMEOUT)


def _needed(accepted: AcceptedTraffic | None, timeout: int) -> list[Rule]:
    """All necessary calls, each with its program; none if legacy iptables is not in use."""
    found = []
    for program in filter(_is_used, _PROGRAMS):
        for table, chains in _CHAINS.items():
            if _in_use(program, table):
                listed = _run(program, "-t", table, "-S", timeout=timeout)
                for chain in chains:
                    found += [
                        (program, "-t", table, *change)
                        for change in changes(listed, accepts(accepted, chain, program), chain)
                    ]
    return found


def _is_locked() -> bool:
    """Whether another process holds the lock now. The program itself waits for at least a second."""
    try:
        with _LOCK_FILE.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        return False
    return False


def _is_used(program: str) -> bool:
    return _in_use(program) and shutil.which(program, path=_PATH) is not None


def _in_use(program: str, table: str = "filter") -> bool:
    """Whether this legacy table exists. Calling the program would create it."""
    try:
        return table in (_TABLES_IN_USE / _PROGRAMS[program]).read_text().split()
    except OSError:
        return False


def _run(program: str, *arguments: str, timeout: int) -> str:
    command = [shutil.which(program, path=_PATH) or program, "-w", str(timeout), *arguments]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * _TIMEOUT, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise IptablesRefused(f"{program} does not answer: {error}") from error
    if done.returncode:
        raise (_Locked if done.returncode == _LOCKED else IptablesRefused)(
            f"{program}: {done.stderr.strip()}"
        )
    return done.stdout
