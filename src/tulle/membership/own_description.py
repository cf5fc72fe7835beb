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

MIN_INTERVAL = 0.2
"""The normal pause between two descriptions, in seconds."""

MAX_INTERVAL = 60.0
"""The longest pause, in seconds. The pause grows while another host uses the same key, because the two hosts
keep replacing each other's description.
"""


class OwnDescription:
    """This host's description. An ephemeral host does not publish it here, but sends it to its sponsor."""

    def __init__(self, store: StatementStore, name: PeerName, nickname: str, is_ephemeral: bool) -> None:
        self._store, self._name, self._nickname, self._is_ephemeral = store, name, nickname, is_ephemeral
        self.has_left = False
        self._values: dict[str, bytes] = {}  # from ``set_value``, such as public keys
        self._interval = MIN_INTERVAL  # the current pause
        self._published_at = -math.inf

    def set_value(self, purpose: str, value: bytes) -> None:
        """Set the published value named ``purpose``; b"" removes it. Raises ValueError over a limit."""
        values = {key: data for key, data in {**self._values, purpose: value}.items() if data}
        if len(values) > MAX_VALUES or len(value) > MAX_VALUE or len(purpose) > MAX_TEXT:
            raise ValueError(f"a host publishes {MAX_VALUES} values of {MAX_VALUE} bytes at most")
        self._values = values

    def current(self) -> Host:
        """The description as it should be now, which may not be published yet."""
        if self._is_ephemeral:
            return Host(
                name=int(self._name), nickname=self._nickname, gone=self.has_left, values=self._values
            )
        # A permanent host also publishes when it joined, and the cluster's owner key if there is one.
        values = self._values | self._store.seniority.values_to_publish()
        return Host(
            name=int(self._name),
            nickname=self._nickname,
            received=self._store.view.changes,  # a digest of the revocations and password known here
            gone=self.has_left,
            values=dict(sorted(values.items())),
        )

    def next_deadline(self) -> float:
        """When to publish, on the monotonic clock; infinite if there is nothing to publish."""
        published = self._store.view.descriptions.get(self._store.own.public)
        if self._is_ephemeral or published == self.current():
            return math.inf
        return self._published_at + self._interval

    def tick(self, mono: float) -> None:
        if mono >= self.next_deadline():
            if mono > self._published_at + 2 * self._interval:  # a quiet time resets the pause
                self._interval = MIN_INTERVAL
            self._published_at = mono
            self.publish()

    def publish(self) -> None:
        self._store.make_statement(HOST, slot=b"", body=write(self.current()))

    def replaced(self) -> None:
        """Double the pause: a newer description with this host's key has arrived, perhaps from a clone."""
        self._interval = min(2 * self._interval, MAX_INTERVAL)
