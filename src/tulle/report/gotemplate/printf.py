"""Go's ``printf`` for the templates of ``tulle report -f``.

It has only the verbs, such as ``%s`` and ``%d``, that the values in a report need.
"""

import json
import re
from typing import Any

from tulle.report.gotemplate.errors import TemplateError
from tulle.report.gotemplate.values import kind, show

MAX_WIDTH = 1000
_VERB = re.compile(r"%(?P<flags>[-+# 0]*)(?P<width>\d+)?(?:\.(?P<precision>\d*))?(?P<verb>.)?", re.DOTALL)


def printf(template: Any, *values: Any) -> str:
    """Format values. As in Go, mistakes are shown in the output, such as ``%!d(MISSING)``."""
    if not isinstance(template, str):
        raise TemplateError(f"printf takes a format string first, not {kind(template)}")
    unused = list(values)
    text = _VERB.sub(lambda match: _directive(match, unused), template)
    if unused:
        extra = ", ".join(f"{kind(value)}={show(value, '<nil>')}" for value in unused)
        text += f"%!(EXTRA {extra})"
    return text


def _directive(match: re.Match[str], unused: list[Any]) -> str:
    """The text for one ``%`` directive. Takes its value from the front of ``unused``."""
    verb = match["verb"]
    if verb is None:
        return "%!(NOVERB)"
    if verb == "%":
        return "%"
    if not unused:
        return f"%!{verb}(MISSING)"
    width, precision = _checked_width(match["width"]), _checked_width(match["precision"])
    value = unused.pop(0)
    text = _format(verb, match["flags"], precision if match["precision"] is not None else None, value)
    if "-" in match["flags"]:
        return text.ljust(width)
    if "0" in match["flags"] and kind(value) in ("int", "float64"):
        return text.zfill(width)
    return text.rjust(width)


def _checked_width(digits: str | None) -> int:
    number = int(digits[:9]) if digits else 0
    if number > MAX_WIDTH:
        raise TemplateError(f"a width of {number} in printf is more than {MAX_WIDTH}")
    return number


def _format(verb: str, flags: str, precision: int | None, value: Any) -> str:
    """Format one value without padding."""
    what = kind(value)
    is_number = what in ("int", "float64")
    sign = "+" if "+" in flags and is_number and value >= 0 else ""
    if verb == "v" or (verb == "s" and what not in ("int", "float64", "bool", "nil")):
        text = show(value, "<nil>")
        return sign + (text if precision is None or what != "string" else text[:precision])
    if verb == "d" and what == "int":
        return sign + str(value)
    if verb in "xX" and what in ("int", "string"):
        text = format(value, "x") if what == "int" else value.encode().hex()
        return text.upper() if verb == "X" else text
    if verb in "eEfFgG" and what == "float64":
        if verb in "gG" and precision is None:
            return sign + show(value)
        return sign + format(value, f".{6 if precision is None else precision}{verb}")
    if verb == "t" and what == "bool":
        return show(value)
    if verb == "q" and what == "string":
        return json.dumps(value, ensure_ascii=False)
    if verb == "T":
        return what
    return f"%!{verb}({what}={show(value, '<nil>')})" if what != "nil" else f"%!{verb}(<nil>)"
