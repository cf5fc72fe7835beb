"""Parses the service's settings file, /etc/default/tulle, and finds the mistakes in it.

systemd ignores lines that it does not understand, and reads some values differently from a shell
(``tulle.environment_file``). ``read_settings`` reports each such place, and misspelt variables, so that no
setting is lost silently.
"""

import difflib
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from tulle.cli.flags import FLAGS
from tulle.cli.program_name import TULLE
from tulle.environment_file import Assignment, IgnoredLine, parse
from tulle.text import INVISIBLE, is_unexpanded

SETTINGS = Path("/etc/default/tulle")
KNOWN = {
    f"{TULLE.environment}_{name.upper()}"
    for name in (
        *(flag.field for flag in FLAGS),
        *("peers", "options", "password_file", "socket", "state_dir", "debug", "cidr", "launched"),
    )
}
"""The variables that have an effect in this file."""
_STANDARD = {"NO_PROXY"}
"""Common variables of other software that look like a tulle option without the prefix ``TULLE_``."""

_OWN_NAME = re.compile(r"TULLE_[A-Z0-9_]+\Z")
_CREDENTIAL = re.compile("(?<!BY)PASS|TOKEN|INVIT|SECRET|KEY|TLS")

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*\Z")
_CONTROL = re.compile(r"[^\t\n\x20-\x7e\x80-\U0010ffff]")
_CURLY_QUOTES = "\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb"
"""Typographic quotation marks, which systemd treats as part of a value."""

PASSWORD = re.compile(r"(?<!by)pass[\w-]*[\s=:]+[\"']?[^\s\"'#]", re.IGNORECASE)
PEERS = re.compile(r"(?<!net[_-])peers?[\s=:]+[\"']?[^\s\"'#]", re.IGNORECASE)
"""``PASSWORD`` and ``PEERS`` match a line in which a user has tried to set that, as a variable or as a flag.

They do not match --no-bypass and --weave-net-peers.
"""


class Problem(NamedTuple):
    """A place that systemd ignores, or reads in an unexpected way.

    ``text`` never contains a setting's value, which may be a password.
    """

    line: int  # 0: the whole file
    text: str
    blocks_commands: bool = True  # commands refuse to change the file or install the service

    def __str__(self) -> str:
        return f"line {self.line}: {self.text}" if self.line else self.text


@dataclass(slots=True)
class Settings:
    """The variables that the service gets, and the problems in the order of the lines."""

    variables: dict[str, str] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)


def lost(data: bytes, wanted: re.Pattern[str]) -> str:
    """The likely reason why a user's attempt to set ``wanted`` (``PASSWORD`` or ``PEERS``) has no effect.

    The result is a problem in a matching line, or else the file's first problem. It is "" if no line matches,
    or if the file has no problem.
    """
    tried = _lines_with(data, wanted)
    if not (tried and (problems := read_settings(data).problems)):
        return ""
    return str(next((problem for problem in problems if problem.line in tried), problems[0]))


def is_set(data: bytes, wanted: re.Pattern[str]) -> bool:
    """Whether a user has tried to set ``wanted`` (``PASSWORD`` or ``PEERS``), even without effect."""
    return bool(_lines_with(data, wanted))


def _lines_with(data: bytes, wanted: re.Pattern[str]) -> list[int]:
    """The numbers of the matching lines, except comments. NULs are dropped, so that UTF-16 matches too."""
    lines = enumerate(data.replace(b"\0", b"").decode(errors="replace").split("\n"), 1)
    return [number for number, line in lines if wanted.search(line) and not re.match(r"\W*[#;]", line)]


def read_settings(data: bytes) -> Settings:
    """Parse the file's content as systemd does, and collect at most one problem for each line."""
    settings = Settings()
    if b"\0" in data:
        text = "it is not UTF-8 text, so systemd ignores all of it; save it as UTF-8"
        settings.problems.append(Problem(0, text))
        return settings
    readable = True
    for entry in parse(data):
        line = entry.line
        if isinstance(entry, IgnoredLine):
            settings.problems.append(_problem_of_ignored_line(line, entry.text))
            continue
        try:
            key, value = entry.name.decode(), entry.value.decode()
        except UnicodeDecodeError:
            readable = False
            text = "it is not UTF-8 text, so systemd ignores the whole file; save it as UTF-8"
            settings.problems.append(Problem(line, text))
            continue
        earlier_value = settings.variables.get(key, "")
        if problem := _problem_of_assignment(entry, key, value, earlier_value):
            settings.problems.append(problem)
        if not _why_ignored(key):
            settings.variables[key] = value
    if not readable:  # systemd ignores the whole file
        settings.variables.clear()
    return settings


