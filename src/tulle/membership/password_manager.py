"""Keeps track of the cluster's current password, with which new hosts can join.

At first, that is the password given at launch. A changed password is gossiped in encrypted form, and its key
is encrypted once for each member, as that member's *share* (``password_encryption``). Two things need repair:

- A host that was admitted later has no share in the gossiped statement. It uses the share in its admission,
  or else asks a member for one.
- A revoked host may know every published password. The members then replace the password with a random one.

Members are identified by their public keys; ``store.own.public`` is this host's. ``store.view`` is the
membership that follows from all statements:

    view.present        the keys of the members that have not left, and were not removed
    view.keys           these keys by peer ID
    view.sets.revoked   the keys of the revoked hosts
    view.password       the gossiped password. Its ``content`` is encrypted, and has a random ID, ``ident``
"""

import math
from base64 import urlsafe_b64encode
from collections.abc import Collection, Iterable
from random import Random

from tulle.instant import Instant
from tulle.membership import password_requests as requests
from tulle.membership.password_encryption import Passwords
from tulle.membership.records import password_key_record, restored_password_keys
from tulle.membership.statement import ADMISSION, MAX_VERSION, PASSWORD, StatementId
from tulle.membership.statement_contents import Admission, Password, known_revocations, read
from tulle.membership.statement_store import StatementStore
from tulle.mesh.channel import Unicast
from tulle.mesh.peername import PeerName

ASK_AFTER, ASK_PAUSE = 0.5, 2.0
"""Seconds until a host requests a password that it cannot read, and between two requests."""

REPLACE_AFTER, REPLACE_STEP = 0.5, 1.0
"""Seconds until the first member replaces a password that a revoked host knows, and the additional delay of
each further member. So usually only the first member does it."""

_MAX_STEPS = 20  # members beyond this number all wait equally long


