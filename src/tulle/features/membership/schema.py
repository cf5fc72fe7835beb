"""The requests and responses of the membership routes. To *lock* is ``tulle cluster encrypt``."""

import msgspec


class PasswordChange(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All hosts get a new password, which is in ``password_file`` on each.

    This is the response to ``rotate`` and ``revoke``. Revoking an ephemeral host changes no password, so
    ``password_file`` is empty.
    """

    password_file: str
    outdated: list[str]  # hosts that have not received the password yet
    disconnected: list[str]  # hosts without a key, which must be launched again with the new password
    overtaken: bool = False  # another password is in force, which was set on another host at the same time
    tokens: list[str] = []  # the IDs of the join tokens that are invalidated
    # Only for ``revoke``:
    guests: list[str] = []  # hosts that only the revoked host admitted, and that stay
    excluded: list[str] = []  # hosts that are expelled with the revoked host
    restored: list[str] = []  # hosts that the revoked host had expelled, and that are members again
    kept_out: list[str] = []  # hosts that the revoked host had expelled, and that stay out
    suspects: dict[str, str] = {}  # the names, by fingerprint, of hosts that may have used the password
    senior: bool = False
    """The revoked host could expel this host in return: it joined earlier or admitted this host, and no owner
    key was used.
    """


class LockTerms(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How to encrypt an unauthenticated cluster.

    ``without``: peer IDs or host names of hosts that stay outside. ``trusted_subnets``: as the daemon's
    option. ``force``: proceed even if other hosts would stay outside. ``preview``: change nothing.
    ``expected``: the peer IDs of the members that the user has seen; None: all current hosts.
    """

    without: list[str] = []
    trusted_subnets: str = ""
    force: bool = False
    preview: bool = False
    expected: list[str] | None = None


class LockedHost(msgspec.Struct, frozen=True):
    """A member of the encrypted cluster. ``name`` is its peer ID, and ``nickname`` its host name.

    ``address``: where it was reached last; "" if that is not known. ``off``: it is not running or not
    reachable now, and joins when it returns.
    """

    name: str
    nickname: str
    address: str
    off: bool = False


class Locked(msgspec.Struct, frozen=True):
    """The result of encrypting a cluster, or its preview. The strings are lines for the user."""

    members: list[LockedHost]  # the hosts of the encrypted cluster, this host first
    outside: list[str]  # the hosts that cannot be members, each with the reason
    left_out: list[str]  # the hosts that the user excluded (``LockTerms.without``)
    blocked: list[str] = []  # between which members no encrypted traffic passes


class RevokeTerms(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How to revoke a host.

    ``since``: what the revoked host did after this Unix time is ignored. With None, its admissions of the
    last day are suspect, but the other hosts that it has expelled stay out (``membership.revoking``).
    ``owner_key``: the text of the owner key, which outranks all hosts. ``preview``: change nothing.
    """

    since: float | None = None
    owner_key: str | None = None
    preview: bool = False


class MoveReport(msgspec.Struct, frozen=True):
    """How a host moves to another cluster.

    ``state`` is "connecting", "returned" (to its own cluster, for this ``reason``), "unsaved" (a failed
    write is being retried), "done", or "" if it does not move. ``changed``: a line for each container that
    has another address now.
    """

    state: str = ""
    reason: str = ""
    changed: list[str] = []
