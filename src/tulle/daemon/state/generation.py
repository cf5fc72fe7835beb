"""Tells a host that first started with 0.16 or later from a host that was upgraded from an older release.

The stricter defaults of 0.16 do not apply to upgraded hosts, because an upgrade must not cut a host off. A
new host stores the record ``GENERATION`` at its first start, so a host without that record was upgraded.
``cluster leave`` deletes the state, and so makes any host new again.
"""

from collections.abc import Sequence

from tulle.daemon.state.saved_targets import has_run
from tulle.host.state.store import Record, Store

GENERATION = Record("daemon", "generation", b"0.16")
"""The release whose defaults the host has started with. It changes only if a release changes defaults."""


def is_first_start(store: Store, records: Sequence[Record], has_bridge: bool) -> bool:
    """Whether no daemon has run here. A bridge or a damaged state file shows that a daemon has."""
    return not (has_run(records) or store.lost or has_bridge)


def is_upgraded(records: Sequence[Record]) -> bool:
    """Whether the host first started with 0.15 or older. Also true for a host that has lost its state."""
    return all((record.kind, record.key) != (GENERATION.kind, GENERATION.key) for record in records)
