"""Lets an ephemeral host allocate addresses on small isolated networks, by borrowing from a permanent host.

The reserve is divided into equal *pieces*. Each piece corresponds to one address on each isolated network,
which is called a *share*. Normally only the host that owns the whole piece may allocate its shares
(``networks.address_choice``).

An ephemeral host must not own a whole piece: it never gives space away, so other hosts could not get the
single addresses in the piece. Instead, the owner lends it only a small block inside the piece. No host owns
the whole piece then, so no other host can allocate its shares. The ephemeral host may allocate them as long
as it has that block.

The ring does not record that a block stands for a piece. So the owner says that in a ``PieceGrant``, which
the borrower keeps only in memory. A restarted daemon asks for other pieces.
"""

import math
from collections.abc import Sequence
from random import Random

from tulle.instant import Instant
from tulle.ipam import weave
from tulle.ipam.config import network_range
from tulle.ipam.ephemeral_blocks import MAX_BLOCK
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.ipam.ring_messages import MessageHandler
from tulle.ipam.space import subtract
from tulle.ipam.space_requests import TULLE_TIMEOUT
from tulle.mesh.peername import PeerName

RETRY_DENIED = 60.0
"""Seconds until a piece that was denied may be requested again."""
CHOICES = 16
"""A host picks one of this many highest pieces. Lending the same pieces again keeps the ring small."""


class LentPieces:
    """Requests pieces on an ephemeral host, one at a time, and lends them on a permanent host."""

    def __init__(self, owned: OwnedRanges, messages: MessageHandler, rng: Random) -> None:
        self._owned, self._messages, self._rng = owned, messages, rng
        self._asked: Range | None = None  # the piece for which a response is awaited
        self._asked_at = -math.inf
        self._denied_at: dict[Range, float] = {}

    def request(self, pieces: Sequence[Range], now: Instant) -> bool:
        """Ask for one of these pieces if it is time to. False if all were denied.

        The choice is random, because many hosts start together. After a timeout the same piece is requested
        again, so that a slow response does not cost a second piece.
        """
        self._denied_at = {piece: at for piece, at in self._denied_at.items() if now.mono < at + RETRY_DENIED}
        candidates = [piece for piece in pieces if piece not in self._denied_at]
        if candidates and (self._asked is None or now.mono >= self._asked_at + TULLE_TIMEOUT):
            piece = self._asked if self._asked in candidates else self._rng.choice(candidates[-CHOICES:])
            owner = self._owned.ring.owner(piece.start)
            assert owner is not None
            self._asked, self._asked_at = piece, now.mono
            self._messages.send(owner, weave.PieceRequest(piece), now)
        return bool(candidates)

    def granted(self, piece: Range) -> None:
        """On an ephemeral host: the owner has lent us this piece."""
        if piece == self._asked:
            self._owned.borrowed_pieces.add(piece)
            self._asked = None

    def denied(self, piece: Range, now: Instant) -> None:
        """On an ephemeral host: the owner has refused to lend this piece."""
        if piece == self._asked:
            self._asked, self._denied_at[piece] = None, now.mono

    def lend(self, piece: Range, to: PeerName, now: Instant) -> None:
        """On a permanent host: answer a request for a piece, by lending a block in it or by refusing."""
        if not self._messages.may_lend(to, now):  # we do not know its lease, or our ring may be outdated
            return  # no denial, so it asks again after its timeout
        block = self._block_of(piece)
        is_lent = block is not None and self._owned.lend_block(block, to)
        self._messages.respond(piece, block if is_lent else None, to, now)  # sends our ring, and any denial
        if is_lent:
            self._messages.send(to, weave.PieceGrant(piece), now)

    def _block_of(self, piece: Range) -> Range | None:
        """Choose the block of free addresses to lend in this piece; None if the piece cannot be lent.

        This host must own the whole piece, and must not use any of its shares.
        """
        owned = self._owned
        if piece.size <= 2:  # as in a subnet, containers cannot have the first and the last address
            return None
        # A share that is kept for a container's return is marked by reserving its piece's first address.
        if piece.start in owned.reserved:
            return None
        if subtract([piece], owned.ring.owned_ranges(owned.me)):  # not all ours
            return None
        # Is a share in use? Its container then also holds an address whose subnet is this piece.
        holders = {owned.allocations.holder(address) or "" for address in owned.space.used_in(piece)}
        held = (interface for ident in holders for interface in owned.allocations.of(ident))
        if any(network_range(interface.network) == piece for interface in held):
            return None
        usable = Range(piece.start + 1, piece.end - 1)
        run = next(owned.lendable_runs(usable), None)  # the lowest consecutive free addresses
        return None if run is None else Range(run.start, min(run.end, run.start + MAX_BLOCK))
