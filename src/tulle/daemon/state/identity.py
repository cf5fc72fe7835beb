"""The identity of this daemon, and its records in the state file: peer ID, UID, machine, bridge.

A *move* is a start of this host's state on another machine, such as a clone or new hardware. It is *pending*
at first, and *completed* once the original machine has stayed away long enough. If two machines claim the
same peer ID, these counts decide which is the copy (``mesh.moves``).
"""

import random
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from pathlib import Path

import msgspec

from tulle.host.state.store import Record
from tulle.membership.channel import MembersChannel
from tulle.membership.host_key import HostKey
from tulle.mesh.moves import Moves
from tulle.mesh.peername import PeerName, format_name, parse_name
from tulle.node.records import saved_values

_KIND, _PEER_ID, _MACHINE, _BRIDGE = "daemon", "name", "machine", "bridge"  # a record kind and its keys
_BOARD, _PENDING_MOVES, _COMPLETED_MOVES = "board", "moves", "completed-moves"
_MACHINE_FILES = (Path("/etc/machine-id"), Path("/sys/class/dmi/id/product_uuid"))
BOARD_SERIAL = Path("/sys/firmware/devicetree/base/serial-number")
"""A board such as a Raspberry Pi has no DMI, and a copy of its SD card has the same machine ID."""
_LOCALLY_ADMINISTERED, _MULTICAST = 0x02 << 40, 0x01 << 40  # flags in the first byte of a MAC address


class Identity(msgspec.Struct, frozen=True):
    """Who this host is in its cluster."""

    name: PeerName
    host_key: HostKey
    members: MembersChannel | None  # None in a cluster without a password
    moves: Moves = Moves()  # how often this host's state was started on another machine


def saved_name(records: Iterable[tuple[str, str, bytes]]) -> PeerName | None:
    """The peer ID of the last run; None if there was none."""
    try:
        return parse_name(next(saved_values(records, _KIND, _PEER_ID), b"").decode())
    except ValueError:
        return None


def random_name(rng: random.Random) -> PeerName:
    """A new peer ID that is also a valid MAC address."""
    return PeerName((rng.getrandbits(48) | _LOCALLY_ADMINISTERED) & ~_MULTICAST)


def name_record(name: PeerName) -> Record:
    return Record(_KIND, _PEER_ID, format_name(name).encode())


def name_of_bridge(mac: str) -> PeerName | None:
    """The peer ID of the daemon that created a bridge with this MAC address (see ``bridge_mac``)."""
    try:
        return parse_name(mac)
    except ValueError:
        return None


def bridge_record(bridge: str) -> Record:
    return Record(_KIND, _BRIDGE, bridge.encode())


def saved_bridge(records: Iterable[tuple[str, str, bytes]]) -> str | None:
    """The bridge of the last run; None if that is not known."""
    return next((value.decode(errors="replace") for value in saved_values(records, _KIND, _BRIDGE)), None)


def this_machine(files: Iterable[Path] = _MACHINE_FILES) -> bytes:
    """A digest that differs between a machine and one with a copy of its disk; empty if there are no ids."""
    return _digest(files)


def _digest(files: Iterable[Path]) -> bytes:
    ids = [path.read_bytes().strip() for path in files if _readable(path)]
    return blake2b(b"\0".join(ids), digest_size=16).hexdigest().encode() if any(ids) else b""


def machine_record(machine: bytes) -> Record:
    """The record with the digest of the machine, to detect copies of the state file."""
    return Record(_KIND, _MACHINE, machine)


def board_record() -> Record:
    """The record with the digest of this board's serial number, which is empty on other machines.

    It is separate from ``machine_record``, because 0.16 would take any change of that record for a move.
    """
    return Record(_KIND, _BOARD, _digest([BOARD_SERIAL]))


def made_elsewhere(records: Sequence[tuple[str, str, bytes]], machine: bytes) -> bool:
    """Whether another machine or board wrote these records. An empty digest is unknown, and never differs."""
    for _, key, current in (machine_record(machine), board_record()):
        stored = next(saved_values(records, _KIND, key), b"")
        if current and stored and current != stored:
            return True
    return False


def count_moves(records: Sequence[Record], machine: bytes) -> Moves:
    """How often these records were started on another machine, including this start."""
    pending, completed = (
        int(next(saved_values(records, _KIND, key), b"0")) for key in (_PENDING_MOVES, _COMPLETED_MOVES)
    )
    if made_elsewhere(records, machine):
        pending += 1
    return Moves(pending=pending, completed=completed)


def moves_records(moves: Moves) -> list[Record]:
    """The records that store these counts; none for a host that has never moved."""
    if not moves.pending and not moves.completed:
        return []
    counts = {_PENDING_MOVES: moves.pending, _COMPLETED_MOVES: moves.completed}
    return [Record(_KIND, key, str(count).encode()) for key, count in counts.items()]


def new_uid(rng: random.Random) -> int:
    """A random number that identifies this run of the daemon. Zero is reserved for "none"."""
    return rng.randrange(1, 1 << 64)


def _readable(path: Path) -> bool:
    try:
        with path.open("rb"):
            return True
    except OSError:
        return False
