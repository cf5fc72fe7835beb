"""Keeps a machine with a copy of another host's state from taking that host's place.

An ephemeral host gets a new identity if its state file was written on another machine (``renew_if_cloned``).
Such state comes from a disk image that was taken after ``join``. All machines with that image would otherwise
share one lease, and allocate the same addresses.

A permanent host keeps its identity on another machine, because that is how a backup is restored. Such a start
is a *move*. The move is *pending* until a long-lasting link shows that the previous machine is gone.

If the mesh finds two machines with one peer ID, it compares their moves to decide which is the clone
(``mesh/moves.py``). The clone writes ``CLONE_FILE`` and stops (``CloneGuard``), and that file keeps it from
starting again (``refuse_clone``).
"""

import asyncio
import logging
from base64 import b64decode, b64encode
from pathlib import Path
from random import Random

from msgspec import structs

from tulle import remedies
from tulle.config.options import LaunchOptions
from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.core.node.runner import now
from tulle.core.record_kinds import CORE_KINDS
from tulle.daemon.state.identity import (
    Identity,
    board_record,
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
from tulle.membership.host_key import verify
from tulle.mesh.mesh_events import IsClone
from tulle.mesh.moves import Moves
from tulle.mesh.peername import PeerName, format_name
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

CLONE_FILE = "clone"
"""A file in the state directory of a clone. It contains the peer ID that belongs to the other machine."""
MOVE_CHECK_INTERVAL = 60.0
_PROOF_CONTEXT = b"tulle move 1"


class CloneGuard(Feature):
    """Stops the daemon if another host credibly reports that this machine is a clone.

    It also reports this machine's pending move in ``status``, and saves the move once it is completed.
    """

    def __init__(self, core: Core, identity: Identity) -> None:
        self._core, self._identity = core, identity
        # Whether the records that this run has loaded were written by another machine.
        self._is_first_start_here = made_elsewhere(core.records, this_machine())
        core.runner.subscribe(IsClone, self._stop_if_credible)

    async def start(self) -> None:
        for note in self.problems():
            log.warning("%s", note)
        if self._identity.moves.pending:
            self._core.runner.spawn(self._complete_move())

    def problems(self) -> list[Problem]:
        """A note while this machine's move is pending.

        It is not a warning, because a restored backup and a clone look alike until the original runs too. A
        host without other hosts can never complete its move, so it shows the note only until its next start.
        """
        options, hosts = self._core.options, self._core.runner.node.hosts
        if not self._moves().pending:
            return []
        if not self._is_first_start_here and len(hosts.all()) <= 1:
            return []
        return [
            Problem(
                Code.STATE_MOVED,
                f"the state in {options.state_dir} was written on another machine",
                "after a restore or a move, keep the previous machine off until this note ends, usually"
                f" after an hour; otherwise this machine stops. On a clone, {_rejoin(options)}",
            )
        ]

    def _moves(self) -> Moves:
        """The current moves. Unlike ``identity.moves``, they include a move completed since the start."""
        return self._core.runner.node.mesh.update_moves(now())

    async def _complete_move(self) -> None:
        """Wait until this machine has replaced the machine that its state is from, and store that."""
        while (moves := self._moves()).pending:  # noqa: ASYNC110
            await asyncio.sleep(MOVE_CHECK_INTERVAL)
        log.info("the move to this machine is complete; the previous machine stops if it runs again")
        self._store(moves)

    def _store(self, moves: Moves) -> None:
        """Queue these counts for the state file, without waiting for the disk."""
        for record in moves_records(moves):
            self._core.runner.node.keep(Save(*record))
        self._core.runner.pump_soon()

    def _stop_if_credible(self, event: IsClone) -> None:
        """Write ``CLONE_FILE`` and restart, so that ``refuse_clone`` ends the process with the remedy.

        A user may remove the file to declare this machine the real host. ``event.witness`` is the host that
        has reported the clone. Raises OSError.
        """
        core, identity = self._core, self._identity
        if not is_credible(event.proof, structs.replace(identity, moves=self._moves())):
            log.debug("%s calls this machine a clone, but has no proof", event.witness)
            return
        log.error("this machine is a copy of a host that still runs, according to %s", event.witness)
        core.ending.set()  # first, so that the daemon stops even if the file cannot be written
        safeguards.write(Path(core.options.state_dir, CLONE_FILE), f"{format_name(identity.name)}\n".encode())
        self._store(self._moves().overruling())  # outranks the other machine, if a user removes the file
        core.restart()


def move_proof(identity: Identity) -> str:
    """The signed number of this machine's completed moves, as "NUMBER:SIGNATURE"; "" if it has never moved.

    Other hosts get this proof in the handshake, and show it to the previous machine if that runs again. A
    pending move is counted as completed, because it can complete without a new handshake.
    """
    moves = identity.moves
    if not moves.pending and not moves.completed:
        return ""
    completed = moves.completed + (1 if moves.pending else 0)
    signature = identity.host_key.sign(_PROOF_CONTEXT, _signed_text(identity.name, completed))
    return f"{completed}:{b64encode(signature).decode()}"


def is_credible(proof: str, identity: Identity) -> bool:
    """Whether to believe a host that calls this machine a clone, and shows the other machine's proof.

    A machine with a pending move needs no proof, because it knows that it is a copy. Any other machine needs
    a ``move_proof`` with more moves than its own, signed with the host key that both machines have.
    """
    if identity.moves.pending:
        return True
    number, _, encoded = proof.partition(":")
    try:
        completed, signature = int(number), b64decode(encoded)
    except ValueError:
        return False
    return completed > identity.moves.completed and verify(
        identity.host_key.public, _PROOF_CONTEXT, _signed_text(identity.name, completed), signature
    )


def _signed_text(name: PeerName, completed: int) -> bytes:
    return f"{format_name(name)} {completed}".encode()


def _rejoin(options: LaunchOptions) -> str:
    return RESET_NODE if options.kubernetes else remedies.REJOIN


async def refuse_clone(options: LaunchOptions, name: PeerName) -> None:
    """Raise NoCredentials on a known clone, and remove its tunnels, which have the original's key."""
    file = Path(options.state_dir, CLONE_FILE)
    if safeguards.read(file).strip() != format_name(name).encode():
        return
    await remove_device(options.bridge)
    await asyncio.to_thread(remove_wireguard, options.bridge)
    raise NoCredentials(
        f"this machine is a copy of the host {format_name(name)}, which runs on another machine; to make it a"
        f" new host, {_rejoin(options)}. If it should replace the other"
        f" machine, turn that off, remove the file {file} here, and start tulle again"
    )


def renew_if_cloned(options: LaunchOptions, store: Store, records: list[Record], rng: Random) -> list[Record]:
    """Give an ephemeral host a new identity if its state is from another machine. Returns the records.

    The host gets a new peer ID, and loses its host key and the cluster's state. Containers keep their
    records; their addresses are later claimed again, or replaced. Raises StorageError.
    """
    machine = this_machine()
    is_ephemeral = options.invitation is not None and options.invitation.is_ephemeral
    if not is_ephemeral or not made_elsewhere(records, machine):
        return records
    log.info("the state in %s is from another machine, so this host joins as a new host", options.state_dir)
    kinds = [kind for kind in CORE_KINDS if kind.of_cluster]
    of_cluster = [record for record in records if any(kind.describes(record) for kind in kinds)]
    deletions = [Save(record.kind, record.key, None) for record in of_cluster]
    store.commit(
        [
            *deletions,
            remove_key(Path(options.state_dir)),  # deletes the key file now, and its record in this commit
            name_record(random_name(rng)),
            machine_record(machine),  # this record and the next make the state this machine's
            board_record(),
        ]
    )
    return store.load()
