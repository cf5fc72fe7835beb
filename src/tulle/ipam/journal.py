"""Delays messages until the records that they depend on are on disk.

This way, no peer learns of anything that a crash could undo. ``node.write_ahead`` saves the records, and
delays the responses to local requests in the same way.

A message moves in three steps: ``send`` queues it, ``collect`` returns the records that must be written
first, and ``written`` moves the message to the ``outbox``. A ``ticket`` identifies the request that a
response is for.
"""

from tulle.errors import UserError
from tulle.events import Log, Save
from tulle.ipam.allocator_events import Done, Event, Failed
from tulle.ipam.stored_addresses import HELD
from tulle.mesh.channel import Outgoing


class Journal:
    """Buffers all output of IPAM: records to save, messages to peers, responses and log lines."""

    def __init__(self) -> None:
        self.outbox: list[Outgoing] = []
        """Messages that may be sent."""
        self._records: dict[tuple[str, str], bytes | None] = {}  # to save, by kind and key; None: to delete
        self._events: list[Done | Failed | Log] = []
        self._uncollected: list[Outgoing] = []  # the messages since the last ``collect``
        self._waiting: list[Outgoing] = []
        """Messages whose records were collected, but are not on disk yet."""
        self._unwritten_kinds: set[str] = set()
        """The kinds of the records that were collected, but are not on disk yet."""
        self._deferred: Outgoing | None = None  # see ``defer``

    @property
    def dirty(self) -> bool:
        """Whether a part of our state is not on disk yet; if so, the state must not be gossiped.

        Allocations on this host (``HELD``) are ignored. They are never sent to other peers, and on a slow
        disk there would always be an unwritten one.
        """
        return any(kind != HELD for kind in (*self._unwritten_kinds, *(kind for kind, _ in self._records)))

    def save(self, kind: str, key: str, value: bytes | None) -> None:
        """Write (or delete) a record; a later value for the same key replaces an earlier one."""
        self._records[kind, key] = value

    def answer(self, ticket: int, result: object) -> None:
        self._events.append(Done(ticket, result))

    def refuse(self, ticket: int, error: UserError) -> None:
        self._events.append(Failed(ticket, error))

    def log(self, level: str, text: str) -> None:
        self._events.append(Log(level, text))

    def send(self, message: Outgoing) -> None:
        """Send a message after everything saved so far is on disk."""
        self._uncollected.append(message)

    def defer(self, gossip: Outgoing) -> bool:
        """If the state is ``dirty``, queue this gossip until the state is on disk, and return True."""
        if is_dirty := self.dirty:
            self._deferred = gossip
        return is_dirty

    def collect(self) -> list[Event]:
        """Records to save, then log lines and responses, which depend on them."""
        events: list[Event] = [Save(kind, key, value) for (kind, key), value in self._records.items()]
        events += self._events
        self._unwritten_kinds.update(kind for kind, _ in self._records)
        self._waiting += self._uncollected
        self._records, self._events, self._uncollected = {}, [], []
        return events

    def written(self) -> None:
        """All records that were collected are on disk."""
        self.outbox += self._waiting
        self._waiting.clear()
        self._unwritten_kinds.clear()
        if self._deferred is not None and not self.dirty:
            self.outbox.append(self._deferred)
            self._deferred = None
