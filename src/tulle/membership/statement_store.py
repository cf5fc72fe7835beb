"""Stores the signed membership statements of this and other hosts, within limits, and caches the members that
follow from them.

Only hosts that have been admitted may store statements. If the store is full, the statements of the hosts
that joined last are dropped first. So an attacker cannot crowd out the statements of senior hosts, however
many keys it has.

A statement's ``slot`` is what it is about, such as the admitted key. Only the latest version of each
``StatementId`` is kept. The type ``Keys`` is gossip's name for a set of such IDs, and has nothing to do with
host keys.

Three sets of host keys follow from the statements, each inside the one before:

    sets.known     the keys that were admitted at some time; they may store statements
    sets.members   the known keys that are neither revoked nor excluded by a revocation
    view.present   the members that have neither left nor been removed

A received statement takes three steps:

1. ``receive`` holds it in ``_early`` until its signer is admitted.
2. ``_accept`` checks its version, its signer's quota, and its signature.
3. ``put`` stores it, and discards the cached ``sets`` and ``view``, which are computed again when they are
   read.
"""

import math
from collections.abc import Iterable, Sequence, Set
from random import Random

from tulle.events import Log
from tulle.instant import Instant
from tulle.membership.former_hosts import DAY, ids_of, removed_hosts, with_one_partner, without_connectors
from tulle.membership.host_key import HostKey, fingerprint
from tulle.membership.member_events import Event
from tulle.membership.members import MemberSets, View, compute_members, compute_view
from tulle.membership.records import restored_statements, statement_record
from tulle.membership.seniority import Seniority
from tulle.membership.statement import (
    ADMISSION,
    MAX_BYTES,
    MAX_BYTES_EACH,
    MAX_VERSION,
    PASSWORD,
    REMOVAL,
    REVOCATION,
    Statement,
    StatementId,
    Statements,
    encode,
    sign,
)
from tulle.membership.statement_contents import Admission, action_id, read
from tulle.mesh.channel import Broadcast, Keys, Outgoing
from tulle.mesh.peername import format_name

MAX_EARLY = 1000
"""Maximum number of statements that wait for the admission of their signer."""


