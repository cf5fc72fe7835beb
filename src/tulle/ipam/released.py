"""The addresses that this host has released recently, which it allocates last.

Other hosts learn of a release with a delay, and not at all during a partition. Until then, their policies and
DNS answers would mistake a new container with that address for the old container.
"""

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address
from itertools import count

from tulle.ipam.journal import Journal
from tulle.ipam.stored_addresses import RELEASED, released_record

MAX_RELEASED = 1024
"""Older releases are forgotten, so that the addresses in use stay close together."""


class ReleasedAddresses:
    """The last ``MAX_RELEASED`` released addresses. Changes are saved in ``journal``.

    Each address has the sequence number of its release, so the order survives a restart. ``restored`` maps
    the stored addresses to their numbers.
    """

    def __init__(self, restored: Mapping[int, int], journal: Journal) -> None:
        self._journal = journal
        self._sequence = dict(sorted(restored.items(), key=lambda item: item[1]))
        self._numbers = count(max(restored.values(), default=0) + 1)

    def __iter__(self) -> Iterator[int]:
        """Iterate, oldest first."""
        return iter(self._sequence)

    def __contains__(self, address: int) -> bool:
        return address in self._sequence

    def add(self, address: int) -> int | None:
        """Remember an address. Returns the address that was evicted to make room, if any."""
        self._sequence.pop(address, None)
        self._sequence[address] = number = next(self._numbers)
        self._journal.save(RELEASED, str(IPv4Address(address)), released_record(number))
        if len(self._sequence) <= MAX_RELEASED:
            return None
        oldest = next(iter(self._sequence))
        self.discard(oldest)
        return oldest

    def discard(self, address: int) -> None:
        if self._sequence.pop(address, None) is not None:
            self._journal.save(RELEASED, str(IPv4Address(address)), None)

    def last(self, candidates: Iterable[IPv4Address]) -> Iterator[IPv4Address]:
        """Reorder the candidates so that released addresses come last, the oldest release first."""
        postponed = {}
        for address in candidates:
            if (number := self._sequence.get(int(address))) is None:
                yield address
            else:
                postponed[number] = address
        yield from (postponed[number] for number in sorted(postponed))
