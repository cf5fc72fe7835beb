"""Names of containers that are not ready, for peers that only know plain names.

A container that is not ready is called ``_unhealthy.web`` (see ``catalog``). Weave Net
looks for ``web`` alone. So while no ready container is called ``web``, its host also registers this
plain name for it: a *stand-in*. Current peers recognize a stand-in by the ``_unhealthy`` record beside it.
"""

from tulle.names.catalog import when_not_ready, when_ready
from tulle.names.directory import Directory
from tulle.names.entry import Key
from tulle.names.hostname import wire_form
from tulle.names.record_table import RecordTable


def marked(key: Key) -> Key:
    """The name of the same container when it is not ready."""
    return key._replace(hostname=when_not_ready(key.hostname))


def plain(key: Key) -> Key:
    """The reverse of ``marked``."""
    return key._replace(hostname=when_ready(key.hostname))


def stands_in(key: Key, directory: Directory) -> bool:
    """Whether this plain name is a stand-in: its container also has the name that says it is not ready."""
    return marked(key) in directory.at(key.address)


class StandIns:
    """Finds the plain names that this host has to add or to remove."""

    def __init__(self, state: RecordTable) -> None:
        self._state = state
        self._generation = -1

    @property
    def due(self) -> bool:
        """Whether names have changed, and a container here is not ready."""
        return bool(self._state.not_ready) and self._generation != self._state.directory.generation

    def missing_and_unneeded(self) -> tuple[list[Key], list[Key]]:
        """The plain names to add, and the names to remove because a ready container has them."""
        directory = self._state.directory
        missing, unneeded = [], []
        for key in self._state.not_ready:
            known = plain(key)
            named = directory.named(wire_form(known.hostname))
            if any(not stands_in(other, directory) for other in named):
                unneeded += [known] if known in named else []
            elif known not in named:
                missing.append(known)
        return missing, unneeded

    def updated(self) -> None:
        """The caller has applied the result of ``missing_and_unneeded``."""
        self._generation = self._state.directory.generation
