"""Keeps a machine with a copy of another host's state from taking that host's place.

An ephemeral host gets a new identity if its state file was written on another machine. Such state comes from
an image that was taken after ``join``. Its clones would share one lease, and allocate the same addresses.

A permanent host keeps its identity, because that is how its backup is restored on another machine. If the
mesh finds two machines with one peer ID, the loser (``mesh/moves.py``) writes ``CLONE_FILE``, stops,
and does not start again.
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
"""In the state directory. It has the peer ID that belongs to the other machine."""
MOVE_CHECK_INTERVAL = 60.0
_PROOF_CONTEXT = b"tulle move 1"


class CloneGuard(Feature):
    """Stops the daemon if this machine loses against another machine with its peer ID. It also completes this
    machine's pending move, and reports the move until then."""

    def __init__(self, core: Core, identity: Identity) -> None:
        self._core, self._identity = core, identity
        self._is_first_start_here = made_elsewhere(core.records, this_machine())
        core.runner.subscribe(IsClone, self._stop_if_credible)

    async def start(self) -> None:
        for note in self.problems():
            log.warning("%s", note)
        if self._identity.moves.pending:
            self._core.runner.spawn(self._complete_move())

    def problems(self) -> list[Problem]:
        """The note is no warning, because a restore looks like a clone until the original runs too.

        A host without other hosts cannot complete its move, so its note ends at the next start.
        """
        options, hosts = self._core.options, self._core.runner.node.hosts
        if not self._moves().pending or not (self._is_first_start_here or len(hosts.all()) > 1):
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
        return self._core.runner.node.mesh.update_moves(now())

    async def _complete_move(self) -> None:
        """Wait until this machine has replaced the machine that its state is from, and store that."""
        while (moves := self._moves()).pending:  # noqa: ASYNC110
            await asyncio.sleep(MOVE_CHECK_INTERVAL)
        log.info("the move to this machine is complete; the previous machine stops if it runs again")
        self._store(moves)

    def _store(self, moves: Moves) -> None:
        for record in moves_records(moves):
            self._core.runner.node.keep(Save(*record))
        self._core.runner.pump_soon()

    def _stop_if_credible(self, event: IsClone) -> None:
        """Stop, and let the next start within this process refuse with the remedy (``refuse_clone``).

        If a user removes ``CLONE_FILE``, this machine outranks the winner. Raises OSError.
        """
        core, identity = self._core, self._identity
        if not is_credible(event.proof, structs.replace(identity, moves=self._moves())):
            log.debug("%s calls this machine a clone, but has no proof", event.witness)
            return
        log.error("this machine is a copy of a host that still runs, according to %s", event.witness)
        core.ending.set()  # even if the file cannot be written
        safeguards.write(Path(core.options.state_dir, CLONE_FILE), f"{format_name(identity.name)}\n".encode())
        self._store(identity.moves.overruling())
        core.restart()


def move_proof(identity: Identity) -> str:
    """The signed number of this machine's completed moves, as "NUMBER:SIGNATURE"; "" if it has never moved.

    A pending move is included, because it can complete while the link that has carried the proof stays up.
    """
    if not any(identity.moves):
        return ""
    completed = identity.moves.completed + bool(identity.moves.pending)
    signature = identity.host_key.sign(_PROOF_CONTEXT, _signed_text(identity.name, completed))
    return f"{completed}:{b64encode(signature).decode()}"


def is_credible(proof: str, identity: Identity) -> bool:
    """Whether this machine believes a host that calls it a clone, and shows this ``move_proof``.

    A machine with a pending move knows that it is a copy, and its original has nothing to prove. Any other
    machine needs proof that its own host key has signed a later move.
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
