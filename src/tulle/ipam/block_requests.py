"""Chooses where to ask for a block of addresses, and from where an ephemeral host gets one."""

from ipaddress import IPv4Network
from random import Random

from tulle.instant import Instant
from tulle.ipam.config import network_range
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.ipam.space_requests import SpaceRequests


class BlockRequests:
    def __init__(
        self, owned: OwnedRanges, space_requests: SpaceRequests, reserve: IPv4Network | None, rng: Random
    ) -> None:
        self._owned, self._space_requests, self._reserve, self._rng = owned, space_requests, reserve, rng
        self._peers = space_requests.peers

    def request(self, within: IPv4Network, size: int, now: Instant) -> bool:
        """Ask a reachable peer for an aligned block of this size. False if none has one to spare."""
        double = 2 * size  # the other peer gives half of what is asked for
        blocks = []
        for span in self._owned.ring.free_spans(network_range(within), self._peers.reachable):
            end = span.range.end // double * double
            if span.free >= double and end - double >= span.range.start:
                blocks.append(Range(end - double, end))
        return bool(blocks) and self._space_requests.request(self._rng.choice(blocks), self._owned.ring, now)

    def ranges_of_lenders(self) -> list[Range]:
        """The ranges of the permanent hosts that are reachable."""
        ring = self._owned.ring
        lenders = sorted((ring.owners & self._peers.reachable) - self._peers.ephemeral.known)
        return [owned for peer in lenders for owned in ring.owned_ranges(peer)]

    def lendable(self, wanted: Range) -> Range:
        """The part of ``wanted`` from which an ephemeral host may get a block.

        Blocks for the shared network avoid the reserve, where they would use up a small isolated network.
        If only unreachable hosts have other addresses, the reserve supplies one address at a time.
        """
        owned, reserve = self._owned, self._reserve
        if reserve is None or wanted.start >= network_range(reserve).start:
            return wanted
        outside = Range(wanted.start, min(wanted.end, network_range(reserve).start))
        if owned.first_free(outside) is None and self._space_requests.is_out_of_reach(outside, owned.ring):
            address = owned.first_free(wanted)
            if address is not None:
                return Range(address, address + 1)
        return outside
