"""The stored rules of who may connect to the containers of this host."""

import logging
from collections.abc import Callable, Iterable

import msgspec

from tulle.events import Save
from tulle.host.store import Record

log = logging.getLogger(__name__)

_KIND = "rules"


class StoredPolicy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The rules of one container, as texts.

    ``label`` comes from its engine. ``command`` was set by a user afterwards, and replaces the label.
    ``of_image``: it has a label that does not count. ``in_docker``: Docker tells when it is removed.
    ``ports``: those that Docker has connected for it, without naming the container.
    """

    label: str | None = None
    command: str | None = None
    of_image: bool = False
    in_docker: bool = False
    ports: tuple[str, ...] = ()

    @property
    def text(self) -> str | None:
        """The rules that count; None: it has none."""
        return self.label if self.command is None else self.command


NOTHING = StoredPolicy()


class PolicyStore:
    """The rules by the id of their container. ``keep`` saves a record soon."""

    def __init__(self, records: Iterable[Record], keep: Callable[[Save], None]) -> None:
        self._keep = keep
        self._known: dict[str, StoredPolicy] = {}
        self.owners: dict[str, str] = {}
        """The container at each of the ``Given.ports``."""
        self.in_docker: set[str] = set()
        """The containers of Docker with rules."""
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
        if given != self.get(ident):
            self._remember(ident, given)
            self._keep(Save(_KIND, ident, None if given == NOTHING else msgspec.json.encode(given)))

    def _remember(self, ident: str, given: StoredPolicy) -> None:
        for port in self._known.pop(ident, NOTHING).ports:
            self.owners.pop(port, None)
        if given != NOTHING:
            self._known[ident] = given
            self.owners.update(dict.fromkeys(given.ports, ident))
        if given.in_docker and given.text is not None:
            self.in_docker.add(ident)
        else:
            self.in_docker.discard(ident)
