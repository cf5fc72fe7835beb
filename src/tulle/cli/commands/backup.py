"""The command ``backup``, which copies this host's state to a file."""

import os
import stat
from collections.abc import Sequence
from pathlib import Path

import click

from tulle.cli.service import service
from tulle.cli.session import Session, inform, json_option, pass_session, say_result
from tulle.errors import UserError
from tulle.host.state.state_backup import write_backup
from tulle.host.state.store import STATE_FILE, Record


@click.command()
@click.argument("file")
@json_option()
@pass_session
def backup(session: Session, file: str, as_json: bool) -> None:
    """Write a consistent copy of this host's state to FILE, and verify it. The daemon may be running.

    The copy contains the cluster's password and this host's key, so only its owner can read it. An existing
    FILE is replaced only after the copy is complete.
    """
    service.adopt_settings(session)
    state_dir = Path(session.state_dir)
    write_backup(_state_file(state_dir), _target(file, state_dir), _require_permanent_host)
    if as_json:
        say_result(True, {"file": os.path.abspath(file)})
    else:
        inform(f"wrote and verified {file}; keep it secret: it contains the cluster's password, if any")


def _state_file(state_dir: Path) -> Path:
    """The path of the state file. Raises UserError if it cannot be read."""
    state_file = state_dir / STATE_FILE
    try:
        state_file.open("rb").close()
    except FileNotFoundError:
        raise UserError(f"there is no state in {state_dir}; run this on a host of the cluster") from None
    except OSError as error:
        advice = "; run this command as root" if isinstance(error, PermissionError) else ""
        raise UserError(f"{state_file} could not be read: {error.strerror}{advice}") from None
    return state_file


def _target(file: str, state_dir: Path) -> Path:
    """The file that the backup creates or replaces. For a symbolic link, that is the link's target.

    Raises UsageError for anything but a regular file, and for a file in the state directory.
    """
    target = _follow_own_link(Path(file).absolute())
    is_other_than_file = os.path.exists(file) and not os.path.isfile(file)
    if file in ("", "-") or file.endswith("/") or is_other_than_file:
        raise click.UsageError(f"{file!r} is not a regular file; specify one, such as tulle-backup.db")
    if os.path.realpath(target.parent) == os.path.realpath(state_dir):
        raise click.UsageError(f"{state_dir} is the state directory; specify a file in another directory")
    return target


def _follow_own_link(path: Path) -> Path:
    """The target of a symbolic link, or the path itself if it is not a link.

    Another user's link is refused: in a directory like /tmp, it could make root replace any file.
    """
    try:
        status = path.lstat()
    except OSError:  # a new file, or an error that writing reports
        return path
    if not stat.S_ISLNK(status.st_mode):
        return path
    if status.st_uid != os.geteuid():
        raise click.UsageError(f"{path} is another user's symbolic link; specify the file itself")
    return Path(os.path.realpath(path))


def _require_permanent_host(records: Sequence[Record]) -> None:
    from tulle.features.membership.ephemeral.stored_token import TOKEN_RECORD

    if any(TOKEN_RECORD.describes(record) for record in records):
        raise UserError("an ephemeral host cannot restore a cluster; make the backup on a permanent host")
