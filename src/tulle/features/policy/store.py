"""Stores the allow rules of this host's containers in the state file, and decides how long they last.

Docker reports when a container is removed, so rules that are marked ``in_docker`` stay until then. Other
engines do not, so their containers' rules end when the container stops. The exception is rules from a user's
command, if the container can restart with the same id (``obsolete_after_stop``).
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

    - ``label``: the rules that came with a runtime's request. Version 0.6 also stored container labels here.
    - ``command``: the rules that a user has set afterwards with ``tulle policy``. They replace ``label``.
    - ``of_image``: version 0.6 has found that the container's label is inherited from its image. This still
      decides whether the label applies, when tulle cannot find that out itself.
    - ``in_docker``: Docker reports when the container is removed.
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
        """The ids of the containers that have rules, and whose policy is marked ``in_docker``."""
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

        Podman restarts a container with the same id and reports its label again, so only rules from a command
        are kept. Podman never reports a removal, so only the latest ``MAX_KEPT`` stopped containers keep
        them. ``find_running`` returns the ids of the running containers.
        """
        policy = self.get(ident)
        if policy.in_docker:
            return []
        running = find_running()
        if ident in running:  # it was started again before its former interface was gone
            return []
        if policy.command is None or not is_engine_id(ident):  # other ids are namespaces, such as netns:web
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
