"""Divides the connections of a published port among its backends, in the same way on all hosts.

The kernel hashes each connection to a share (a hash bucket), and each share belongs to one backend. A few
backends divide ``SHARES`` by rendezvous hashing. For many that would be uneven, so there are more shares, and
the backends take turns in choosing them (``_dealt``).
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
"""If the backends would have fewer on average, the shares are split, and dealt out in equal numbers."""

Buckets = Mapping[Backend, Sequence[int]]


def share_count(backends: int) -> int:
    """The modulus of the hash. The kernel scales the hash, so doubling this splits each share in two."""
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
    if len(chosen) == 1:  # as for thousands of ports of one container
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
    # ``__wrapped__`` bypasses the cache.
    count, unsplit = share_count(len(targets)), _rendezvous.__wrapped__(targets, by_address)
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
    ports. Otherwise its port is hashed too. All hosts must compute the same.
    """
    divide = _rendezvous if share_count(len(targets)) == SHARES else _dealt
    return divide(targets, by_address)


def _preferences(seed: str, unsplit: Sequence[int], count: int) -> Iterator[int]:
    """The shares that a backend wants, best first and without end, out of ``count`` shares.

    ``unsplit``: what rendezvous hashing gives it out of ``SHARES``. Their parts come first, so that most
    clients keep their backend when shares are split. Pseudo-random shares follow.
    """
    parts = count // SHARES
    for number in unsplit:
        yield from range(number * parts, (number + 1) * parts)
    for batch in itertools.count():
        yield from (value * count >> 32 for value in _hashes(f"{seed} {batch}", 32))


def _seed(target: Backend, by_address: bool) -> str:
    return f"{target.address}:{0 if by_address else target.port}"


def _hashes(seed: str, count: int) -> Sequence[int]:
    """``count`` pseudo-random 32-bit numbers that depend only on the seed."""
    return struct.unpack(f"!{count}I", hashlib.shake_128(seed.encode()).digest(4 * count))
