"""Adds accept rules to legacy iptables, if it is in use.

Docker and ufw may have set its chains to drop by default. nftables neither shows nor overrides them, so they
need accept rules like the rules in ``foreign_chains``. They are changed with ``iptables-legacy`` and
``ip6tables-legacy``, which every host with such rules has.
"""

import asyncio
import fcntl
import re
import shlex
import shutil
import subprocess
from collections.abc import Container, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network
from pathlib import Path
from typing import NamedTuple

from tulle.host.firewall.accepted_traffic import (
    DOCKER_CHAINS,
    LAST,
    MARK,
    PODS,
    UFW_DEFAULT_CHAINS,
    USER_CHAIN,
    Accept,
    AcceptedTraffic,
)
from tulle.host.firewall.default_verdict import (
    ACCEPT,
    DROP,
    GOTO,
    JUMP,
    RETURN,
    Bridged,
    Step,
    drops_the_rest,
)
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
_EARLY = "PREROUTING"
_CHAINS = {"filter": ("FORWARD", "INPUT", "OUTPUT"), "raw": (_EARLY,)}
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
            rules = _by_chain(_words(listed))[chain]
            has_docker = any(name in rule for rule in rules for name in DOCKER_CHAINS)
            is_complete = has_docker and set(rules) >= set(accepts(accepted, chain, program))
            if not is_complete and changes(listed, accepts(accepted, chain, program), chain):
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
    """Whether outgoing packets are dropped by default. Blocking. Raises IptablesRefused.

    False while another process holds the lock of the tables.
    """
    try:
        return not _is_locked() and any(
            _drops(_words(_run(program, "-S", timeout=_SHORT_TIMEOUT)), "OUTPUT")
            for program in filter(_is_used, _PROGRAMS)
        )
    except _Locked:
        return False


def default_denies() -> list[str]:
    """The input and forward chains that drop what no rule accepts. Blocking. Raises IptablesRefused.

    None while another process holds the lock of the tables.
    """
    try:
        programs = [] if _is_locked() else filter(_is_used, _PROGRAMS)
        tables = {program: _words(_run(program, "-S", timeout=_SHORT_TIMEOUT)) for program in programs}
    except _Locked:
        return []
    hooks = "INPUT", "FORWARD"
    return [f"{program} {hook}" for program, table in tables.items() for hook in hooks if _drops(table, hook)]


def blocking(bridged: Bridged) -> list[str]:
    """The chains in which a rule before tulle's rules drops all packets between containers. Blocking.

    None while another process holds the lock of the tables. Raises IptablesRefused.
    """

    def is_blocked(table: Sequence[Rule]) -> bool:
        chains = _by_chain(table)
        first = chains["FORWARD"][: _start(chains["FORWARD"])]

        def steps(rules: Sequence[Rule]) -> Iterator[Step]:
            return _steps(rules, "FORWARD", chains, bridged)

        return drops_the_rest(steps(first), lambda name: steps(chains[name]))

    try:
        return [
            f"{program} FORWARD"
            for program in filter(_is_used, _PROGRAMS)
            if not _is_locked() and is_blocked(_words(_run(program, "-S", timeout=_SHORT_TIMEOUT)))
        ]
    except _Locked:
        return []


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


def changes(listed: str, wanted: Sequence[Rule], chain: str = "FORWARD") -> list[Rule]:
    """The arguments of the ``iptables`` calls that change this chain of a ``listed`` table to have the
    ``wanted`` rules.

    None if the rules are right. A chain that does not drop by default gets no rules, and PREROUTING none if
    it drops nothing.
    """
    words = _words(listed)
    rules = [rule[2:] for rule in words if rule[:2] == ("-A", chain)]
    if not _drops(words, chain):
        wanted = []
    for_last, rules = _place_last(rules, [rule for rule in wanted if _is_last(rule)], chain, _by_chain(words))
    ours = [rule for rule in rules if _is_ours(rule) and not _is_last(rule)]
    wanted = [rule for rule in wanted if not _is_last(rule)]
    start = _start(rules)
    twice = len(set(ours)) < len(ours)  # loaded again from a file
    moved = [] if rules[start : start + len(ours)] == ours and not twice else ours
    there = [rule for rule in ours if rule not in moved]
    place = str(sum(rule not in moved for rule in rules[:start]) + 1)
    return [
        *for_last,
        *(("-D", chain, *rule) for rule in moved),
        *(("-I", chain, place, *rule) for rule in reversed(wanted) if rule not in there),
        *(("-D", chain, *rule) for rule in there if rule not in wanted),  # last, so that no packet is dropped
    ]


