"""Stores the allow rules of this host's containers in the state file, and decides how long they last.

Docker reports when a container is removed, so rules that are marked ``in_docker`` stay until then. Other
engines do not, so their containers' rules end when the container stops, unless its restart would need them.
"""

import logging
from collections.abc import Callable, Iterable, Set

import msgspec

from tulle.events import Save
from tulle.host.state.store import Record
from tulle.networks.container_reference import is_engine_id

log = logging.getLogger(__name__)

_KIND = "rules"

MAX_KEPT = 1000
"""The limit of stopped containers whose rules are kept although no engine will report their removal."""


class StoredPolicy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The rules of one container, as texts.

    ``label`` came with the request of a runtime; version 0.6 also stored container labels here. ``command``
    was set by a user afterwards, and replaces the label. ``of_image``: version 0.6 has found that the
    container's label is inherited. ``in_docker``: Docker reports when the container is removed.
    """

    label: str | None = None
    command: str | None = None
    of_image: bool = False
    in_docker: bool = False

    @property
    def text(self) -> str | None:
        """The rules that apply; None: it has none."""
        return self.label if self.command is None else self.command


NOTHING = StoredPolicy()


class PolicyStore:
    """The ``StoredPolicy`` of each container, by its id. ``keep`` queues a record for the state file."""

    def __init__(self, records: Iterable[Record], keep: Callable[[Save], None]) -> None:
        self._keep = keep
        self._known: dict[str, StoredPolicy] = {}
        self.in_docker: set[str] = set()
        """The Docker containers with rules."""
        self.command_listeners: list[Callable[[], None]] = []
        """Called when the rules of a command have changed."""
        self._has_heard_docker = False  # see ``obsolete_after_listing``
        for kind, key, value in records:
            if kind == _KIND:
                try:
                    self._remember(key, msgspec.json.decode(value, type=StoredPolicy))
                except msgspec.MsgspecError as error:
                    log.warning("the stored rules of %s cannot be read: %s", key, error)

    def get(self, ident: str) -> StoredPolicy:
        """The rules of a container; NOTHING if there are none."""
        return self._known.get(ident, NOTHING)

    def all(self) -> dict[str, StoredPolicy]:
        """All records, the latest last."""
        return dict(self._known)

    def put(self, ident: str, given: StoredPolicy) -> None:
        """Replace the rules of a container."""
        if given.text is None and not given.of_image:
            given = NOTHING
        before = self.get(ident)
        if given != before:
            self._remember(ident, given)
            self._keep(Save(_KIND, ident, None if given == NOTHING else msgspec.json.encode(given)))
        if given.command != before.command:
            for listener in self.command_listeners:
                listener()

    def obsolete_after_stop(self, ident: str, find_running: Callable[[], Set[str]]) -> list[str]:
        """The containers whose rules can be forgotten now that this container has stopped.

        Podman restarts a container with the same id and reports its label again, so only commands are kept.
        Podman never reports a removal, so beyond ``MAX_KEPT`` the oldest commands are forgotten.
        """
        policy = self.get(ident)
        if policy.in_docker:
            return []
        running = find_running()
        if ident in running:  # it was started again before its former interface was gone
            return []
        if policy.command is None or not is_engine_id(ident):
            return [ident]
        outside_docker = (other for other, stored in self._known.items() if not stored.in_docker)
        stopped = [other for other in outside_docker if other not in running]  # the oldest first
        return stopped[:-MAX_KEPT]

    def obsolete_after_listing(self, exists: Callable[[str], bool]) -> list[str]:
        """The containers that Docker has removed while no daemon ran. Docker must have listed all containers.

        Only the first call returns any, because Docker reports each later removal.
        """
        if self._has_heard_docker:
            return []
        self._has_heard_docker = True
        return [ident for ident, stored in self._known.items() if stored.in_docker and not exists(ident)]

    def _remember(self, ident: str, given: StoredPolicy) -> None:
        self._known.pop(ident, None)  # so that a changed record moves to the end
        if given != NOTHING:
            self._known[ident] = given
        if given.in_docker and given.text is not None:
            self.in_docker.add(ident)
        else:
            self.in_docker.discard(ident)
