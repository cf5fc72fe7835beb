"""Counts the objects that a simulated node keeps in memory, so that the invariants can detect leaks."""

from collections import deque
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from tulle.sim.daemon import Daemon

_COLLECTIONS = (list, tuple, set, frozenset, deque)
_TEXTS = frozenset((bytes, bytearray, str))
_ATOMS = frozenset((int, float, bool, type(None)))
_BYTES_PER_OBJECT = 64

_BASE, _PER_HOST, _PER_PATH, _PER_ENTRY = 1000, 370, 500, 30
"""The terms of ``memory_limit``, in the unit of ``memory_objects``."""


def memory_limit(daemon: Daemon, hosts: int, waiting: int) -> int:
    """The limit for a node that knows this many hosts and has this many waiting requests.

    It is proportional to the data that the node needs (hosts, paths, arcs of the ring, names, addresses in
    use), and does not depend on the time it has run.
    """
    held = sum(map(len, daemon.ipam.held().values()))
    entries = len(daemon.ipam.ring.entries) + sum(1 for _ in daemon.names.entries()) + held + waiting
    entries += daemon.networks.known
    if daemon.node.members is not None:
        entries += daemon.node.members.known
    return _BASE + _PER_HOST * hosts + _PER_PATH * daemon.sleeve.open_paths + _PER_ENTRY * entries


def memory_objects(node: object) -> int:
    """Count the elements of all collections that are reachable from ``node``.

    Every 64 bytes of a string count as one more element. Objects of the simulator are not counted.
    """
    seen: set[int] = set()
    total, unvisited = 0, [node]
    while unvisited:
        value = unvisited.pop()
        kind: Any = type(value)
        if kind in _ATOMS or id(value) in seen:
            continue
        seen.add(id(value))
        if kind in _TEXTS:
            total += len(value) // _BYTES_PER_OBJECT  # type: ignore[arg-type]
            continue
        is_collection, read_contents = _reader(kind)
        inside = read_contents(value)
        total += len(inside) if is_collection else 0
        unvisited += inside
    return total


@cache
def _reader(kind: type) -> tuple[bool, Callable[[Any], list[object]]]:
    """Whether objects of this type are collections, and how to read their contents."""
    if issubclass(kind, Mapping):
        return True, lambda value: [*value.keys(), *value.values()]
    if issubclass(kind, _COLLECTIONS):
        return True, list
    if not _is_ours(kind):
        return False, lambda value: []
    slots = [slot for base in kind.__mro__ for slot in getattr(base, "__slots__", ())]
    return False, lambda value: [
        *getattr(value, "__dict__", {}).values(),
        *(getattr(value, slot) for slot in slots if hasattr(value, slot)),
    ]


def _is_ours(kind: type) -> bool:
    return kind.__module__.startswith("tulle.") and not kind.__module__.startswith("tulle.sim.")