def _place_last(
    rules: list[Rule], wanted: list[Rule], chain: str, chains: dict[str, list[Rule]]
) -> tuple[list[Rule], list[Rule]]:
    """The calls that put the ``wanted`` rules just before the default deny, and the chain after these."""

    def read(name: str) -> Iterator[Step]:
        return _steps(chains.get(name, ()), chain, chains)

    def is_default_deny(rule: Rule) -> bool:
        return rule[-1].startswith(UFW_DEFAULT_CHAINS) or drops_the_rest(_steps([rule], chain, chains), read)

    others = [rule for rule in rules if not _is_last(rule)]
    end = next(
        (number for number, rule in enumerate(others) if wanted and is_default_deny(rule)), len(others)
    )
    while end and {"LOG", "NFLOG"} & {*others[end - 1]}:
        end -= 1
    end = max(end, _start(others))
    while end < len(others) and _is_ours(others[end]):
        end += 1
    after = [*others[:end], *wanted, *others[end:]]
    calls = [("-D", chain, *rule) for rule in rules if _is_last(rule)]
    calls += [("-I", chain, str(end + 1), *rule) for rule in reversed(wanted)]
    return ([] if after == rules else calls), after


def _is_last(rule: Rule) -> bool:
    return any(word.startswith((LAST, PODS)) for word in rule)


@lru_cache(maxsize=8)
def _words(listed: str) -> Sequence[Rule]:
    """The rules in this text. Some hosts have thousands, which rarely change."""
    return [tuple(shlex.split(line)) for line in listed.splitlines()]


def _drops(table: Sequence[Rule], chain: str) -> bool:
    """Whether a chain drops the packets that no rule accepts; for PREROUTING, whether it drops any."""
    chains = _by_chain(table)
    if chain == _EARLY and any(rule[-2:] == ("-j", "DROP") for rule in chains.get(chain, ())):
        return True

    def read(name: str) -> Iterator[Step]:
        return _steps(chains.get(name, ()), chain, chains)

    return ("-P", chain, "DROP") in table or drops_the_rest(read(chain), read)


def _by_chain(table: Sequence[Rule]) -> dict[str, list[Rule]]:
    chains: dict[str, list[Rule]] = {rule[1]: [] for rule in table}
    for rule in table:
        if rule[0] == "-A":
            chains[rule[1]].append(rule[2:])
    return chains


def _start(rules: Sequence[Rule]) -> int:
    """The place of tulle's rules: behind the last jump to the user's own ones."""
    return max((number for number, rule in enumerate(rules, 1) if USER_CHAIN in rule), default=0)


def _steps(
    rules: Sequence[Rule], hook: str, chains: Container[str], bridged: Bridged | None = None
) -> Iterator[Step]:
    return (step for rule in rules if (step := _step(rule, hook, chains, bridged)) is not None)


def _step(rule: Rule, hook: str, chains: Container[str], bridged: Bridged | None) -> Step | None:
    """What a rule does; None if it has specific conditions or decides nothing.

    ``bridged``: what it does with these packets.
    """
    at = next((number for number, word in enumerate(rule) if word in ("-j", "-g")), len(rule) - 1)
    conditions, target = " ".join(_without_comment(rule[:at])), rule[at + 1] if at + 1 < len(rule) else ""
    if bridged is not None and (target in chains or target in _VERDICTS):
        interfaces = [(name.replace("+", "*"), other) for other, name in _INTERFACE.findall(conditions)]
        networks = [(IPv4Network(text), other) for other, text in _NETWORK.findall(conditions)]
        found = [bridged.matches(wanted, bool(other)) for wanted, other in (*interfaces, *networks)]
        if False in found or "state " in conditions:  # connections on the bridge are not tracked
            return None
        conditions = _INTERFACE.sub("", _NETWORK.sub("", conditions) if None not in found else conditions)
        if conditions and _VERDICTS.get(target) != DROP:
            return Step(ACCEPT)  # perhaps
    if conditions and not (hook == "INPUT" and _BROAD.fullmatch(conditions)):
        return None
    if target in chains:
        return Step(GOTO if rule[at] == "-g" else JUMP, target, bool(conditions))
    return Step(_VERDICTS[target], partly=bool(conditions)) if target in _VERDICTS else None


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
