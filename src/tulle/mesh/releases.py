"""Which releases of tulle can share a cluster with this one."""

import re

OLDEST_PEER = (0, 15)
"""The previous release. An older host must be upgraded to it first."""
OLDEST_PEER_NAME = "{}.{}".format(*OLDEST_PEER)


def release_of(version: str) -> tuple[int, ...]:
    """The major and minor number of a version; empty if it has none, like Weave Net's unknown version."""
    numbers = re.match(r"([0-9]{1,9})\.([0-9]{1,9})", version)
    return tuple(map(int, numbers.groups())) if numbers else ()


def is_too_old(version: str) -> bool:
    """Whether a version is known to be older than ``OLDEST_PEER``."""
    return () < release_of(version) < OLDEST_PEER
