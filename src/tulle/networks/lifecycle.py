"""Decides what the removal of a network does, from what each host needs (``needs``)."""

from collections.abc import Iterable
from enum import Enum, auto


class Need(Enum):
    """Why a host needs a network."""

    RUNNING = auto()
    STOPPED = auto()
    """All its containers on the network are stopped."""
    ABSENT = auto()
    """It had containers on the network when it was last connected. They may run by now."""


class Removal(Enum):
    """The command that removes a network."""

    BY_NAME = auto()
    COMPOSE_DOWN = auto()
    UNCLEAR = auto()
    """Of a Compose network, on a host that had no containers on it: `network rm`, `down` or `up`."""
    PRUNE = auto()


class Outcome(Enum):
    REMOVED = auto()
    """On all hosts."""
    REMOVED_HERE = auto()
    """The network exists, but this engine lacks it until a user creates it there."""
    KEPT = auto()
    """The network exists, and this engine gets it again."""


def prevents(need: Need, removal: Removal) -> bool:
    """As on a bridge, a user who names a network may take it from stopped containers."""
    return need is not Need.STOPPED or removal is not Removal.BY_NAME


def outcome(removal: Removal, needs: Iterable[Need]) -> Outcome:
    """What follows when an engine has removed its copy of a network, which a driver cannot refuse."""
    if not any(prevents(need, removal) for need in needs):
        return Outcome.REMOVED
    return Outcome.REMOVED_HERE if removal is Removal.BY_NAME else Outcome.KEPT
