"""The operator's commands that change the members, the password and the join tokens.

Each checks that this host may give the command, and publishes the statements for it. A ``key`` is a public
host key, and a ``name`` is a peer ID. The store's ``view`` is the membership that follows from all
statements:

    present        the keys of the permanent hosts that are members now
    keys           the same keys, by peer ID
    ephemeral      the ephemeral hosts with their leases, by peer ID
    descriptions   what each host has published about itself, by key
"""

from collections.abc import Sequence

from tulle.errors import UserError
from tulle.instant import Instant
from tulle.membership.admitted_by import Origin, origins
from tulle.membership.gatekeeper import Gatekeeper
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation
from tulle.membership.members import times_removed
from tulle.membership.open_invitations import MAX_NUMBER as MAX_INVITATIONS
from tulle.membership.open_invitations import OpenInvitations, OpenToken
from tulle.membership.password_manager import PasswordManager
from tulle.membership.revoking import Revoking
from tulle.membership.statement import HOST, REMOVAL
from tulle.membership.statement_contents import MAX_REMOVALS, Removal, write
from tulle.membership.statement_store import StatementStore
from tulle.mesh.peername import PeerName

NOT_JOINED = (
    "this host has not reached the cluster that invited it: `tulle host connect ADDRESS` connects it to a"
    " host of that cluster, and `tulle status connections` shows why"
)
NOT_PERMANENT = "this host is ephemeral and cannot change who is in the cluster; run this on a permanent host"


