"""Gives an ephemeral host a new identity if its state file was written on another machine.

Such state comes from an image that was taken after ``join``. Its clones would share one lease, and allocate
the same addresses. A permanent host keeps its identity, because that is how its backup is restored on another
machine.
"""

import logging
from pathlib import Path
from random import Random

from tulle.config.options import LaunchOptions
from tulle.core.record_kinds import CORE_KINDS
from tulle.daemon.state.identity import machine_record, made_elsewhere, name_record, random_name, this_machine
from tulle.events import Save
from tulle.host.state.host_key_file import remove_key
from tulle.host.state.store import Record, Store

log = logging.getLogger(__name__)


def renew_if_cloned(options: LaunchOptions, store: Store, records: list[Record], rng: Random) -> list[Record]:
    """Return the records to start with: on a clone, with a new peer ID, and without key and cluster state.

    Containers keep their records. Their addresses are later claimed again, or replaced. Raises StorageError.
    """
    machine = this_machine()
    if (
        options.invitation is None
        or not options.invitation.is_ephemeral
        or not made_elsewhere(records, machine)
    ):
        return records
    log.info("the state in %s is from another machine, so this host joins as a new host", options.state_dir)
    kinds = [kind for kind in CORE_KINDS if kind.of_cluster]
    former = [record for record in records if any(kind.describes(record) for kind in kinds)]
    store.commit(
        [
            *(Save(record.kind, record.key, None) for record in former),
            remove_key(Path(options.state_dir)),
            name_record(random_name(rng)),
            machine_record(machine),
        ]
    )
    return store.load()
