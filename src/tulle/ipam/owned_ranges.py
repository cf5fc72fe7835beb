"""The ranges that this peer owns and the addresses used in them, in memory and on disk.

Owning an address and using it are separate. This peer can lose a range, for example by a takeover while it
was away, while its containers keep their addresses there. Such an address becomes a *conflict*: it is not
allocated again here, appears in the status, and is requested from its new owner (``reclaim``).

A *reserved* address is kept for the container that had it before (``core.networks.reservations``); this is
unrelated to the reserve. It is allocated or given away only when nothing else is free. If the reservation is
*firm*, only a request for exactly that address gets it.

Addresses are integers here. An ephemeral host never changes the ring (``ephemeral_blocks``): it neither gives
addresses away, nor raises the versions or corrects the free counts of its entries.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from itertools import chain

from tulle.ipam.allocations import Allocations
from tulle.ipam.config import host_range, network_range
from tulle.ipam.ephemeral_blocks import first_block
from tulle.ipam.journal import Journal
from tulle.ipam.merge import repairing_merge
from tulle.ipam.released import ReleasedAddresses
from tulle.ipam.ring import Range, Ring
from tulle.ipam.space import Space, aligned_blocks, subtract
from tulle.ipam.startup_grace import StartupGrace
from tulle.ipam.stored_addresses import HELD, RING, RING_KEY, held_record, ring_record
from tulle.mesh.peername import PeerName

MAX_OWN_SPLIT = 1 << 16
"""If the ring has this many entries, this peer splits no more ranges, because every peer stores the ring."""


class OwnedRanges:
    """This peer's copy of the ring together with its allocations. Every change of either goes through here,
    which keeps the free space and the stored records consistent with them.
    """

    def __init__(
        self,
        me: PeerName,
        allocation_range: IPv4Network,
        allocations: Allocations,
        journal: Journal,
        released: Mapping[int, int] = {},
        is_ephemeral: bool = False,
    ) -> None:
        self.me, self._network, self._journal = me, allocation_range, journal
        # What this peer owns:
        self.allocation_range = network_range(allocation_range)
        self.ring = Ring(*self.allocation_range)
        self.startup_grace = StartupGrace()  # delays allocation until a peer has confirmed the stored ring
        self.free_counts_changed = False  # the free counts in our ring entries may be outdated
        self._isolated: list[Range] = []  # the subnets of isolated networks that lie in the range, ascending
        self.has_isolated_networks = False  # whether any exist, even outside the address range
        # What it uses:
        self.allocations = allocations  # the addresses of each holder
        self.conflicts: set[int] = set()  # addresses in use here that another peer owns
        self.released = ReleasedAddresses(released, journal)  # recently released; they are reused last
        self.reserved: dict[int, bool] = {}  # whether each reservation is firm, oldest first; not stored
        # Three indexes for finding free addresses. They differ in which addresses count as used:
        self.space = Space()  # allocated; for what is free at all
        self._unreserved = Space()  # allocated or ``reserved``; for donations and the ring's free counts
        self._untouched = Space()  # allocated, ``reserved`` or ``released``; for first choices and lending
        # Ephemeral hosts:
        self.is_ephemeral = is_ephemeral
        self.borrowed_pieces: set[Range] = set()
        """On an ephemeral host: the pieces of the reserve that it has borrowed (``lent_pieces``)."""
        for address in allocations:
            if address in self.allocation_range:
                self.space.use(address)
                self._unreserved.use(address)
        for address in sorted({*allocations, *self.released}):
            self._untouched.use(address)

    @property
    def has_ring(self) -> bool:
        """Whether there is a ring: everything else has to wait for it."""
        return bool(self.ring.entries)

    def first_free(self, within: Range) -> int | None:
        """Choose the address to allocate in a range; None if this peer has no free address there.

        The first choice is the lowest address that is neither reserved nor recently released. Next is the
        address that was released longest ago, and last a reserved address. Addresses of an isolated network
        are chosen only if ``within`` lies inside that network.
        """
        ranges = self._without_isolated(within)
        untouched = (run.start for part in ranges for run in self._untouched.free_runs(part))
        released = (address for address in self.released if address not in self.reserved)
        fallbacks = self._free_among(chain(released, self._usable_reserved(within)), ranges)
        return next(chain(untouched, fallbacks), None)

    def _usable_reserved(self, within: Range) -> Iterator[int]:
        """The reserved addresses that a request for this range may get if nothing else is free."""
        is_for_one_address = within.size == 1
        return (address for address, is_firm in self.reserved.items() if not is_firm or is_for_one_address)

    def _free_among(self, addresses: Iterable[int], ranges: Collection[Range]) -> Iterator[int]:
        return (
            address
            for address in addresses
            if any(part.start <= address < part.end for part in ranges)
            and self.space.owns(address)
            and not self.space.is_used(address)
        )

    def reserve(self, address: int, is_firm: bool) -> None:
        self.reserved[address] = is_firm
        self._update_indexes(address)

    def unreserve(self, address: int) -> None:
        self.reserved.pop(address, None)
        self._update_indexes(address)

    def _update_indexes(self, address: int) -> None:
        """Update the three indexes after the address was allocated, released or reserved, or no longer is."""
        is_held = self.allocations.holder(address) is not None
        is_taken = is_held or address in self.reserved
        self._untouched.set_used(address, is_taken or address in self.released)
        if address in self.allocation_range:
            self.space.set_used(address, is_held)
            self.free_counts_changed |= is_taken != self._unreserved.is_used(address)
            self._unreserved.set_used(address, is_taken)

    def has_free(self, subnet: IPv4Network) -> bool:
        """Whether an address of the subnet can be allocated without another peer."""
        return self.first_free(host_range(subnet)) is not None

    def set_isolated(self, subnets: Collection[IPv4Network]) -> None:
        """Allocate addresses in these subnets only for requests that specify the subnet."""
        self.has_isolated_networks = bool(subnets)
        whole = self._network
        # Test with `in` first: it is several times faster than `subnet_of`, and there may be thousands
        # of subnets.
        inside = (subnet for subnet in subnets if subnet.network_address in whole and subnet.subnet_of(whole))
        self._isolated = sorted(map(network_range, inside))

    def _without_isolated(self, within: Range) -> list[Range]:
        """``within`` without the isolated networks, except for a network that contains all of it."""
        avoided = [isolated for isolated in self._isolated if isolated.clip(within) != within]
        return subtract([within], avoided)

    def adopt(self, ring: Ring, save: bool = True) -> list[Range]:
        """Replace the ring. Returns the ranges that this peer lost."""
        if ring == self.ring:
            return []
        had_ring, self.ring = self.has_ring, ring
        if save:
            self._journal.save(RING, RING_KEY, ring_record(ring, self.me))
        owned = ring.owned_ranges(self.me)
        gained, lost = self.space.set_owned(owned)
        self._unreserved.set_owned(owned)
        self._untouched.set_owned(owned)
        self.free_counts_changed |= bool(gained or lost)
        if not had_ring:  # addresses in use before the first ring were not checked against any owner
            self.conflicts = {
                address
                for address in self.space.used_in(self.allocation_range)
                if not self.space.owns(address)
            }
        for part in gained:
            self.conflicts.difference_update(self.space.used_in(part))
        for part in lost:
            self.conflicts.update(self.space.used_in(part))
            self.borrowed_pieces = {piece for piece in self.borrowed_pieces if piece.clip(part).size <= 0}
        return lost

    def divide(self, peers: tuple[PeerName, ...]) -> None:
        """Make the first ring."""
        self.adopt(Ring(*self.allocation_range).divide(peers))

    def merge(self, theirs: Ring) -> tuple[list[Range], bool]:
        """Merge another peer's ring. Raises RingMismatch.

        Returns the ranges that this peer has lost, and whether the other peer's ring has outdated owners.
        """
        merged, contested = repairing_merge(self.ring, theirs)
        self.startup_grace.end()
        # ``contested``: the tokens (first addresses of entries) at which the rings contradicted each other.
        # Where we won, a higher version makes all peers agree.
        if contested and not self.is_ephemeral:
            merged = merged.with_entries(
                entry.raised() if entry.token in contested and entry.peer == self.me else entry
                for entry in merged.entries
            )
        lost = self.adopt(merged)
        if lost:
            self.report_free()
        owners = {entry.token: entry.peer for entry in self.ring.entries}
        theirs_is_outdated = any(owners[entry.token] != entry.peer for entry in theirs.entries)
        return lost, theirs_is_outdated

    def donate(self, wanted: Range, to: PeerName) -> Range | None:
        """Give a peer some of our free addresses in this range; None if there are none."""
        clipped = wanted.clip(self.allocation_range)
        if clipped.size <= 0 or len(self.ring.entries) >= MAX_OWN_SPLIT or self.is_ephemeral:
            return None
        given = self._unreserved.donation(clipped)
        if given is None:  # only reserved addresses may be left: give a single one
            reserved = self._free_among(self._usable_reserved(clipped), [clipped])
            given = next((Range(address, address + 1) for address in reserved), None)
        if given is not None:
            self.adopt(self.ring.grant(given, to))
            self.report_free()
        return given

    def lend(self, wanted: Range, to: PeerName) -> Range | None:
        """Give an ephemeral host a block of this range, or else one address; None if nothing is free."""
        address = self.first_free(wanted) if wanted.size > 0 else None
        if address is None:
            return None
        block = first_block(self.lendable_runs(wanted), wanted) or Range(address, address + 1)
        return block if self.lend_block(block, to) else None

    def lendable_runs(self, within: Range) -> Iterator[Range]:
        """Runs of free addresses that were not released recently, ascending."""
        return (run for part in self._without_isolated(within) for run in self._untouched.free_runs(part))

    def lend_block(self, block: Range, to: PeerName) -> bool:
        """Give an ephemeral host these free addresses. False if this peer may not split its ranges."""
        if len(self.ring.entries) >= MAX_OWN_SPLIT or self.is_ephemeral:
            return False
        ring = self.ring.grant(block, to)
        # Report the block as full, so that no peer asks the ephemeral host for space.
        self.adopt(
            ring.with_entries(
                replace(entry, free=0) if entry.token in block else entry for entry in ring.entries
            )
        )
        self.report_free()
        return True

    def free_subnet(self, subnet: IPv4Network) -> IPv4Network | None:
        """Find a subnet as large as ``subnet``, anywhere in our ranges, in which every address is free."""
        for run in self.space.free_runs(self.allocation_range):
            for block in aligned_blocks(run):
                if block.size >= subnet.num_addresses:
                    return IPv4Network((block.start, subnet.prefixlen))
        return None

    def transfer(self, source: PeerName, to: PeerName, users: Mapping[int, PeerName]) -> list[Range]:
        """Give everything of ``source`` to ``to`` without its consent, except the addresses in ``users``.

        ``users`` maps addresses to the peers whose containers have them, and those peers get them. Returns
        the ranges that ``source`` had.
        """
        ranges = self.ring.owned_ranges(source)
        ring = self.ring.transfer(source, to)
        for address in sorted(users):
            inherited = self.ring.owner(address) == source
            if inherited and users[address] != to and len(ring.entries) < MAX_OWN_SPLIT:
                ring = ring.grant(Range(address, address + 1), users[address])
        self.adopt(ring)
        self.report_free()
        return ranges

    def report_free(self) -> None:
        """Correct the free counts in our ring entries, by which other peers choose whom to ask for space."""
        self.free_counts_changed = False
        if not self.is_ephemeral:
            self.adopt(self.ring.report_free(self.me, self._unreserved.free_in))

    def free_count_error(self) -> float:
        """The largest relative error of our reported free counts, from 0 to 1.

        It is 1 if a count is wrongly zero, or should be zero.
        """
        if not self.free_counts_changed:
            return 0.0
        # An arc is one of our entries with the ranges that it covers. Pair its reported and its real count.
        pairs = [
            (arc.entry.free, sum(map(self._unreserved.free_in, arc.ranges)))
            for arc in self.ring.arcs(self.me)
        ]
        return max((abs(reported - free) / max(reported, free, 1) for reported, free in pairs), default=0.0)

    def assign(self, ident: str, interface: IPv4Interface) -> None:
        """Store that ``ident`` has the address. Raises ValueError if another container here has it."""
        address = int(interface)
        self.allocations.add(ident, interface)
        self._journal.save(HELD, str(interface.ip), held_record(ident, interface))
        self.released.discard(address)
        self._update_indexes(address)
        if address in self.allocation_range and self.has_ring and not self.space.owns(address):
            self.conflicts.add(address)

    def release(self, ident: str, address: IPv4Address | None) -> list[IPv4Interface]:
        """Release one or all addresses of a container; they become free if we own them."""
        dropped = self.allocations.drop(ident, address)
        for interface in dropped:
            self._journal.save(HELD, str(interface.ip), None)
            forgotten = self.released.add(int(interface))  # an old entry that had to make room
            if forgotten is not None:
                self._update_indexes(forgotten)
            self._update_indexes(int(interface))
            self.conflicts.discard(int(interface))
        return dropped
