"""Keeps containers that are not ready resolvable for Weave Net peers.

A container that is not ready has the *marked* name ``_unhealthy.web`` (see ``catalog``). Weave Net looks only
for the *plain* name ``web``. So while no ready container is called ``web``, the container's host also
registers the plain name for it: a *stand-in*. tulle peers recognize a stand-in by the container's marked
record beside it.

A ``Key`` identifies one DNS record, by its name, host, container and address.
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
    """Finds the plain names that this host has to add or to remove.

    ``state.not_ready`` has the marked records of this host, and ``state.directory`` the records of all hosts.
    """

    def __init__(self, state: RecordTable) -> None:
        self._state = state
        self._generation = -1  # the directory's change counter at the last update

    @property
    def due(self) -> bool:
        """Whether to check the stand-ins again: names have changed, and a local container is not ready."""
        return bool(self._state.not_ready) and self._generation != self._state.directory.generation

    def missing_and_unneeded(self) -> tuple[list[Key], list[Key]]:
        """The stand-ins to add, and the stand-ins to remove because a ready container has their name."""
        directory = self._state.directory
        missing, unneeded = [], []
        for key in self._state.not_ready:
            stand_in = plain(key)
            with_plain_name = directory.named(wire_form(stand_in.hostname))
            has_ready_container = any(not stands_in(other, directory) for other in with_plain_name)
            if has_ready_container and stand_in in with_plain_name:
                unneeded.append(stand_in)
            elif not has_ready_container and stand_in not in with_plain_name:
                missing.append(stand_in)
        return missing, unneeded

    def updated(self) -> None:
        """The caller has applied the result of ``missing_and_unneeded``."""
        self._generation = self._state.directory.generation
