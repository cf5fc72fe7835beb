"""Range checks for the numbers in gossiped records.

Any member can send any number, through a bug or on purpose, and records spread from host to host. An
impossible number must neither crash a host nor win every later merge, so channels ignore such a record.
"""

MAX_VERSION = 3 << 31
"""Versions count changes, so no real version gets this high. The limit is well above 2^32, so a record with
any 32-bit version can still be changed."""

LAST_TIME = (1 << 32) - 1
"""The latest Unix time that a record can have, in the year 2106."""


def is_version(number: int) -> bool:
    """Whether this is a plausible version."""
    return 0 <= number <= MAX_VERSION


def next_version(version: int) -> int:
    """The version that a record gets when it changes."""
    return min(version + 1, MAX_VERSION)


def is_peer(number: int) -> bool:
    return 0 < number < 1 << 48


def is_time(seconds: int) -> bool:
    """Whether this is a Unix time that every host can show as a date."""
    return 0 <= seconds <= LAST_TIME
