"""Warns about saved firewall files with a damaged accept rule of tulle, which accepts every packet at boot.

tulle 0.11 and earlier wrote accept rules that matched a packet mark with a native nftables expression.
iptables-save 1.8.7 omits such a match (https://github.com/kubernetes/kubernetes/issues/112477), so it saved
these rules without their condition. The rules' comments end with the mark, so a rule is damaged if it has
such a comment but matches no mark.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from tulle.host.firewall.foreign.foreign_rules import Field, ForeignTable
from tulle.problems import Code, Problem

_ETC = Path("/etc")
_FILES = "iptables/*.v[46]", "iptables/*.rules", "ip*tables*.rules", "sysconfig/ip*tables", "nftables.conf"
_COMMENT = re.compile(r"tulle: .* \(0x[0-9a-f]+\)")


class SavedRules:
    """Searches the usual files for damaged rules, and notices such rules in the kernel.

    All methods but ``problems`` block.
    """

    def __init__(self) -> None:
        self.files: list[Path] = []  # the files with damaged rules
        self._has_unknown_file = False  # the kernel had a damaged rule, but none of the usual files has one

    def search(self) -> None:
        """Read the usual files."""
        self.files = sorted(file for pattern in _FILES for file in _ETC.glob(pattern) if _is_damaged(file))

    def notice(self, tables: Iterable[ForeignTable]) -> None:
        """Look for damaged rules in the kernel's tables. They show that a damaged file was loaded, even if it
        is not one of the usual files. Call this before tulle's rules there are repaired.
        """
        rules = (rule for table in tables for chain in table.chains.values() for rule in chain)
        marked = (rule for rule in rules if _COMMENT.fullmatch(rule.comment))
        if any(all(condition.field is not Field.MARK for condition in rule.conditions) for rule in marked):
            self.search()
            self._has_unknown_file = not self.files

    def problems(self) -> list[Problem]:
        damage = "has accept rules of tulle without their conditions, which can open every port at boot"
        found = [
            Problem(Code.SAVED_FIREWALL_OPEN, f"{file} {damage}", f"run `sed -i '/tulle: .*(0x/d' {file}`")
            for file in self.files
        ]
        if self._has_unknown_file:
            remedy = "delete the lines that `grep -r 'tulle: .*(0x' /etc` finds, and restart the daemon"
            found.append(Problem(Code.SAVED_FIREWALL_OPEN, f"a saved firewall {damage}", remedy))
        return found


def _is_damaged(file: Path) -> bool:
    try:
        lines = file.read_text(errors="replace").splitlines()
    except OSError:  # ``notice`` still reports it when it is loaded
        return False
    return any(_COMMENT.search(line) and "mark " not in line and not line.startswith("#") for line in lines)