class StatementStore:
    """Verifies and stores received statements, and signs and publishes this host's own.

    ``joins``: this host was launched to join other hosts. ``records`` were saved by earlier runs.

    ``root``: the key from which chains of admissions are followed to find the members; by default this host's
    key. An ephemeral host needs another root, because it admits no host.
    """

    def __init__(
        self,
        own: HostKey,
        joins: bool,
        rng: Random,
        records: Iterable[tuple[str, str, bytes]],
        root: bytes = b"",
    ) -> None:
        saved = list(records)
        self.own = own
        self._root = root or own.public
        self.rng = rng
        self.now = Instant(0.0, 0.0)
        """The time of the last ``tick``, ``collect`` or ``merge`` of ``MembersChannel``."""
        self.outbox: list[Outgoing] = []
        self.events: list[Event] = []
        self.clean_at = math.inf
        """When to call ``clean`` again, by the wall clock."""
        self._statements = Statements()
        for statement in restored_statements(saved):
            if statement.is_genuine():
                self._statements.put(statement)
        self.seniority = Seniority(own.public, joins, saved)
        self._early: dict[StatementId, Statement] = {}  # statements whose signers are not admitted yet
        # Caches; None: outdated.
        self._sets: MemberSets | None = None  # the admitted and the revoked keys
        self._view: View | None = None  # the sets, with names, removals and the password
        self._encoded: list[bytes] | None = None  # the result of ``encode_all``
        self._admitted: Set[bytes] = frozenset()
        """The last computed ``sets.known``. New admissions only add to it, so ``receive`` can use it without
        computing the members again."""
        if self._statements.all:
            self.seniority.begin_with(self.view.present)  # if no join times are stored, these are founders
            self.changed(sets=True)

    def __len__(self) -> int:
        return len(self._statements)

    @property
    def sets(self) -> MemberSets:
        if self._sets is None:
            self._sets = compute_members(self._root, self._statements, self.seniority)
            self._admitted = self._sets.known
        return self._sets

    @property
    def view(self) -> View:
        """The current state; the same object until something changes."""
        if self._view is None:
            self._view = compute_view(self.sets, self._statements, self.seniority)
        return self._view

    @property
    def statements(self) -> Statements:
        """All statements; only for reading."""
        return self._statements

    @property
    def is_member(self) -> bool:
        """Whether this host is a member itself."""
        return self.own.public in self.sets.members

    def of(self, kind: int) -> list[Statement]:
        return self._statements.of(kind)

    def label(self, key: bytes) -> str:
        """The host name and fingerprint of a host, for messages."""
        if key == self.seniority.owner:
            return "the owner key"
        host = self.view.hosts.get(key)
        return f"{host.nickname or format_name(host.name)} ({fingerprint(key)})" if host else fingerprint(key)

    def log(self, level: str, text: str) -> None:
        self.events.append(Log(level, text))

    # -- statements ------------------------------------------------------------------------------------------

    def receive(self, statements: Iterable[Statement]) -> Keys:
        """Store received statements. Returns the IDs of the new ones, which must be forwarded."""
        fresh: set[StatementId] = set()
        waiting = [*self._early.values(), *statements]
        signers = {statement.signer for statement in waiting}
        # A large state arrives in many messages. Computing all members for each would take quadratic time.
        admitted = self._admitted if signers <= self._admitted else self.sets.known
        may_sign = {self.seniority.owner, *(signers & admitted)}  # the operator's owner key is not a host's
        batch: list[Statement] = []
        # Each pass stores what it can, and puts the rest back into ``waiting``. An admission can add further
        # signers, so repeat until a pass puts its whole batch back.
        while len(batch) != len(waiting):
            batch, waiting = waiting, []
            for statement in batch:
                if statement.signer not in may_sign:
                    waiting.append(statement)
                elif self._accept(statement):
                    fresh.add(statement.id)
                    if statement.kind == ADMISSION:
                        may_sign.add(statement.slot)  # the admitted key
        self._early = {statement.id: statement for statement in waiting[-MAX_EARLY:]}
        return frozenset(fresh)

    def members_with(self, news: Sequence[Statement]) -> Set[bytes]:
        """The members that would result from adding these revocations, which must be new and genuine."""
        if not news:
            return self.sets.members
        together = Statements()
        for statement in (*self.of(ADMISSION), *self.of(REVOCATION), *news):
            together.put(statement)
        return compute_members(self._root, together, self.seniority).members

    def _accept(self, statement: Statement) -> bool:
        """Check a received statement, and store it. Returns whether it is stored now."""
        if not self._statements.is_newer(statement) or self._is_old_password(statement):
            return False
        old = self._statements.all.get(statement.id)
        size = statement.size - (old.size if old else 0)
        if self._statements.quota_used(statement) + size > MAX_BYTES_EACH:
            self.log("warning", f"{self.label(statement.signer)} says too much about members; dropped")
            return False
        if not statement.is_genuine():
            self.log("warning", f"a forged statement of {fingerprint(statement.signer)} was dropped")
            return False
        self.put(statement)
        return statement.id in self._statements.all  # a full store may have dropped it again

    def put(self, statement: Statement) -> None:
        """Store a statement that is new and has a valid signature."""
        extended = self._extended_sets(statement)  # needs the state before the statement is stored
        if statement.kind == ADMISSION and statement.id in self._statements.all:
            self._admitted = frozenset()  # unlike a new admission, a replaced one might make keys unknown
        self._statements.put(statement)
        self.events.append(statement_record(statement.id, statement))
        if statement.kind in (REVOCATION, REMOVAL):
            self.seniority.learn_action(statement.id, self.now.wall)
        self.changed(sets=statement.kind in (ADMISSION, REVOCATION))
        self._sets = extended or self._sets  # after ``changed``, which may have discarded them
        while self._statements.bytes > MAX_BYTES:
            most_junior_signer = max(self._statements.bytes_of, key=self.seniority.rank)
            self._drop_all_of(most_junior_signer)

    def _extended_sets(self, statement: Statement) -> MemberSets | None:
        """A shortcut for the common case of a new admission: the cached sets with the admitted key added.

        Returns None if the statement may have further effects, so that all members must be computed again.
        """
        sets, stored, key = self._sets, self._statements, statement.slot
        is_new_admission = statement.kind == ADMISSION and statement.id not in stored.all
        # After a revocation, an admitted key may be excluded.
        if sets is None or not is_new_admission or self.of(REVOCATION):
            return None
        if key in sets.known:
            return sets
        may_admit_others = key in stored.bytes_of  # it has signed statements already
        if statement.signer not in sets.known or may_admit_others or read(statement, Admission) is None:
            return None
        return sets._replace(known=sets.known | {key}, members=sets.members | {key})

    def make_statement(
        self, kind: int, slot: bytes, body: bytes, version: int = 0, signer: HostKey | None = None
    ) -> None:
        """Sign and publish a statement. It replaces the signer's earlier statement for the same slot.

        ``version``: the minimum version. ``signer``: this host by default.
        """
        signer = signer or self.own
        version = max(version, self.next_version(StatementId(kind, signer.public, slot)))
        self.broadcast(sign(signer, kind, slot, min(version, MAX_VERSION), body))

    def broadcast(self, statement: Statement) -> None:
        """Store a statement of this host, and send it to all others."""
        self.put(statement)
        self.outbox.append(Broadcast(frozenset((statement.id,))))

    def next_version(self, statement_id: StatementId) -> int:
        """The version for the next statement with this ID."""
        old = self._statements.all.get(statement_id)
        return 1 if old is None else old.version + 1

    def changed(self, *, sets: bool = False) -> None:
        """Discard cached results, because the statements have changed; with ``sets``, also the members."""
        self._view = self._encoded = None
        if sets:
            self._sets = None

    def clean(self) -> None:
        """Forget replaced passwords, and the statements of removed hosts that no other member depends on.

        The removal itself is kept, so that the host cannot return unnoticed. A host is forgotten only a day
        after its removal, because a compromised host may have removed it, and that can be undone.
        """
        for statement in self.of(PASSWORD):
            if self._is_old_password(statement):
                self._drop(statement.id)
        gone = self.sets.members - self.view.present  # they have left, or were removed
        removals = [statement for statement in self.of(REMOVAL) if statement.slot in gone]
        forget_at = {  # for a removal's id, ``joined`` is the time at which it arrived here
            removal.slot: self.seniority.joined(action_id(removal.id)) + DAY for removal in removals
        }
        too_recent = {host for host, end in forget_at.items() if end > self.now.wall}
        self.clean_at = min((forget_at[host] for host in too_recent), default=math.inf)
        if removed := removed_hosts(self._statements, gone - too_recent):
            for statement_id in sorted(ids_of(self._statements, self._forgettable(removed))):
                self._drop(statement_id)

    def _forgettable(self, removed: Set[bytes]) -> Set[bytes]:
        """The removed hosts whose statements can be dropped without changing who is a member or revoked."""
        # Keep the *connectors*: removed hosts in the chains of admissions between the present members.
        hosts = without_connectors(self._statements, removed, self.view.present)
        if not hosts:
            return hosts
        rest = self._statements.without(ids_of(self._statements, hosts))
        after = compute_members(self._root, rest, self.seniority)
        if after.members - hosts == self.sets.members - hosts and after.revoked == self.sets.revoked:
            return hosts
        # Forgetting them would exclude a member: only a removed host has admitted it after a revocation.
        # So forget only the hosts at the end of a chain of admissions.
        return with_one_partner(self._statements, removed)

    def learn(self) -> None:
        """Remember when hosts have joined."""
        seniority = self.seniority
        view = self.view
        # Seniority only decides between revocations, and between keys that have the same peer ID.
        may_share_peer_id = len(view.keys) < len(view.present)  # ``view.keys`` has one key for each peer ID
        has_conflicts = bool(self.of(REVOCATION)) or may_share_peer_id
        has_changed = seniority.learn(view.descriptions, view.sets.members, self.now)
        if has_changed and has_conflicts:
            self.changed(sets=True)
        self.events += seniority.events
        seniority.events.clear()

    # -- as messages -----------------------------------------------------------------------------------------

    def encode_all(self) -> list[bytes]:
        """All statements. Hosts with the same statements return the same bytes."""
        if self._encoded is None:
            stored = self._statements.all
            self._encoded = encode(stored[statement_id] for statement_id in sorted(stored))
        return [*self._encoded]

    def encode_some(self, keys: Keys) -> list[bytes]:
        stored = self._statements.all
        return encode(stored[statement_id] for statement_id in sorted(stored.keys() & keys))

    def known(self, statements: Iterable[Statement]) -> Keys:
        """The IDs of these statements, as far as this host stores any version of them."""
        return frozenset(self._statements.all.keys() & {statement.id for statement in statements})

    def _is_old_password(self, statement: Statement) -> bool:
        current = self.view.password if statement.kind == PASSWORD else None
        return current is not None and statement.version < current.generation

    def _drop(self, statement_id: StatementId) -> None:
        self._statements.drop(statement_id)
        self._admitted = frozenset()
        self.events.append(statement_record(statement_id, None))
        self.changed(sets=statement_id.kind in (ADMISSION, REVOCATION))

    def _drop_all_of(self, signer: bytes) -> None:
        for statement_id in [
            statement_id for statement_id in self._statements.all if statement_id.signer == signer
        ]:
            self._drop(statement_id)
