"""Tracks which host joined first. The senior host wins if hosts revoke each other or use the same peer ID.

Each host publishes its own join time, but must not be able to backdate it. So each host keeps its own table
of join times, and believes the published times only within limits:

- In its first ten minutes (``FINAL_AFTER``), a host believes what the other hosts publish (``learn``).
- After that, its order is *final*. A newcomer is put after all hosts that have been known for some time,
  whatever it claims.
- A host that joins later copies the table of a member that has admitted it (``memory``, ``adopt``), and its
  order is then final too.

The order does not depend on synchronized clocks. A new host moves its own join time after the first members
that it meets, and the other hosts put it after all hosts that they have known for some time.

A machine without a clock battery may start in 1970. When its clock is set, it corrects its join time. Other
hosts accept that, because they always accept a later time.

The operator's *owner key* outranks every host. Only the owner key that the first host announces is valid.

All stored or published times are Unix milliseconds. Parameters called ``wall`` are Unix seconds.
"""

import math
from collections.abc import Iterable, Mapping, Sequence, Set

import msgspec

from tulle.events import Save
from tulle.instant import Instant
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.membership.records import JOINED, joined_record, restored_joined
from tulle.membership.statement import StatementId
from tulle.membership.statement_contents import Host, action_id

FINAL_AFTER = 600_000
"""Milliseconds after its first start during which a host trusts the join times that other hosts claim."""

JOINED_VALUE, OWNER_VALUE = "joined", "owner"
"""The names under which a host publishes the time of its first start, and the owner key."""

LATEST = 1 << 50
"""No host joins after this time, whatever it says."""

CLOCK_STEP = 90 * 86_400.0
"""Seconds. If the clock jumps ahead by more than this during the first run, it was not set at the start.
Smaller jumps are ignored, because suspending a machine causes them too.
"""

_OWNER, _FINAL = "owner", "settled"  # the keys of stored records


class Memory(msgspec.Struct, frozen=True, array_like=True):
    """The table that a member sends to a host that it has admitted: the join times, and the owner key.

    ``at``: the sender's clock, by which the receiver converts the times of revocations and removals to its
    own clock; 0 if it is unknown.
    """

    owner: bytes
    joined: Mapping[bytes, int]
    at: int = 0


def _is_host_key(key: bytes) -> bool:
    """Whether a key of the table of join times is a host key, and not the id of a revocation or removal."""
    return len(key) == PUBLIC_SIZE


