"""Which releases of tulle can share a cluster with this one."""

import re

OLDEST_PEER = (0, 16)
"""The previous release. A host with an older release must be upgraded to the previous release first."""
OLDEST_PEER_NAME = "{}.{}".format(*OLDEST_PEER)
_FIRST_SNAPSHOT = 90
"""Patch numbers from 90 on are development snapshots of the next release: 0.16.90 precedes 0.17.0. Unlike a
suffix, such a number has the same spelling and order for pip, dpkg, rpm and Helm."""


def release_of(version: str) -> tuple[int, ...]:
    """The major and minor number of a version's release; empty if the text has none, as for Weave Net."""
    numbers = re.match(r"([0-9]{1,9})\.([0-9]{1,9})(?:\.([0-9]{1,9}))?", version)
    if numbers is None:
        return ()
    major, minor, patch = map(int, numbers.groups("0"))
    return major, minor + (patch >= _FIRST_SNAPSHOT)


def is_too_old(version: str) -> bool:
    """Whether a version is known to be older than ``OLDEST_PEER``."""
    return () < release_of(version) < OLDEST_PEER
