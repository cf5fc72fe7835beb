"""Reads and changes single fields of Docker's JSON objects.

The engine ignores the case of field names, because it uses Go's ``encoding/json`` (``ReadJSON`` in moby 28's
api/server/httputils). Some old clients do not use the documented case, so these functions ignore it too.
"""

from collections.abc import Sequence
from typing import Any

from tulle.errors import UserError

Json = dict[str, Any]


def key_of(thing: Json, name: str) -> str:
    """The field ``name`` as it is written in ``thing``; ``name`` if it is absent."""
    if name in thing:
        return name
    return next((key for key in thing if key.lower() == name.lower()), name)


def text(thing: Json, name: str) -> str:
    """A text field; empty if it is absent. Raises UserError if it is not text."""
    value = thing.get(key_of(thing, name))
    if value is None:
        return ""
    if not isinstance(value, str):
        raise UserError(f"{name} must be text")
    return value


def words(thing: Json, name: str) -> list[str] | None:
    """A list of texts; a single text counts as a list of one. None if it is absent. Raises UserError."""
    value = thing.get(key_of(thing, name))
    if isinstance(value, str):
        return [value]
    if value is None:
        return None
    if not isinstance(value, list) or not all(isinstance(word, str) for word in value):
        raise UserError(f"{name} must be a list of texts")
    return value


def part(thing: Json, name: str) -> Json:
    """An object inside ``thing``, which is created if it is absent. Raises UserError."""
    key = key_of(thing, name)
    value = thing.get(key)
    if value is None:
        value = thing[key] = {}
    if not isinstance(value, dict):
        raise UserError(f"{name} must be an object")
    return value


def put(thing: Json, name: str, value: str | Sequence[str]) -> None:
    """Set a field, whatever the case of its name is."""
    thing[key_of(thing, name)] = value if isinstance(value, str) else list(value)