class Seniority:
    """Stores when this host first heard of each other host, and ranks the hosts by that.

    ``joins``: this host was launched to join others. ``records`` were saved by earlier runs. Hosts are
    identified by their host keys, and ``own`` is this host's. ``descriptions`` are what the hosts have signed
    about themselves; their ``values`` include the result of each host's ``values_to_publish``.

    The caller calls ``begin`` at every tick, and saves the records in ``events``.
    """

    def __init__(self, own: bytes, joins: bool, records: Iterable[tuple[str, str, bytes]]) -> None:
        self._own = own
        saved = [(key, value) for kind, key, value in records if kind == JOINED]
        self._joined = dict(restored_joined(saved))
        """Join times in Unix milliseconds, by host key. The same table also has the times at which
        revocations and removals arrived, under their ids, which are shorter than host keys.
        """
        self.owner = next((value for key, value in saved if key == _OWNER and len(value) == PUBLIC_SIZE), b"")
        self._is_final = any(key == _FINAL for key, _ in saved)
        self.events: list[Save] = []
        self._heard: dict[bytes, float] = {}  # when this run first heard of a host, by the monotonic clock
        self._first_start: Instant | None = None  # when this run began, if it is the host's first run
        self._is_new = joins and self._joined.keys() <= {own}
        """Whether this host must still move its own join time behind the first members that it meets."""

    def rank(self, key: bytes) -> tuple[float, bytes]:
        """Lower is more senior."""
        return (-1, b"") if key == self.owner else (self._joined.get(key, math.inf), key)

    def joined(self, key: bytes) -> float:
        """The Unix time at which a host joined, or at which the revocation or removal with this ``action_id``
        arrived here. 0: it is unknown, or older than the records."""
        return self._joined.get(key, 0) / 1000

    def joined_since(self, key: bytes, wall: float) -> bool:
        """Whether a host joined at or after this Unix time. True if its join time is unknown."""
        return self._joined.get(key, LATEST) / 1000 >= wall

    def is_final(self, wall: float) -> bool:
        """Whether this host's order is final, so that no newcomer can precede the known hosts."""
        return self._is_final or wall * 1000 >= self._joined.get(self._own, math.inf) + FINAL_AFTER

    def begin_with(self, hosts: Iterable[bytes]) -> None:
        """Give these stored members the join time 0, as founders, if no join times were stored at all."""
        if not self._joined:
            for key in hosts:
                self._remember(key, 0)

    def begin(self, now: Instant) -> bool:
        """If this host has no join time, set it to now. Returns whether a clock step has corrected it."""
        if self._own not in self._joined:
            self._first_start = now
            self._remember(self._own, int(now.wall * 1000))
        return self._correct_first_start(now)

    def _correct_first_start(self, now: Instant) -> bool:
        """If the clock was set during the first run, move this host's join time. Returns whether it did."""
        if self._first_start is None:
            return False
        started = now.wall - (now.mono - self._first_start.mono)  # according to the clock as it is now
        if started < self._joined[self._own] / 1000 + CLOCK_STEP:
            return False
        # Rounded up: the time is an estimate, and must not outrank hosts that started at the same moment.
        self._remember(self._own, min((int(started) + 1) * 1000, LATEST))
        return True

    def set_founders(self, order: Sequence[bytes], at: int) -> None:
        """These hosts founded the cluster at this time, in this order. Other claims are ignored."""
        for number, key in enumerate(order):
            self._remember(key, at + number)
        self._is_final = True
        self.events.append(joined_record(_FINAL, b""))

    def first(self, descriptions: Mapping[bytes, Host]) -> bytes:
        """The host that joined first. Revoked hosts count, but hosts that left voluntarily do not."""
        left = {key for key, host in descriptions.items() if host.gone}
        hosts = (key for key in self._joined if _is_host_key(key) and key not in left)
        return min(hosts, key=self.rank, default=self._own)

    def learn(self, descriptions: Mapping[bytes, Host], members: Set[bytes], now: Instant) -> bool:
        """Take the join times and the owner key from the hosts' ``descriptions``. Returns whether any
        changed.

        A new host is put only after the ``members``, not after expelled hosts. Otherwise an expelled host
        could claim a time in the far future, and move all new hosts there.
        """
        events_before = len(self.events)
        self._correct_first_start(now)
        earliest = self._earliest(members, now)
        for key in descriptions.keys() - {self._own}:
            self._learn_claim(key, descriptions[key].values.get(JOINED_VALUE, b""), earliest, now)
        others = (descriptions.keys() & members) - {self._own}
        if self._is_new and others:  # these are the first members that this host meets
            self._is_new = False
            self._remember(self._own, max(self._joined.get(self._own, 0), self._after(others)))
        first_host = descriptions.get(self.first(descriptions))
        if not self.owner and first_host is not None:
            self.set_owner(first_host.values.get(OWNER_VALUE, b""))
        return len(self.events) > events_before

    def _learn_claim(self, key: bytes, published: bytes, earliest: int, now: Instant) -> None:
        """Accept a host's published join time.

        A new host's time is raised to ``earliest`` if necessary. A known host's time can only become later.
        ``published`` is empty if the host publishes no time. ``earliest`` is 0 while our order is not final.
        """
        has_published_time = published.isdigit()
        if has_published_time:
            claimed = min(int(published), LATEST)
        elif earliest:  # assume that it joined just now: ``earliest`` is up to ``FINAL_AFTER`` in the past
            claimed = earliest + FINAL_AFTER
        else:  # our order is not final yet, so assume that it is a founder
            claimed = 0
        if key not in self._joined:
            self._heard[key] = now.mono
            self._remember(key, max(claimed, earliest))
        elif claimed > self._joined[key] and has_published_time:
            self._remember(key, claimed)

    def _earliest(self, members: Set[bytes], now: Instant) -> int:
        """The earliest plausible join time of a previously unknown host; 0: any time."""
        if not self.is_final(now.wall):
            return 0
        # Hosts that joined together may be heard of in any order, so recent ones set no lower bound.
        recent = {key for key, heard in self._heard.items() if now.mono < heard + FINAL_AFTER / 1000}
        long_known = (self._joined.keys() & {*members, self._own}) - recent
        return max(int(now.wall * 1000) - FINAL_AFTER, self._after(long_known))

    def _after(self, hosts: Iterable[bytes]) -> int:
        """The first join time after those of all these hosts."""
        return min(max((self._joined[key] for key in hosts), default=0) + 1, LATEST)

    def learn_action(self, statement_id: StatementId, wall: float) -> None:
        """Remember when this revocation or removal arrived first."""
        if action_id(statement_id) not in self._joined:
            self._remember(action_id(statement_id), int(wall * 1000))

    def set_owner(self, key: bytes) -> None:
        if key != self.owner and len(key) in (0, PUBLIC_SIZE):
            self.owner = key
            self.events.append(joined_record(_OWNER, key))

    def memory(self, wall: float) -> bytes:
        """All that this host remembers, for a host that it has admitted."""
        return msgspec.msgpack.encode(Memory(self.owner, self._joined, int(wall * 1000)))

    def adopt(self, memory: bytes, wall: float) -> None:
        """Copy the table that another member's ``memory`` has returned, and make the order final."""
        try:
            received = msgspec.msgpack.decode(memory, type=Memory)
        except msgspec.MsgspecError, ValueError, RecursionError:
            return
        clock_offset = int(wall * 1000) - received.at if received.at else 0
        for key, when in received.joined.items():
            if key == self._own:
                when = max(when, self._joined.get(key, 0))  # our own join time never becomes earlier
            elif not _is_host_key(key):  # a revocation or removal, whose time is compared with our clock
                when += clock_offset
            self._remember(key, min(max(when, 0), LATEST))
        self.set_owner(received.owner)
        self._is_final = True
        self.events.append(joined_record(_FINAL, b""))

    def values_to_publish(self) -> dict[str, bytes]:
        """The values for this host's description: its join time, and the owner key if there is one."""
        published_values = {JOINED_VALUE: str(self._joined.get(self._own, 0)).encode()}
        return published_values | ({OWNER_VALUE: self.owner} if self.owner else {})

    def _remember(self, key: bytes, when: int) -> None:
        if self._joined.get(key) != when:
            self._joined[key] = when
            self.events.append(joined_record(key.hex(), str(when).encode()))