class MemberCommands:
    """Carries out the commands on this host, whose peer ID is ``name``.

    The gatekeeper ``host`` knows whether this host is a member. It also has this host's ``description``, and
    the ``sponsor`` that publishes and ends the leases of ephemeral hosts.
    """

    def __init__(
        self,
        host: Gatekeeper,
        store: StatementStore,
        passwords: PasswordManager,
        invitations: OpenInvitations,
        name: PeerName,
    ) -> None:
        self._host, self._store, self._name = host, store, name
        self._passwords, self._invitations = passwords, invitations

    def rotate(self, password: bytes) -> None:
        """Change the password of all hosts. Raises UserError if this host is not a member."""
        self._must_be_member()
        self._passwords.change(password)

    def revoking(self, key: bytes, since: float | None = None, owner: HostKey | None = None) -> Revoking:
        """Compute the effects of revoking the host with this key, without publishing anything. Raises
        UserError.

        ``since``: the Unix time after which that host's actions are suspect; None: the last day.
        """
        self.require_permanent()
        return Revoking(self._store, key, since, owner)

    def revoke(
        self, key: bytes, password: bytes, since: float | None = None, owner: HostKey | None = None
    ) -> None:
        """Revoke the host with this key, and change the password. Raises UserError.

        See ``revoking`` for ``since``. With the ``owner`` key, the revocation is valid regardless of other
        revocations.
        """
        revoking = self.revoking(key, since, owner)
        # Membership is not always needed: the owner key suffices, and an expelled host may still revoke the
        # host that expelled it, if that host joined later.
        if not revoking.is_allowed:
            self._must_be_member()  # raises the error that says why this host is not a member
        if password == self._passwords.password:
            raise UserError("this password is the current one, which the revoked host knows: choose another")
        revoking.carry_out()
        # A new revocation voids all older join tokens, but a repeated one does not. So cancel what is left.
        for token in self.join_tokens(self._store.now):
            self._invitations.end(token.public)
        self._passwords.change(password)

    def set_founders(self, order: Sequence[bytes], at: int) -> None:
        """Record that these hosts founded the cluster in this order, at this Unix time in milliseconds."""
        self._store.seniority.set_founders(order, at)
        self._store.changed(sets=True)  # recompute the members, because seniority decides between revocations

    def set_owner(self, public: bytes) -> None:
        """Announce an owner key, which outranks all hosts. Raises UserError."""
        self._must_be_member()
        seniority, view = self._store.seniority, self._store.view
        if seniority.owner:
            raise UserError("this cluster has an owner key already, which cannot be replaced", 409)
        first = seniority.first(view.descriptions)
        if first not in view.present:
            raise UserError(
                f"only {self._store.label(first)}, which joined first, can create the owner key, and it is no"
                " longer a member; to have an owner key, start a new cluster",
                409,
            )
        if first != self._store.own.public:
            raise UserError(
                f"run this on {self._store.label(first)}, which joined first: the others believe only that"
                " host which key is the owner's",
                409,
            )
        seniority.set_owner(public)
        self._store.learn()  # also passes on the events that ``seniority`` has queued

    def invite(self, seconds: int, now: Instant, reusable: bool = False, lease: int = 0) -> Invitation:
        """Create a join token that is valid for ``seconds``. Raises UserError on a former member.

        With a ``lease``, in seconds, the token is for ephemeral hosts.
        """
        self._must_be_member()
        if self._store.view.password is None:
            # The password has not been gossiped yet. Publish it unchanged, so that the new host can get it.
            self._passwords.change(self._passwords.password)
        return self._invitations.invite(self._name, seconds, now, reusable, lease)

    def join_tokens(self, now: Instant) -> list[OpenToken]:
        """The join tokens that would admit a new host."""
        return self._invitations.usable(now)

    def cancel_token(self, public: bytes, revoke: bool = False) -> None:
        """Cancel the join token with this public key on all hosts. Raises UserError on a former member.

        ``revoke``: also expel its ephemeral hosts.
        """
        self._must_be_member()
        self._invitations.end(public)
        if revoke:
            self._host.sponsor.revoke(public)

    def revoke_ephemeral(self, name: PeerName) -> None:
        """Expel an ephemeral host, and cancel its join token. Raises UserError on a former member.

        Its key is revoked instead of only ending its lease, because a sponsor that was removed could return
        with a copy of that lease.
        """
        lease = self._store.view.ephemeral[name].lease
        self.cancel_token(lease.token)
        self._host.sponsor.revoke(lease.key)

    def check_invitation_limit(self, now: Instant) -> None:
        """Raise UserError if ``invite`` would replace a join token that is still open."""
        if self._invitations.is_full(now):
            raise UserError(
                f"this host has {MAX_INVITATIONS} open invitations, which is the limit; cancel one with"
                " `tulle token rm`, or run this on another host",
                409,
            )

    def remove(self, name: PeerName) -> None:
        """Remove a host that no longer exists or has lost its key, until a member admits it again.

        For an ephemeral host, this ends its lease. Nothing happens if the peer ID is unknown or is this
        host's own, or if this host is not a member.
        """
        key = self._store.view.keys.get(name)
        if key is not None and key != self._store.own.public:
            self.remove_key(key)
        elif name in self._store.view.ephemeral and self._store.is_member:
            self._host.sponsor.end(name)

    def remove_key(self, key: bytes) -> None:
        """Like ``remove``, for exactly this key, even if another key has the same peer ID."""
        if self._store.is_member:
            self._remove(key)

    def leave(self) -> None:
        """Publish that this host leaves the cluster."""
        self._host.description.has_left = True
        if not self._host.is_ephemeral:  # an ephemeral host sends its description to its sponsor instead
            self._host.description.publish()
            self._remove(self._store.own.public)

    def require_permanent(self) -> None:
        """Raise UserError on an ephemeral host. The other hosts would ignore its statements anyway."""
        if self._host.is_ephemeral:
            raise UserError(NOT_PERMANENT, 409)

    def origins(self) -> dict[bytes, Origin]:
        """Which host admitted each host."""
        return origins(self._store.statements, self._store.seniority)

    def _remove(self, key: bytes) -> None:
        """Publish the ``Removal`` of a key. Removals are numbered, so that a later admission can undo this
        one.
        """
        store = self._store
        description_versions = [statement.version for statement in store.of(HOST) if statement.signer == key]
        number = times_removed(store.statements, self._store.view.sets.members, key) + 1
        removal = Removal(version=max(description_versions, default=0), number=min(number, MAX_REMOVALS))
        store.make_statement(REMOVAL, slot=key, body=write(removal))

    def _must_be_member(self) -> None:
        self.require_permanent()
        problem = self._host.problem or ("" if self._host.has_joined else NOT_JOINED)
        if problem:
            raise UserError(problem, 409)
