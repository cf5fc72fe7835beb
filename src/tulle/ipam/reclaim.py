"""Recovers addresses that are in use here but belong to another peer.

That happens if another peer takes over this host's range, for example after ``tulle host rm --force``. This
host asks the new owner for each address, and the owner refuses if it uses the address itself.
"""

from ipaddress import IPv4Address

from tulle.instant import Instant
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.ipam.space_requests import SpaceRequests

BATCH = 64
"""Addresses requested at a time; the rest follows on later ticks."""

RETRY_DENIED = 60.0
"""Seconds until an owner that uses the address itself is asked again."""


class Reclaimer:
    """Requests each such address on every ``tick``, and logs an error if its owner refuses."""

    def __init__(
        self, owned: OwnedRanges, space_requests: SpaceRequests, journal: Journal, directory: Directory
    ) -> None:
        self._owned, self._space_requests = owned, space_requests
        self._journal, self._directory = journal, directory
        self._retry_at: dict[int, float] = {}  # when to ask again for each address that was refused

    def is_denied(self, address: int) -> bool:
        """Whether the owner uses the address itself."""
        return address in self._retry_at

    def tick(self, now: Instant) -> None:
        """Request some of the *conflicts*: the addresses in use here that another peer owns."""
        conflicts = self._owned.conflicts
        for address in [address for address in self._retry_at if address not in conflicts]:
            del self._retry_at[address]
        due = sorted(address for address in conflicts if now.mono >= self._retry_at.get(address, 0.0))
        for address in due[:BATCH]:
            wanted = Range(address, address + 1)
            # ``request`` does not wait. Its result turns False on a later tick, once the owner has refused.
            is_open = self._space_requests.request(wanted, self._owned.ring, now)
            if not is_open:
                self._note_denial(address, now)

    def _note_denial(self, address: int, now: Instant) -> None:
        if address not in self._retry_at:
            owner, holder = self._owned.ring.owner(address), self._owned.allocations.holder(address)
            self._journal.log(
                "error",
                f"{IPv4Address(address)} is used twice: here by {holder}, and on"
                f" {self._directory.label(owner)}, which owns it now; give one of the two another address",
            )
        self._retry_at[address] = now.mono + RETRY_DENIED


def lost_range(piece: Range, owned: OwnedRanges, directory: Directory) -> str:
    """The log line for a range that another peer took."""
    label = directory.label(owned.ring.owner(piece.start))
    conflicts = len(owned.space.used_in(piece))
    rest = f"; {conflicts} addresses in use here are requested from it" if conflicts else ""
    return f"the range {piece} belongs to {label} now and is given up here{rest}"
