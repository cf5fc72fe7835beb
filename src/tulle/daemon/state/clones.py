"""Keeps a machine with a copy of another host's state from taking that host's place.

An ephemeral host gets a new identity if its state file was written on another machine. Such state comes from
an image that was taken after ``join``. Its clones would share one lease, and allocate the same addresses.

A permanent host keeps its identity, because that is how its backup is restored on another machine. If the
mesh finds two machines with one peer ID, the loser (``mesh/moves.py``) writes ``CLONE_FILE``, stops,
and does not start again.
"""

import asyncio
import logging
from pathlib import Path
from random import Random

from tulle import remedies
from tulle.config.options import LaunchOptions
from tulle.core.node.runner import NodeRunner, now
from tulle.core.record_kinds import CORE_KINDS
from tulle.daemon.state.identity import (
    Identity,
    machine_record,
    made_elsewhere,
    moves_records,
    name_record,
    random_name,
    this_machine,
)
from tulle.errors import NoCredentials
from tulle.events import Save
from tulle.host.state import safeguards
from tulle.host.state.host_key_file import remove_key
from tulle.host.state.store import Record, Store
from tulle.host.vxlan.device import remove_device
from tulle.host.wireguard.device import remove_wireguard
from tulle.kubernetes_remedies import RESET_NODE
from tulle.mesh.moves import Moves
from tulle.mesh.peername import PeerName, format_name

log = logging.getLogger(__name__)

CLONE_FILE = "clone"
"""In the state directory. It has the peer ID that belongs to the other machine."""
MOVE_CHECK_INTERVAL = 60.0


async def complete_move(runner: NodeRunner) -> None:
    """Wait until this machine has replaced the machine that its state is from, and store that."""
    while (moves := runner.node.mesh.update_moves(now())).pending:  # noqa: ASYNC110
        await asyncio.sleep(MOVE_CHECK_INTERVAL)
    log.info("the move to this machine is complete; the previous machine stops if it runs again")
    _store_moves(runner, moves)


def _store_moves(runner: NodeRunner, moves: Moves) -> None:
    for record in moves_records(moves):
        runner.node.keep(Save(*record))
    runner.pump_soon()


def record_clone(options: LaunchOptions, identity: Identity, runner: NodeRunner) -> None:
    """Keep this machine from starting. If a user removes the file, it is the host again. Raises OSError."""
    safeguards.write(Path(options.state_dir, CLONE_FILE), f"{format_name(identity.name)}\n".encode())
    _store_moves(runner, identity.moves.overruling())


async def refuse_clone(options: LaunchOptions, name: PeerName) -> None:
    """Raise NoCredentials on a known clone, and remove its tunnels, which have the original's key."""
    file = Path(options.state_dir, CLONE_FILE)
    if safeguards.read(file).strip() != format_name(name).encode():
        return
    await remove_device(options.bridge)
    await asyncio.to_thread(remove_wireguard, options.bridge)
    raise NoCredentials(
        f"this machine is a copy of the host {format_name(name)}, which runs on another machine; to make it a"
        f" new host, {RESET_NODE if options.kubernetes else remedies.REJOIN}. If it should replace the other"
        f" machine, turn that off, remove the file {file} here, and start tulle again"
    )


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
