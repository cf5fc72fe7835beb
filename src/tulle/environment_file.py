"""Parses and edits files in the format of systemd's ``EnvironmentFile=``, such as /etc/default/tulle.

The parser follows ``parse_env_file_internal`` in systemd's src/basic/env-file.c, so that tulle sees the same
values as systemd. systemd ignores lines that it does not understand, and reads some values differently from a
shell. The parser reports both cases. All code that reads or changes /etc/default/tulle uses this module.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

_UP_TO_EQUALS = re.compile(rb"[^=\r\n]*=")
# The groups: a single-quoted text and its closing mark, or a double-quoted text and its closing mark.
_QUOTED = re.compile(rb"""[ \t]*(?:'([^']*)('?)|"((?:\\.|[^"\\])*)("?))""", re.DOTALL)
_UNQUOTED = re.compile(rb"(?:\\.|[^\r\n])*", re.DOTALL)
_CHARACTER = re.compile(rb"\\(.|\Z)|(.)", re.DOTALL)  # an escaped or a plain character
_COMMENT = re.compile(rb"(?:\xef\xbb\xbf)?[#;](?:\\.|[^\r\n])*", re.DOTALL)
"""Before systemd 254, a backslash at the end of a comment continues the comment on the next line."""
_REST_OF_LINE = re.compile(rb"[^\r\n]*")
_SPACE, _LINE_ENDS = b" \t\r\n", b"\r\n"
_ESCAPED_IN_QUOTES = re.compile(rb'\\(["\\`$]|(\n))')  # before other characters, the backslash stays
_NEXT_ASSIGNMENT = re.compile(rb"\n\s*(export\s+)?[A-Za-z_]\w*=")


class Assignment(NamedTuple):
    """``NAME=VALUE``. The name is all text before the ``=``, even if systemd rejects it."""

    line: int
    start: int  # ``start`` and ``end`` are byte offsets in the file
    end: int
    name: bytes
    value: bytes
    problem: str  # how the value differs from what its author probably meant; "" if it does not
    is_unclosed: bool = False  # a closing quotation mark is missing, so the value takes the rest of the file

    @property
    def swallows_next(self) -> bool:
        """Whether the value continues into the next assignment, as after a missing quotation mark."""
        return _NEXT_ASSIGNMENT.search(self.value) is not None


class IgnoredLine(NamedTuple):
    """Text that systemd ignores: a line without ``=``, or a comment that a backslash continues."""

    line: int
    text: bytes


def parse(data: bytes) -> Iterator[Assignment | IgnoredLine]:
    """Everything in the file except ordinary comments and empty lines."""
    at, start, line = 0, 0, 1  # ``start`` and ``line``: where the latest entry or white space began
    while at < len(data):
        line += data.count(b"\n", start, at)
        start = at
        if data[at] in _SPACE:
            at += 1
        elif (comment := _COMMENT.match(data, at)) is not None:
            at = comment.end()
            if b"\n" in comment[0]:
                yield IgnoredLine(line, comment[0])
        elif (name := _UP_TO_EQUALS.match(data, at)) is None:
            at = _end_of_line(data, at)
            yield IgnoredLine(line, data[start:at])
        else:
            assignment = _assignment(data, line, name)
            at = assignment.end
            yield assignment


def assignments(data: bytes) -> Iterator[Assignment]:
    return (entry for entry in parse(data) if isinstance(entry, Assignment))


def with_variable(data: bytes, name: str, value: str | None) -> bytes:
    """Return the file's content with this variable set, or removed if ``value`` is None.

    Existing assignments are replaced in place. Without any, a line is appended. All other text is kept.
    """
    escaped = re.sub(r'(["\\])', r"\\\1", value or "")
    line = f'{name}="{escaped}"'.encode(errors="surrogateescape")
    done, rest = b"", data  # the edited part of the file, and the part that is still to be searched
    while old := next((found for found in assignments(rest) if found.name == name.encode()), None):
        # If a quotation mark is missing, replace only the first line: the next lines are other settings.
        end = _end_of_line(rest, old.start) if old.is_unclosed or old.swallows_next else old.end
        done, rest = done + rest[: old.start].rstrip(b" \t"), rest[end:]
        if value is None:
            rest = rest.removeprefix(b"\r").removeprefix(b"\n")
        else:
            done += line
    must_append = value is not None and not done  # ``done`` is empty if no assignment was replaced
    if not must_append:
        return done + rest
    return data + (b"\n" if data and not data.endswith(b"\n") else b"") + line + b"\n"


def _end_of_line(data: bytes, at: int) -> int:
    rest = _REST_OF_LINE.match(data, at)
    assert rest is not None
    return rest.end()


def _assignment(data: bytes, line: int, name: re.Match[bytes]) -> Assignment:
    """Parse the value after ``NAME=``: any number of quoted parts, and then an unquoted part.

    Inside the unquoted part, quotation marks are ordinary characters.
    """
    key, at = name[0][:-1].strip(_SPACE), name.end()
    value = b""
    while (quoted := _QUOTED.match(data, at)) is not None:
        single, closed_single, double, closed_double = quoted.groups()
        value += single if single is not None else _ESCAPED_IN_QUOTES.sub(_unescaped, double)
        at = quoted.end()
        if not (closed_single or closed_double):
            problem = "the quotation mark at the beginning of the value is not closed"
            return Assignment(line, name.start(), len(data), key, value, problem, is_unclosed=True)
    while data[at : at + 1] in (b" ", b"\t"):
        at += 1
    plain = _UNQUOTED.match(data, at)
    assert plain is not None
    unquoted, problem = _unquoted_part(plain[0])
    return Assignment(line, name.start(), plain.end(), key, value + unquoted, problem)


def _unquoted_part(text: bytes) -> tuple[bytes, str]:
    """The value of an unquoted text, and its ``Assignment.problem``.

    A backslash escapes the next character. Trailing spaces are dropped, unless they are escaped or a
    backslash follows.
    """
    value, problem = b"", ""
    if re.search(rb"(\A|[ \t])#", text):
        problem = "a comment needs a line of its own; for a value with #, use quotation marks"
    kept = 0  # the length of ``value`` without the trailing spaces to drop
    for match in _CHARACTER.finditer(text):
        escaped, char = match.groups()
        if escaped is not None and escaped in _LINE_ENDS:  # a continued line, or b"" at the end of the file
            kept = len(value)
            continue
        value += escaped or char
        if escaped is not None or char not in _SPACE:
            kept = len(value)
        if escaped is not None and escaped.isalnum():
            problem = "systemd removes the backslash; put the value between single quotation marks"
    return value[:kept], problem


def _unescaped(found: re.Match[bytes]) -> bytes:
    """Replace a match of ``_ESCAPED_IN_QUOTES``. An escaped line feed only continues the line."""
    return b"" if found[2] else found[1]
