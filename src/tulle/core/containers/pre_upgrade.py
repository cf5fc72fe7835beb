"""Remembers which containers existed when this host was upgraded to 0.16.

That version reads some labels more strictly, and applies allow rules to Docker's ``ports``. An upgrade must
not cut off clients, so these containers keep the earlier behaviour until they are recreated, and ``status``
reports those for which it differs.
"""

from collections.abc import Callable, Sequence

import msgspec

from tulle.core.containers import inventory
from tulle.events import Save
from tulle.host.state.store import Record

KIND, KEY = "daemon", "containers-before-0.16"
_KEYED_BY_CONTAINER = inventory.KIND, "rules"


def pre_upgrade_containers(records: Sequence[Record], keep: Callable[[Save], None]) -> frozenset[str]:
    """Their IDs. The first call on a host stores them, so the set never grows; on a new host it is empty."""
    for record in records:
        if (record.kind, record.key) == (KIND, KEY):
            return msgspec.json.decode(record.value, type=frozenset[str])
    found = frozenset(record.key for record in records if record.kind in _KEYED_BY_CONTAINER)
    keep(Save(KIND, KEY, msgspec.json.encode(sorted(found))))
    return found
