"""Decides whether removing a network on one host removes it from the whole cluster.

A Docker driver cannot refuse a removal: it only learns that the local engine has removed its copy. The
``Outcome`` then depends on the command (``Removal``), and on the containers that hosts have on the network
(``Need``, tracked in ``needs``):

- No host has containers on it: it is removed everywhere.
- There are only stopped containers on connected hosts: a removal by name removes it everywhere. After any
  other command the network is kept, and tulle creates this engine's copy again.
- A host has running containers on it, or had containers and is absent: it stays in the cluster. After a
  removal by name, only this engine lacks the network. After any other command, tulle creates the copy again.
"""

from collections.abc import Iterable
from enum import Enum, auto


class Need(Enum):
    """Why a host needs a network."""

    RUNNING = auto()
    """The host has running containers on the network."""
    STOPPED = auto()
    """The host has containers on the network, and all are stopped."""
    ABSENT = auto()
    """The host is not connected, and had containers on the network when it last was. They may run by now."""


class Removal(Enum):
    """The command by which a user has removed an engine's copy of a network."""

    BY_NAME = auto()
    """A command for this one network, such as `docker network rm`."""
    COMPOSE_DOWN = auto()
    UNCLEAR = auto()
    """A Compose network was removed on a host that had no containers on it. The command may have been
    `docker network rm`, `compose down` or `compose up`.
    """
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

    As with Docker's bridge networks, stopped containers do not prevent a removal by name.
    """
    return need is not Need.STOPPED or removal is not Removal.BY_NAME


def outcome(removal: Removal, needs: Iterable[Need]) -> Outcome:
    """What follows when an engine has removed its copy of a network, which a driver cannot refuse."""
    if not any(prevents(need, removal) for need in needs):
        return Outcome.REMOVED
    return Outcome.REMOVED_HERE if removal is Removal.BY_NAME else Outcome.KEPT
