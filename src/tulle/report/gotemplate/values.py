"""Treats the report's JSON values as Go values: their type names, and how Go prints them.

Conditions need nothing from here, because Go's templates and Python regard the same values as false.
"""

import math
from typing import Any


def is_struct(value: Any) -> bool:
    """Whether a dict represents a Go struct: its keys are field names, which begin with a capital letter."""
    return isinstance(value, dict) and bool(value) and all(key[:1].isupper() for key in value)


def kind(value: Any) -> str:
    """The type of a value, for error messages."""
    if value is None:
        return "nil"
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, int):
        return "int"
    if isinstance(value, float):
        return "float64"
    if isinstance(value, str):
        return "string"
    if isinstance(value, list):
        return "list"
    return "struct" if is_struct(value) else "map"


def show(value: Any, nil: str = "<no value>") -> str:
    """The value as ``{{...}}`` and ``%v`` print it.

    ``nil`` is the text for None. Inside a list, map or struct, None is always ``<nil>``.
    """
    if value is None:
        return nil
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return show_float(value)
    if isinstance(value, list):
        return f"[{' '.join(show(part, '<nil>') for part in value)}]"
    if is_struct(value):
        return "{" + " ".join(show(part, "<nil>") for part in value.values()) + "}"
    if isinstance(value, dict):
        parts = (f"{key}:{show(value[key], '<nil>')}" for key in sorted(value))
        return f"map[{' '.join(parts)}]"
    return str(value)


def show_float(value: float) -> str:
    """A float as Go prints it: with an exponent only if its magnitude is below 1e-4, or at least 1e21."""
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    if value == 0 or 1e-4 <= abs(value) < 1e21:
        text = format(value, "f") if "e" in repr(value) else repr(value)
        return text.rstrip("0").rstrip(".") if "." in text else text
    mantissa, exponent = repr(value).split("e")
    return f"{mantissa.removesuffix('.0')}e{int(exponent):+03d}"
