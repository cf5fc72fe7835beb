"""Decides whether removing a network on one host removes it from the whole cluster.

A Docker driver cannot refuse a removal: it only learns that the local engine has removed its copy. The
``Outcome`` then depends on the command (``Removal``), and on the containers that hosts have on the network
(``Need``, tracked in ``needs``):

- No host has containers on it: it is removed everywhere.
- There are only stopped containers on connected hosts: a removal by name removes it everywhere. After any
  other command it is kept, and this engine gets it again.
- A host has running containers on it, or had containers and is absent: it stays in the cluster. After a
  removal by name only this engine lacks it; after any other command this engine gets it again.
"""

from collections.abc import Iterable
from enum import Enum, auto


class Need(Enum):
    RUNNING = auto()
    STOPPED = auto()
    """All its containers on the network are stopped."""
    ABSENT = auto()
    """It had containers on the network when it was last connected. They may run by now."""


class Removal(Enum):
    BY_NAME = auto()
    COMPOSE_DOWN = auto()
    UNCLEAR = auto()
    """Of a Compose network, on a host that had no containers on it: `network rm`, `down` or `up`."""
    PRUNE = auto()


class Outcome(Enum):
    """What becomes of the network after an engine has removed its copy."""

    REMOVED = auto()
    """On all hosts."""
    REMOVED_HERE = auto()
    """The network exists, but this engine lacks it until a user creates it there."""
    KEPT = auto()
    """The network exists, and this engine gets it again."""


def prevents(need: Need, removal: Removal) -> bool:
    """Whether this need keeps the network in the cluster despite this command.

    As on a bridge, a user who names a network may take it from stopped containers.
    """
    return need is not Need.STOPPED or removal is not Removal.BY_NAME


def outcome(removal: Removal, needs: Iterable[Need]) -> Outcome:
    """What follows when an engine has removed its copy of a network, which a driver cannot refuse."""
    if not any(prevents(need, removal) for need in needs):
        return Outcome.REMOVED
    return Outcome.REMOVED_HERE if removal is Removal.BY_NAME else Outcome.KEPT
