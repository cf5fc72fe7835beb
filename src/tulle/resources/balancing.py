"""Divides the connections of a published port among its backends, in the same way on all hosts.

The kernel hashes each connection to a *share* (a hash bucket), and each share belongs to one backend.
``hash_buckets`` assigns the shares. Up to 32 backends divide 256 shares by rendezvous hashing. With more
backends, that would be uneven. So the shares are split into smaller ones, and the backends take turns in
choosing them (``_dealt``).
"""

import hashlib
import itertools
import struct
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache

from tulle.resources.published_ports import Backend

SHARES = 256
"""More shares balance more evenly, but take longer to assign. All hosts must use the same number."""
MIN_SHARES_EACH = 8
"""If a backend would get fewer shares on average, the shares are split and dealt out in equal numbers."""

Buckets = Mapping[Backend, Sequence[int]]
"""The numbers of each backend's shares."""


def share_count(backends: int) -> int:
    """The number of shares for this many backends.

    The kernel scales the hash to this number, so doubling it splits share n into the shares 2n and 2n + 1.
    """
    count = SHARES
    while count < MIN_SHARES_EACH * backends:
        count *= 2
    return count


@lru_cache(4096)
def _rendezvous(targets: frozenset[Backend], by_address: bool) -> Buckets:
    """Give each share to the backend with the highest hash for it (rendezvous hashing). If a backend exits,
    only its own shares move to others.
    """
    chosen = sorted(targets)
    if len(chosen) == 1:  # skip the hashing: one container may have thousands of ports
        return {chosen[0]: list(range(SHARES))}
    weights = [_hashes(_seed(target, by_address), SHARES) for target in chosen]
    found: dict[Backend, list[int]] = {target: [] for target in chosen}
    for number, competing in enumerate(zip(*weights, strict=True)):
        _, winner = max(zip(competing, chosen, strict=True))
        found[winner].append(number)
    return {target: numbers for target, numbers in found.items() if numbers}


@lru_cache(16)
def _dealt(targets: frozenset[Backend], by_address: bool) -> Buckets:
    """As in Maglev, the backends take turns in choosing the free share that they prefer."""
    count = share_count(len(targets))
    unsplit = _rendezvous.__wrapped__(targets, by_address)  # ``__wrapped__`` bypasses the cache
    preferences = {
        target: _preferences(_seed(target, by_address), unsplit.get(target, ()), count)
        for target in sorted(targets)
    }
    found: dict[Backend, list[int]] = {target: [] for target in preferences}
    free = set(range(count))
    for target in itertools.islice(itertools.cycle(preferences), count):
        number = next(filter(free.__contains__, preferences[target]))
        free.remove(number)
        found[target].append(number)
    return found


def hash_buckets(targets: frozenset[Backend], by_address: bool = False) -> Buckets:
    """The shares of each backend.

    ``by_address``: hash only a backend's address, so that a container gets the same shares on all its
    ports. Otherwise its port is hashed too. All hosts must compute the same shares.
    """
    divide = _rendezvous if share_count(len(targets)) == SHARES else _dealt
    return divide(targets, by_address)


def _preferences(seed: str, unsplit: Sequence[int], count: int) -> Iterator[int]:
    """The shares that a backend wants, best first and without end, out of ``count`` shares.

    ``unsplit``: the shares that rendezvous hashing gives the backend out of ``SHARES``. The parts into which
    these shares are split come first, so that most clients keep their backend. Pseudo-random shares follow.
    """
    parts = count // SHARES
    for number in unsplit:
        yield from range(number * parts, (number + 1) * parts)
    for batch in itertools.count():
        # Scale each 32-bit value to the range from 0 to ``count``.
        yield from ((value * count) >> 32 for value in _hashes(f"{seed} {batch}", 32))


def _seed(target: Backend, by_address: bool) -> str:
    return f"{target.address}:{0 if by_address else target.port}"


def _hashes(seed: str, count: int) -> Sequence[int]:
    """``count`` pseudo-random 32-bit numbers that depend only on the seed."""
    return struct.unpack(f"!{count}I", hashlib.shake_128(seed.encode()).digest(4 * count))