class PasswordManager:
    """This host's view of the password. ``given``: the password at launch; None if the host used a join
    token.
    """

    def __init__(
        self,
        store: StatementStore,
        name: PeerName,
        given: bytes | None,
        records: Iterable[tuple[str, str, bytes]],
    ) -> None:
        self.peers: Collection[PeerName] = ()
        """All peers in the topology; the collection is updated in place."""
        self._store = store
        self._name = name
        self._unknown_password = store.rng.randbytes(32)  # random, so that no other host can prove it
        self._given = given or self._unknown_password
        # Encrypts and decrypts gossiped passwords, and holds the keys that this host has for them.
        self._passwords = Passwords(store.own, store.rng, restored_password_keys(records))
        self._ask_at = self._replace_at = math.inf  # when to request, and to replace, the password
        self._tries = 0  # a counter by which ``password_for`` alternates between two passwords

    @property
    def password(self) -> bytes:
        """The current password for new hosts.

        If this host has no safe password, this returns a random password, so that no host can join with one.
        """
        view = self._store.view
        if self._store.own.public in view.sets.revoked:
            return self._unknown_password
        if not self._store.is_member:
            return self._given  # which may admit this host again
        if view.password is None:  # it was never changed, or revoked hosts know every published password
            return self._unknown_password if view.sets.revoked else self._given
        return self.changed or self._unknown_password  # this host may lack the key to read it

    def password_for(self, is_member: bool) -> bytes:
        """The password to prove to another host that does not know this host.

        ``is_member``: this host knows the other host as a member. If a member does not know this host, this
        host may have been excluded or removed without hearing of it. The user may then have launched it with
        a password that is newer than the gossiped password, so the two are tried in turn.
        """
        if not is_member:
            return self.password
        self._tries += 1
        return self._given if self._tries % 2 else self.password

    @property
    def changed(self) -> bytes | None:
        """The current password, if it was changed since the launch and this host can read it; else None."""
        password = self._store.view.password
        return None if password is None else self._passwords.read(password.content)

    def change(self, password: bytes) -> None:
        """Publish a new password for all members."""
        view = self._store.view
        latest = view.password.generation if view.password is not None else 0
        # The generation is the statement's version too, so it must also exceed this host's last version.
        # A password statement has an empty slot, so each replaces its signer's previous one.
        own_statement = StatementId(kind=PASSWORD, signer=self._store.own.public, slot=b"")
        generation = max(latest + 1, self._store.next_version(own_statement))
        made = self._passwords.make(password, min(generation, MAX_VERSION), view.present, view.sets)
        self._store.broadcast(made)

    def share_for(self, member: bytes) -> bytes:
        """The key of the current password, encrypted for a member; b"" if this host has none.

        The result is also b"" if this host lacks a revocation that the password's author knew of. This host
        might then take the revoked host for a member, and give it the key.
        """
        password, sets = self._store.view.password, self._store.sets
        if password is None or self.changed is None or not sets.includes(known_revocations(password.content)):
            return b""
        return self._passwords.share(password.content.ident, member) or b""

    def update(self, now: Instant) -> None:
        """After a change, plan to request or replace the password if necessary."""
        store, view = self._store, self._store.view
        lacks_key = False
        if store.is_member and view.password is not None:
            lacks_key = not self._find_key(view.password.content)
        self._ask_at = min(self._ask_at, now.mono + ASK_AFTER) if lacks_key else math.inf
        # ``view.password`` is None until the first change, and if revoked hosts know every password.
        must_replace = store.is_member and view.password is None and view.sets.revoked
        if not must_replace:
            self._replace_at = math.inf
        elif self._replace_at == math.inf:
            # The reachable members take turns in the order of their keys.
            queue = sorted(key for name, key in view.keys.items() if name in self.peers or name == self._name)
            turn = queue.index(store.own.public) if store.own.public in queue else _MAX_STEPS
            self._replace_at = now.mono + REPLACE_AFTER + REPLACE_STEP * min(turn, _MAX_STEPS)

    def tick(self, now: Instant) -> None:
        """Request or replace the password if that is due."""
        if now.mono >= self._ask_at:
            self._ask_at = now.mono + ASK_PAUSE
            self._ask()
        if now.mono >= self._replace_at:
            self._replace_at = math.inf
            self._store.log("warning", "a revoked host knows the password, so all hosts get a new one")
            self.change(new_password(self._store.rng))

    def next_deadline(self) -> float:
        """When to call ``tick`` next, by the monotonic clock."""
        return min(self._ask_at, self._replace_at)

    def receive(self, message: requests.Message | None, src: PeerName) -> None:
        """Handle another member's password request or response."""
        view = self._store.view
        if isinstance(message, requests.PasswordRequest) and message.key in view.present:
            is_current = view.password is not None and view.password.content.ident == message.ident
            if is_current and (share := self.share_for(message.key)):
                response = requests.encode(requests.Reply(message.ident, share))
                self._store.outbox.append(Unicast(src, response))
        elif isinstance(message, requests.Reply) and view.password is not None:
            content = view.password.content
            if content.ident == message.ident and self._store_key(content, message.share):
                self._store.changed()  # discards the cached view

    def _find_key(self, content: Password) -> bool:
        """Take the password's key from this host's admissions, if it is missing. Returns whether this host
        can read the password now."""
        if self._passwords.read(content) is not None:
            return True
        own = self._store.own.public
        # The slot of an admission is the admitted key.
        admissions = (read(signed, Admission) for signed in self._store.of(ADMISSION) if signed.slot == own)
        shares = (admission.password_share for admission in admissions if admission is not None)
        return any(self._store_key(content, share) for share in shares if share)

    def _store_key(self, content: Password, share: bytes) -> bool:
        """Decrypt the password's key from a share, and save it. Returns whether the share had that key."""
        key = self._passwords.store_key(content, share)
        if key is not None:
            self._store.events.append(password_key_record(content.ident, key))
        return key is not None

    def _ask(self) -> None:
        """Ask a random member in the topology for the key of the current password."""
        view = self._store.view
        others = sorted(name for name in view.keys if name in self.peers and name != self._name)
        if others and view.password is not None:
            request = requests.PasswordRequest(view.password.content.ident, self._store.own.public)
            self._store.outbox.append(Unicast(self._store.rng.choice(others), requests.encode(request)))


def new_password(rng: Random) -> bytes:
    """144 random bits as text."""
    return urlsafe_b64encode(rng.randbytes(18))
