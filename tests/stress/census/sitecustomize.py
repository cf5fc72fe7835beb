"""Runs inside the daemons of the census: counts their objects at a signal, and shortens some limits."""

import asyncio
import gc
import json
import os
import signal
import sys
from collections import Counter, deque
from functools import lru_cache
from pathlib import Path
from types import ModuleType
from typing import Any

COLLECTIONS = dict, list, set, frozenset, tuple, deque
CACHE = type(lru_cache(print))


def size(collection: Any, depth: int = 2) -> int:
    values = list(collection.values()) if isinstance(collection, dict) and depth else ()
    return len(collection) + sum(size(value, depth - 1) for value in values if isinstance(value, COLLECTIONS))


def without_cancelled_timers(loop: Any) -> list[asyncio.TimerHandle]:
    """The loop keeps a cancelled timer until it is due, unless most of over 100 timers are cancelled
    (``BaseEventLoop._run_once``). So these have a bound, and only the others can leak."""
    return [timer for timer in loop._scheduled if not timer.cancelled()]


def count_objects(*_signal: object) -> None:
    """Each collection is counted under the class or module that has it."""
    gc.unfreeze()  # frozen objects are not listed
    for thing in gc.get_objects():
        if type(thing) is CACHE and thing.cache_info().maxsize is not None:
            thing.cache_clear()  # it has a bound
    gc.collect()
    counts: Counter[str] = Counter()
    for thing in gc.get_objects():
        kind = type(thing)
        owner = thing.__name__ if kind is ModuleType else f"{kind.__module__}.{kind.__name__}"
        if not owner.startswith(("tulle", "asyncio", "_asyncio")):
            continue
        if isinstance(thing, asyncio.TimerHandle) and thing.cancelled():
            continue
        owner = owner.removeprefix("tulle.")
        counts[owner] += 1
        for name in [*getattr(thing, "__dict__", ()), *getattr(kind, "__slots__", ())]:
            if isinstance(value := getattr(thing, name, None), COLLECTIONS):
                is_timer_queue = isinstance(thing, asyncio.BaseEventLoop) and name == "_scheduled"
                counts[f"{owner}.{name}"] += size(
                    without_cancelled_timers(thing) if is_timer_queue else value
                )
    draft = Path(os.environ["TULLE_SOCKET"]).with_name("census.new")
    draft.write_text(json.dumps(counts))
    draft.rename(draft.with_suffix(".json"))


if {"daemon", "tulle.daemon"}.intersection(sys.orig_argv):
    signal.signal(signal.SIGRTMIN, count_objects)
    from tulle.runtimes.docker.plugin.addresses import former_addresses

    former_addresses.MAX_REMEMBERED = 4
    from tulle.features.limits import mac_pruner

    mac_pruner.FIRST_DELAY = mac_pruner.INTERVAL = mac_pruner.MIN_SILENCE = 3
    mac_pruner.MAX_GROWTH = -sys.maxsize