def _problem_of_assignment(entry: Assignment, key: str, value: str, earlier_value: str) -> Problem | None:
    """The most important problem with ``key=value``. ``earlier_value``: from an earlier line, or ""."""
    # ``entry.problem`` is the parser's finding about the value. Only a known name is shown with it, because
    # another word may be a password.
    value_problem = f"{key}: {entry.problem}" if entry.problem and key in KNOWN else entry.problem
    if entry.swallows_next and not value_problem:
        value_problem = f"the value of {key} continues with the next setting; a quotation mark is missing"
    if text := _why_ignored(key) or value_problem or _why_mistyped(key, value):
        return Problem(entry.line, text)
    if earlier_value not in ("", value):
        return Problem(
            entry.line, f"{key} is set a second time, and only this one applies; remove one of them"
        )
    if text := why_unexpanded(key, value):  # the literal text may be in use, so `up` must work
        return Problem(entry.line, text, blocks_commands=False)
    return _unknown_option(entry.line, key) if is_of_later_version(key) else None


def _problem_of_ignored_line(line: int, content: bytes) -> Problem:
    """The problem with a line that sets nothing."""
    text = content.decode(errors="replace")
    if "\n" in text:
        problem = "this comment ends with a backslash, which hides the next line from systemd; remove it"
        return Problem(line, problem)
    shown = _shown(re.split(r"[:\s\ufeff]", text))
    return Problem(line, f"systemd ignores it, as it has no =; write {shown}")


def _why_ignored(key: str) -> str:
    """Why systemd does not set this variable; "" if it does."""
    if key.startswith("\ufeff"):
        return "systemd ignores it because of the byte-order mark before it; save the file without one"
    if _NAME.match(key) is None:
        return f"systemd ignores it; write {_shown(key.split()[-1:])}, with nothing before the name"
    return ""


def _why_mistyped(key: str, value: str) -> str:
    """A stray character in the value, or a misspelt name; "" if there is neither."""
    if _CONTROL.search(value):
        return f"the value of {key} has a control character; if this is a line end of Windows, remove it"
    if INVISIBLE.search(value):
        return f"the value of {key} has an invisible character, such as a non-breaking space; type it again"
    if value and value[0] in _CURLY_QUOTES:
        return f"{key} begins with a curly quotation mark, which is part of the value; use \" or '"
    return "" if key in KNOWN or is_of_later_version(key) else _misspelt(key)


def why_unexpanded(key: str, value: str) -> str:
    """What is wrong with a variable that refers to another variable or a command; "" if it does not."""
    # In the proxy's --hostname-* options, ${name} refers to a group of a regular expression.
    has_own_syntax = key.startswith("TULLE_HOSTNAME_") or "-hostname-" in value
    if has_own_syntax or not is_unexpanded(value):
        return ""
    # The unexpanded text may already be the cluster's password, so the user must not simply correct it.
    remedy = "remove it after `tulle cluster rotate`" if key == "TULLE_PASSWORD" else "write the value itself"
    return f"{key} refers to a variable or a command, which nothing expands; {remedy}"


def is_of_later_version(key: str) -> bool:
    """Whether a variable is probably an option that a later version stored before a downgrade.

    Such a variable is ignored with a warning. A name that resembles a known option or a credential does not
    qualify: it may be a typo, and ignoring it could weaken security.
    """
    if _OWN_NAME.match(key) is None or _CREDENTIAL.search(key):
        return False
    known = [name.removeprefix("TULLE_") for name in KNOWN]
    return not difflib.get_close_matches(key.removeprefix("TULLE_"), known, n=1, cutoff=0.8)


def _unknown_option(line: int, key: str) -> Problem:
    option = key.removeprefix("TULLE_").lower().replace("_", "-")
    text = f"this version has no setting {key}, and ignores it (`tulle set --unset {option}` removes it)"
    return Problem(line, text, blocks_commands=False)


def _misspelt(key: str) -> str:
    """What is wrong with an unknown variable; "" if it is probably meant for a library, like HTTP_PROXY."""
    upper = key.upper()
    prefix, _, rest = upper.partition("_")
    has_prefix = bool(difflib.get_close_matches(prefix, ("TULLE", "WEAVE"), n=1, cutoff=0.8))
    meant = f"TULLE_{rest if has_prefix else upper}"
    seems_meant_for_tulle = has_prefix or meant in KNOWN or "PASS" in upper or "TULLE" in upper
    if upper in _STANDARD or not seems_meant_for_tulle:
        return ""
    close = difflib.get_close_matches(meant, KNOWN, n=1, cutoff=0.3)
    return f"there is no setting {key}" + (f"; did you mean {close[0]}?" if close else "")


def _shown(names: Iterable[str]) -> str:
    """``NAME=VALUE`` for a message, with the first of ``names`` that is a known variable.

    Any other word is not shown, because it may be a password.
    """
    return next((f"{name}=VALUE" for name in names if name in KNOWN), "NAME=VALUE")
