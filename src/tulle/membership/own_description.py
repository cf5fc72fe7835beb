"""Keeps this host's *description* current: the signed statement with its name, its published values, and
whether it has left.

A change is not published immediately. ``next_deadline`` compares the current description with the published
one, and ``tick`` publishes it at a limited rate.
"""

import math

from tulle.membership.statement import HOST
from tulle.membership.statement_contents import MAX_TEXT, MAX_VALUE, MAX_VALUES, Host, write
from tulle.membership.statement_store import StatementStore
from tulle.mesh.peername import PeerName

MIN_INTERVAL, MAX_INTERVAL = 0.2, 60.0
"""The limits of the pause between two descriptions, in seconds. The pause grows while another host uses the
same key, because the two hosts keep replacing each other's description.
"""


class OwnDescription:
    """This host's description. An ephemeral host does not publish it here, but sends it to its sponsor."""

    def __init__(self, store: StatementStore, name: PeerName, nickname: str, is_ephemeral: bool) -> None:
        self._store, self._name, self._nickname, self._is_ephemeral = store, name, nickname, is_ephemeral
        self.has_left = False
        self._values: dict[str, bytes] = {}
        self._interval = MIN_INTERVAL
        self._published_at = -math.inf

    def set_value(self, purpose: str, value: bytes) -> None:
        """Set the published value named ``purpose``; b"" removes it. Raises ValueError over a limit."""
        values = {key: data for key, data in {**self._values, purpose: value}.items() if data}
        if len(values) > MAX_VALUES or len(value) > MAX_VALUE or len(purpose) > MAX_TEXT:
            raise ValueError(f"a host publishes {MAX_VALUES} values of {MAX_VALUE} bytes at most")
        self._values = values

    def current(self) -> Host:
        if self._is_ephemeral:
            return Host(int(self._name), self._nickname, gone=self.has_left, values=self._values)
        values = dict(sorted({**self._values, **self._store.seniority.values()}.items()))
        return Host(int(self._name), self._nickname, self._store.view.changes, self.has_left, values)

    def next_deadline(self) -> float:
        published = self._store.view.descriptions.get(self._store.own.public)
        return (
            math.inf
            if self._is_ephemeral or published == self.current()
            else self._published_at + self._interval
        )

    def tick(self, mono: float) -> None:
        if mono >= self.next_deadline():
            if mono > self._published_at + 2 * self._interval:  # a quiet time resets the pause
                self._interval = MIN_INTERVAL
            self._published_at = mono
            self.publish()

    def publish(self) -> None:
        self._store.make_statement(HOST, b"", write(self.current()))

    def replaced(self) -> None:
        """Double the pause: a newer description with this host's key has arrived, perhaps from a clone."""
        self._interval = min(2 * self._interval, MAX_INTERVAL)
