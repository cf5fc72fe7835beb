"""The addresses that this host has released lately, which it allocates last.

Other hosts learn of a release with a delay, and not at all during a partition. Until then, their policies and
DNS answers would take a new container with that address for the old one.
"""

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address
from itertools import count

from tulle.ipam.journal import Journal
from tulle.ipam.stored_addresses import RELEASED, released_record

MAX_RELEASED = 1024
"""Older ones are forgotten, so that the addresses in use stay close together."""


class ReleasedAddresses:
    """Each address with the sequence number of its release. Changes are saved in ``journal``."""

    def __init__(self, restored: Mapping[int, int], journal: Journal) -> None:
        self._journal = journal
        self._sequence = dict(sorted(restored.items(), key=lambda item: item[1]))
        self._numbers = count(max(restored.values(), default=0) + 1)

    def __iter__(self) -> Iterator[int]:
        """The oldest first."""
        return iter(self._sequence)

    def __contains__(self, address: int) -> bool:
        return address in self._sequence

    def add(self, address: int) -> int | None:
        """Remember an address. Returns the one that is forgotten for it, if any."""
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
        """The candidates in the order of allocation: the released ones last, the oldest of them first."""
        postponed = {}
        for address in candidates:
            if (number := self._sequence.get(int(address))) is None:
                yield address
            else:
                postponed[number] = address
        yield from (postponed[number] for number in sorted(postponed))
