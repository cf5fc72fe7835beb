"""Chooses where in the address range to ask for a block of adjacent addresses, and where to lend one.

There are two cases:

- A permanent host asks for a block in the reserve. Some addresses of an isolated network each correspond to a
  whole block there, so owning another block lets the host allocate another such address
  (``networks.address_choice``).
- An ephemeral host borrows small blocks from permanent hosts (``ephemeral_blocks``).
"""

from ipaddress import IPv4Network
from random import Random

from tulle.instant import Instant
from tulle.ipam.config import network_range
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.ipam.space_requests import SpaceRequests


class BlockRequests:
    """``request`` and ``ranges_of_lenders`` serve the host that asks, and ``lendable`` the lender."""

    def __init__(
        self, owned: OwnedRanges, space_requests: SpaceRequests, reserve: IPv4Network | None, rng: Random
    ) -> None:
        self._owned, self._space_requests, self._reserve, self._rng = owned, space_requests, reserve, rng
        self._peers = space_requests.peers

    def request(self, within: IPv4Network, size: int, now: Instant) -> bool:
        """Ask a reachable peer for ``size`` adjacent addresses that begin at a multiple of ``size``.

        Returns False if no peer has such a block to spare in ``within``.
        """
        double = 2 * size  # the other peer gives half of what is asked for
        blocks = []
        # A span is a contiguous range of one owner. Its candidate is the last aligned block in it.
        for span in self._owned.ring.free_spans(network_range(within), self._peers.reachable):
            end = (span.range.end // double) * double  # rounded down
            if span.free >= double and end - double >= span.range.start:
                blocks.append(Range(end - double, end))
        if not blocks:
            return False
        return self._space_requests.request(self._rng.choice(blocks), self._owned.ring, now)

    def ranges_of_lenders(self) -> list[Range]:
        """The ranges of the hosts that could lend addresses now: the reachable permanent hosts."""
        ring = self._owned.ring
        lenders = sorted((ring.owners & self._peers.reachable) - self._peers.ephemeral.known)
        return [owned for peer in lenders for owned in ring.owned_ranges(peer)]

    def lendable(self, wanted: Range) -> Range:
        """The part of ``wanted`` from which an ephemeral host may get a block.

        Blocks for the shared network avoid the reserve, where they would use up a small isolated network. But
        if all free addresses outside the reserve belong to unreachable hosts, the result is a single address
        of the reserve.
        """
        owned, reserve = self._owned, self._reserve
        if reserve is None or wanted.start >= network_range(reserve).start:
            return wanted  # there is no reserve, or ``wanted`` lies entirely in it
        # The reserve is the end of the address range, so this is the part of ``wanted`` outside of it.
        outside = Range(wanted.start, min(wanted.end, network_range(reserve).start))
        if owned.first_free(outside) is None and self._space_requests.is_out_of_reach(outside, owned.ring):
            address = owned.first_free(wanted)
            if address is not None:
                return Range(address, address + 1)
        return outside
