"""Translates between the daemon's options and the variables in /etc/default/tulle. It does no I/O.

An option is identified by its field in ``LaunchOptions``, such as ``mtu``. The file can set it in two ways:
as a variable of its own (``TULLE_MTU=1300``), and as a flag in ``TULLE_OPTIONS``, which takes precedence. A
change removes both forms and writes one, so the last change always takes effect. Everything else in
``TULLE_OPTIONS`` stays.
"""

import os
import shlex
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

from tulle.cli.flags import FLAGS, Flag
from tulle.cli.weave.flags import with_current_names
from tulle.config.lists import split_list
from tulle.errors import UserError

Value = str | tuple[str, ...]
"""The value of an option: a tuple for a repeatable option, and "1" or "0" for a switch."""

LAUNCHED = "TULLE_LAUNCHED"
"""The variable that lists the fields which ``weave launch`` has set. The next launch replaces these."""
_OPTIONS = "TULLE_OPTIONS"
_WITH_COMMAS = ("published_ports", "published_addresses")
"""Repeatable options whose value is one comma-separated text instead of a tuple, in the file and in JSON."""
_BY_FIELD = {flag.field: flag for flag in FLAGS}
_BY_SPELLING = {spelling: flag for flag in FLAGS for spelling in (flag.spelling, flag.short) if spelling}


class _OptionWords(NamedTuple):
    """One option in TULLE_OPTIONS, such as the words ``--mtu 1300``. ``flag`` is None for an unknown word."""

    flag: Flag | None
    value: str
    words: list[str]


def current_options(variables: Mapping[str, str]) -> dict[str, Value]:
    """The options that the service gets from these variables, by field."""
    options: dict[str, Value] = {}
    for flag in FLAGS:
        text = variables.get(_variable(flag.field))
        # The daemon ignores empty variables, except TULLE_PUBLISHED_PORTS, whose default would open ports.
        if text or (text is not None and flag.field == "published_ports"):
            options[flag.field] = normalized(flag.field, text)
    # Flags replace the variables. A repeatable flag collects its values; of any other, the last applies.
    all_values: dict[str, tuple[str, ...]] = {}
    for written_flag, value, _ in _parse_option_words(variables):
        if written_flag is None:
            continue
        field = written_flag.field
        all_values[field] = (*all_values.get(field, ()), value)
        options[field] = normalized(field, all_values[field] if written_flag.repeatable else value)
    return options


def normalized(field: str, value: Value) -> Value:
    """The value of an option in its canonical form, regardless of how list items were separated."""
    if not _BY_FIELD[field].repeatable:
        return value
    return ",".join(split_list(value)) if field in _WITH_COMMAS else split_list(value)


def configured_path(variables: Mapping[str, str], field: str) -> str:
    """The ``socket``, ``state_dir`` or ``password_file`` in these variables; "" for the default.

    These three options are not in ``FLAGS``, so ``current_options`` ignores them.
    """
    words = [word for written in _parse_option_words(variables) for word in written.words]
    path = variables.get(_variable(field), "")
    for word, following in pairwise([*words, ""]):
        spelling, equals, value = word.partition("=")
        if spelling == "--" + field.replace("_", "-"):
            path = value if equals else following
    return os.path.normpath(path) if path else ""


def changed_variables(
    variables: Mapping[str, str], changes: Mapping[str, Value | None]
) -> dict[str, str | None]:
    """The variables to write so that options get these new values; None removes a variable.

    ``changes`` is keyed by field, and None there restores the option's default.
    """
    before = list(_parse_option_words(variables))
    kept = [written for written in before if written.flag is None or written.flag.field not in changes]
    words = [word for written in kept for word in written.words]
    result: dict[str, str | None] = {}
    for field, value in changes.items():
        text = " ".join(value) if isinstance(value, tuple) else value
        result[_variable(field)] = text or None
        if text == "":  # an empty variable would be ignored, so write the empty value as a flag
            words += [_BY_FIELD[field].spelling, ""]
    if words != [word for written in before for word in written.words]:
        result[_OPTIONS] = shlex.join(words)
    launched = launched_fields(variables)
    if changes.keys() & launched:  # the changed options no longer belong to `weave launch`
        result[LAUNCHED] = ",".join(field for field in launched if field not in changes) or None
    return result


def launched_fields(variables: Mapping[str, str]) -> tuple[str, ...]:
    return split_list(variables.get(LAUNCHED, ""))


def _variable(field: str) -> str:
    return f"TULLE_{field.upper()}"


def _parse_option_words(variables: Mapping[str, str]) -> Iterator[_OptionWords]:
    try:
        words = iter(with_current_names(shlex.split(variables.get(_OPTIONS, ""))))
    except ValueError:
        raise UserError(f"{_OPTIONS} has a quotation mark that is not closed; correct it first") from None
    for word in words:
        spelling, equals, value = word.partition("=")
        flag = _BY_SPELLING.get(spelling)
        if flag is None or equals:
            yield _OptionWords(flag, value, [word])
        elif flag.metavar is None:  # a switch, which takes no value
            yield _OptionWords(flag, "1", [word])
        else:
            value = next(words, "")
            yield _OptionWords(flag, value, [word, value])
