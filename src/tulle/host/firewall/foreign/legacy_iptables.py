"""Reads the tables of legacy iptables, if it is in use, and writes tulle's accept rules into their chains.

nftables neither shows nor overrides these tables. So this module runs ``iptables-legacy`` and
``ip6tables-legacy``, which every host with such rules has. ``chain_policy`` plans where tulle's rules go. All
functions block, and raise IptablesRefused.
"""

import fcntl
import shutil
import subprocess
from functools import lru_cache
from pathlib import Path

from tulle.host.firewall.foreign import iptables_syntax
from tulle.host.firewall.foreign.chain_policy import ChainPlan
from tulle.host.firewall.foreign.foreign_rules import BaseChain, ForeignRule, ForeignTable, Place

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PROC_NET = Path("/proc/thread-self/net")
_PROGRAMS = {"ip": "iptables-legacy", "ip6": "ip6tables-legacy"}
_TIMEOUT = 10
"""Seconds for which a change waits for other processes that change the tables."""
_SHORT_TIMEOUT = 1
"""Seconds for which ``read_unless_locked`` waits for these processes."""
_LOCK_FILE = Path("/run/xtables.lock")
_TABLES = "filter", "raw", "mangle"
_LOCKED = 4
"""The exit status of iptables if another process still holds the lock after the timeout."""


class IptablesRefused(OSError):
    """An iptables command has failed. The text is its error message."""


class _Locked(IptablesRefused):
    """Another process holds the lock of the tables."""


class LegacyTable(ForeignTable):
    """A table of legacy iptables. Its rules have no handles, so ``ForeignRule.handle`` is the rule's text."""

    @property
    def command(self) -> str:
        return _PROGRAMS[self.family] + ("" if self.name == "filter" else f" -t {self.name}")

    def chain_name(self, chain: str) -> str:
        return f"{self.command} {chain}"

    def rule_name(self, place: Place) -> str:
        text = self.rules(place.chain)[place.position].handle
        return f"the rule `-A {place.chain} {text}` of {self.command}"


def in_use() -> bool:
    """Whether this host has legacy tables. Quick enough for the event loop."""
    return any(not _existing(family).isdisjoint(_TABLES) for family in _PROGRAMS)


def read_tables(timeout: int = _TIMEOUT) -> list[LegacyTable]:
    """Read all legacy tables that can filter. An unchanged table is the same object as in the last call."""
    return [
        parse(family, table, _run(family, "-t", table, "-S", timeout=timeout))
        for family in _PROGRAMS
        for table in _TABLES
        if _is_usable(family, table)
    ]


def read_unless_locked() -> list[LegacyTable] | None:
    """Like ``read_tables``, but None while another process holds the lock, so that other checks go on."""
    try:
        return None if _is_locked() else read_tables(_SHORT_TIMEOUT)
    except _Locked:
        return None


@lru_cache(maxsize=8)
def parse(family: str, table: str, listed: str) -> LegacyTable:
    """Parse the output of ``iptables -S``.

    The result is cached, because some hosts have thousands of rules, which rarely change.
    """
    lines = [line.split(" ", 2) for line in listed.splitlines() if line.startswith(("-P ", "-N ", "-A "))]
    # "-P INPUT DROP" is a base chain with its policy, "-N NAME" another chain, and "-A CHAIN TEXT" a rule.
    chains: dict[str, list[ForeignRule]] = {line[1]: [] for line in lines}
    base_chains = []
    for command, chain, *rest in lines:
        if command == "-P":
            base_chains.append(BaseChain(chain, hook=chain.lower(), has_drop_policy=rest == ["DROP"]))
        elif command == "-A":
            chains[chain].append(iptables_syntax.parse("".join(rest), chains))
    return LegacyTable(family, table, base_chains, chains)


def apply(plan: ChainPlan) -> None:
    """Replace tulle's rules in a chain, in one transaction.

    It deletes those among the ``actual`` rules, and inserts each wanted one at its position in ``rules``.
    """
    lines = [f"-D {plan.chain} {rule.handle}" for rule in plan.actual if rule.is_ours]
    lines += [
        f"-I {plan.chain} {number} {iptables_syntax.format_rule(rule)}"
        for number, rule in enumerate(plan.rules, 1)
        if rule.is_ours
    ]
    script = "\n".join([f"*{plan.table.name}", *lines, "COMMIT\n"])
    _run(plan.table.family, "--noflush", timeout=_TIMEOUT, script=script)


def run_on_table(version: int, table: str, *arguments: str) -> str:
    """The output of a command; "" if this legacy table does not exist."""
    family = "ip" if version == 4 else "ip6"
    return _run(family, "-t", table, *arguments, timeout=_TIMEOUT) if _is_usable(family, table) else ""


def _is_locked() -> bool:
    """Whether another process holds the lock now. iptables itself would wait for at least a second."""
    try:
        with _LOCK_FILE.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _is_usable(family: str, table: str) -> bool:
    return table in _existing(family) and shutil.which(_PROGRAMS[family], path=SYSTEM_PATH) is not None


def _existing(family: str) -> set[str]:
    """The names of the existing tables. They come from /proc, because running iptables would create one."""
    try:
        return set((_PROC_NET / f"{family}_tables_names").read_text().split())
    except OSError:
        return set()


def _run(family: str, *arguments: str, timeout: int, script: str = "") -> str:
    """Run iptables for a family, and return its output.

    With a ``script``, run iptables-restore with that input instead. It is the same executable under another
    name.
    """
    program = _PROGRAMS[family]
    try:
        done = subprocess.run(
            [f"{program}-restore" if script else program, "-w", str(timeout), *arguments],
            executable=shutil.which(program, path=SYSTEM_PATH),
            input=script,
            capture_output=True,
            errors="replace",
            timeout=2 * _TIMEOUT,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise IptablesRefused(f"{program} does not answer: {error}") from error
    if done.returncode:
        refusal = _Locked if done.returncode == _LOCKED else IptablesRefused
        raise refusal(f"{program}: {done.stderr.strip()}")
    return done.stdout
