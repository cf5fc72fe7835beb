"""Loads the state file, and handles every damaged record in the same way.

The daemon starts anyway, and ``status`` reports the record. A copy is kept under the kind ``damaged:KIND``.
The record itself is dropped, or, if it guards security, replaced by one that allows nothing.
``KINDS`` says how to recognize a damaged record of each kind.
"""

import logging
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network

import msgspec

from tulle.core.record_kinds import CORE_KINDS, RecordKind, is_text, json_of, unchanged
from tulle.daemon.state.identity import saved_name
from tulle.daemon.state.migration import OLD_KINDS, migrate
from tulle.daemon.state.password_mark import saved_salt
from tulle.errors import StorageError
from tulle.events import Save
from tulle.features.claims.stored import CLONES, OWN_CLAIMS
from tulle.features.gateways.egress_health import BEST_ROUTES
from tulle.features.membership.ephemeral.stored_token import TOKEN_RECORD
from tulle.features.membership.joining import MEMBERSHIP_KINDS, is_stranded, return_to_former
from tulle.features.policy.store import StoredPolicy
from tulle.features.quarantine import reused_addresses
from tulle.host.firewall import gwbridge_isolation
from tulle.host.state.store import Record, Store
from tulle.networks.container_reference import is_engine_id
from tulle.resources.policy import NOBODY
from tulle.runtimes.docker.plugin.addresses import former_addresses
from tulle.runtimes.docker.plugin.containers import container_repair
from tulle.runtimes.docker.plugin.networks import network_records

log = logging.getLogger(__name__)

DAMAGED = "damaged:"
MAX_REPORTED = 5
"""The number of damaged records that ``status`` lists individually."""


def _deny_all(record: Record) -> bytes:
    return msgspec.json.encode(StoredPolicy(command=NOBODY, in_docker=is_engine_id(record.key)))


# Each ``RecordKind`` has the kind, a function that validates a record, and what its loss means for the user.
# With ``key``, it applies to only that record. ``substitute`` makes the replacement for a damaged record. A
# record that is ``of_cluster`` is dropped when this host joins another cluster.
KINDS = (
    *CORE_KINDS,
    *OLD_KINDS,
    *MEMBERSHIP_KINDS,
    TOKEN_RECORD,
    CLONES,
    OWN_CLAIMS,
    BEST_ROUTES,
    RecordKind(
        "daemon",
        lambda record: saved_name([record]),
        "the peer ID is taken from the bridge, if any",
        key="name",
    ),
    RecordKind("daemon", is_text, key="bridge"),
    RecordKind("daemon", lambda record: 0 <= int(record.value) < 1 << 32, key="moves"),
    RecordKind("daemon", lambda record: 0 <= int(record.value) < 1 << 32, key="completed-moves"),
    RecordKind("daemon", lambda record: saved_salt([record]), key="salt"),
    RecordKind(  # kept even if damaged, because its presence shows that this is not the first start
        "daemon",
        json_of(list[str]),
        "if this host stays alone, run `tulle host connect ADDRESS`",
        key="targets",
        substitute=unchanged,
    ),
    RecordKind("daemon", json_of(dict[str, int]), key="target-preferences"),
    RecordKind("daemon", json_of(int), key="seen-preference"),
    RecordKind("daemon", json_of(list[str]), key="seeds"),
    RecordKind("daemon", json_of(list[str]), key="launch-peers"),
    RecordKind("daemon", json_of(list[tuple[str, str]]), key="listen-addresses"),
    RecordKind("kubernetes", json_of(msgspec.Raw), "it is read from the API server again"),
    RecordKind("docker", is_text, key="socket"),
    RecordKind(gwbridge_isolation.KIND, lambda record: IPv4Network(record.value.decode())),
    RecordKind(
        network_records.KIND,
        json_of(network_records.NetworkRecord),
        "it is recovered from Docker and the other hosts",
    ),
    RecordKind(
        former_addresses.KIND, json_of(former_addresses.Holder), "an updated container may get a new address"
    ),
    RecordKind(
        container_repair.KIND,
        json_of(container_repair.Reconnection),
        "connect that container to that network again",
    ),
    RecordKind(
        reused_addresses.KIND,
        json_of(reused_addresses.Reuse),
        "a host without a daemon may take a container for the former holder of its address",
        of_cluster=True,
    ),
    RecordKind(
        "rules",
        json_of(StoredPolicy),
        "that container accepts no connections until its policy is set again, or `tulle policy reset` is run",
        substitute=_deny_all,
    ),
)


def load_records(store: Store) -> list[Record]:
    """All usable records, in today's form. ``store.notes`` gets the damaged ones. Raises StorageError."""
    records = store.load()
    changes, notes = _repairs(records)
    # A host that was moving to another cluster, but has lost the destination, returns to its former cluster.
    repaired = _changed(records, changes)
    if is_stranded(repaired):
        changes += return_to_former(repaired)
    changes += migrate(_changed(records, changes))  # converts the records of earlier releases
    if len(notes) > MAX_REPORTED:
        notes[MAX_REPORTED:] = [
            f"{len(notes) - MAX_REPORTED} more stored records are damaged; check the disk"
        ]
    store.notes += notes
    try:
        store.commit(changes)
    except StorageError as error:
        log.error("damaged and old records stay in the state file for now: %s", error)
    return _changed(records, changes) if changes else records


def _repairs(records: Iterable[Record]) -> tuple[list[Save], list[str]]:
    """The changes that set the damaged records aside, and a note for ``status`` about each."""
    changes, notes = [], []
    for record in records:
        kind = next((kind for kind in KINDS if kind.describes(record)), None)
        if kind is not None and kind.is_damaged(record):
            changes.append(Save(DAMAGED + record.kind, record.key, record.value))
            changes.append(
                Save(record.kind, record.key, kind.substitute(record) if kind.substitute else None)
            )
            notes.append(
                f"the stored record {record.kind} {record.key[:80]!r} is damaged: {kind.consequence}"
            )
    return changes, notes


def _changed(records: Iterable[Record], changes: Sequence[Save]) -> list[Record]:
    """The records after applying these changes in memory."""
    values: dict[tuple[str, str], bytes | None] = {(kind, key): value for kind, key, value in records}
    values |= {(change.kind, change.key): change.value for change in changes}
    return sorted(Record(kind, key, value) for (kind, key), value in values.items() if value is not None)
