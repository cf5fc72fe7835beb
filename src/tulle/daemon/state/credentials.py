"""Chooses the password of a starting daemon, and refuses a start that would admit any machine by mistake.

A host of an encrypted cluster never starts without credentials. A new host starts without them only with
``--unauthenticated``.

There are two sources of a password. The options have the ``given`` one, and the state directory has a
password file. A host with a join token or a stored membership, or a Kubernetes node, needs neither. Any other
host takes the first of the two that the cluster has not replaced.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tulle.config.options import LaunchOptions
from tulle.daemon.state.saved_targets import has_run
from tulle.errors import NoCredentials, UserError
from tulle.features.membership.encryption_record import IN_STATE
from tulle.features.membership.joining import destination_of
from tulle.features.membership.members import FILE as PASSWORD_FILE
from tulle.features.membership.setup import NOT_SET_UP
from tulle.host.state import safeguards
from tulle.host.state.store import Record
from tulle.membership.records import was_encrypted
from tulle.text import decode

_HOST_IS_NEW = (
    "this host is in no cluster yet, and has no password or join token: `tulle init` starts a cluster, and"
    " `tulle host invite` on a host of an existing cluster prints the command that joins it. Without these"
    " commands, give the daemon --password-file or --invitation. To admit any machine, add --unauthenticated"
)
_NOT_SET_UP = (
    "an earlier version has started this host without credentials, so any machine could join it. To keep its"
    " cluster, run `tulle set --unauthenticated` and `tulle up`, and then `tulle cluster encrypt`. To start"
    " anew, run `tulle cluster leave --force`, and then `tulle init` or `tulle join`"
)
_PLUGIN_IS_NEW = (
    "the plugin has no password: give it one with `docker plugin set tulle TULLE_PASSWORD=...`. To admit any"
    " machine, set TULLE_UNAUTHENTICATED=true instead"
)


class Credentials(NamedTuple):
    """What a host of an encrypted cluster starts with."""

    password: bytes | None  # None: the host has a join token, or its state has the password
    from_file: bool = False  # the password comes from the state directory, not from the options


def credentials(options: LaunchOptions, records: Sequence[Record]) -> Credentials | None:
    """The password from the options, or else from the state directory; None for a host of an unauthenticated
    cluster.

    Raises NoCredentials if the host belongs to an encrypted cluster and has no valid password. Raises
    UserError if a file cannot be read, or the password file is empty.
    """
    given = options.password.encode() if options.password else None
    needs_no_password = options.invitation is not None or options.kubernetes or was_encrypted(records)
    if needs_no_password:
        return Credentials(given)
    if given is not None and not _was_replaced(given, options, records):
        return Credentials(given)
    # The state has no membership, but may have lost it. Two markers show that the cluster is encrypted
    # nevertheless: a file outside the state directory, and a record in the state.
    has_marker_record = any((record.kind, record.key) == (IN_STATE.kind, IN_STATE.key) for record in records)
    is_encrypted = safeguards.is_encrypted(options.state_dir) or has_marker_record
    # A host that has run in an unauthenticated cluster ignores the password file.
    may_use_file = is_encrypted or not has_run(records)
    found = _password_file(options) if may_use_file else None
    if found is not None and not _was_replaced(found, options, records):
        return Credentials(found, from_file=True)
    if is_encrypted:
        raise NoCredentials(_refusal(options, has_state=bool(records), has_password=bool(given or found)))
    return None


def require_credentials(options: LaunchOptions, records: Sequence[Record] = ()) -> None:
    """Raise NoCredentials if this host would admit any machine, and its user has not chosen that.

    Also raises what ``credentials`` raises.
    """
    if credentials(options, records) is None and not options.unauthenticated:
        ran_without_setup = NOT_SET_UP in records  # 0.15 stored this after a start without credentials
        for_host = _NOT_SET_UP if ran_without_setup else _HOST_IS_NEW
        raise NoCredentials(_PLUGIN_IS_NEW if options.plugin_v2 else for_host)


def _was_replaced(password: bytes, options: LaunchOptions, records: Sequence[Record]) -> bool:
    """Whether this is an old password of the cluster, which is unsafe: a revoked host may know it.

    This does not apply while the host moves to another cluster.
    """
    if destination_of(records) is not None:  # the cluster to which it moves
        return False
    try:
        return safeguards.digest(password) in safeguards.replaced_passwords(options.state_dir)
    except OSError as error:
        raise UserError(f"cannot read {error.filename}: {error.strerror}") from None


def _password_file(options: LaunchOptions) -> bytes | None:
    """The password in the state directory; None if there is no such file."""
    path = Path(options.state_dir, PASSWORD_FILE)
    try:
        password = decode(path.read_bytes()).partition("\n")[0]
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, ValueError) as error:
        raise UserError(f"cannot read {path}: {getattr(error, 'strerror', None) or error}") from None
    if not password:
        raise UserError(
            f"{path} has no password in its first line; copy that file from another host of the cluster"
        )
    return password.encode()


def _refusal(options: LaunchOptions, has_state: bool, has_password: bool) -> str:
    lack = "its password has been replaced" if has_password else "it has no password"
    remedy = "Join it again with the command that `tulle host invite` prints on another host"
    if has_state:
        file = Path(options.state_dir, PASSWORD_FILE)
        remedy = f"Write the cluster's current password into {file}, and start it again"
    return (
        f"this host belongs to an encrypted cluster, but {lack}, so it does not start. {remedy}."
        " To give up that cluster instead, run `tulle cluster leave`"
    )
