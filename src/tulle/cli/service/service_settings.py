"""Reads and changes the service's settings file, /etc/default/tulle.

Changes are atomic, and are refused unless systemd would read the result as intended.

The file has environment *variables*, such as ``TULLE_PASSWORD_FILE``. They set the daemon's options, which
are identified by their *field*, such as ``password_file``. ``current_options`` converts variables to fields.
"""

import os
import shlex
from collections.abc import Iterable, Mapping
from pathlib import Path

from tulle.cli.service import systemctl
from tulle.cli.service.service_options import (
    Value,
    changed_variables,
    configured_path,
    current_options,
    launched_fields,
)
from tulle.cli.service.settings_file import PASSWORD, SETTINGS, lost, read_settings
from tulle.cli.session import Session
from tulle.config.shared_options import INHERITED
from tulle.environment_file import with_variable
from tulle.errors import UserError
from tulle.host.state.atomic_files import replace_file, write_private
from tulle.host.system.paths import path_exists


def variables() -> dict[str, str]:
    """The variables that the service gets from the settings file. Raises UserError."""
    return read_settings(content()).variables


def effective_variables() -> dict[str, str]:
    """Like ``variables``, plus the variables of the unit and its drop-ins. The file takes precedence."""
    words = shlex.split(systemctl.properties("Environment").get("Environment", ""))
    return _parse_assignments(words) | variables()


def _parse_assignments(assignments: Iterable[str]) -> dict[str, str]:
    """Parse texts of the form NAME=VALUE."""
    return {name: value for name, _, value in (text.partition("=") for text in assignments)}


def has_password(except_file: str = "") -> bool:
    """Whether the settings give the service a password, or a password file other than ``except_file``."""
    stored = variables()
    has_file = configured_path(stored, "password_file") not in ("", except_file)
    return has_file or "password" in current_options(stored)


def has_credentials() -> bool:
    """Whether the settings have a join token or a password, even a password that systemd ignores."""
    if has_password() or "invitation" in current_options(variables()):
        return True
    why_password_is_ignored = lost(content(), PASSWORD)
    return bool(why_password_is_ignored)


def variables_in_use(session: Session) -> dict[str, str] | None:
    """The variables with which the service's daemon was started; None if they cannot be read."""
    pid = session.client.pid()
    try:
        entries = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0") if pid else []
    except OSError:
        return None
    environment = _parse_assignments(entries)
    return environment if "TULLE_SETTINGS" in environment else None  # only the service's unit sets that


def pending_options(session: Session) -> list[str]:
    """The fields of the options whose stored value differs from the running daemon's.

    That happens if a user has edited the file, or if ``tulle set`` was killed before the restart.
    """
    if (in_use := variables_in_use(session)) is None:
        return []
    running = _without_credentials(in_use)
    if running == _without_credentials(variables()):
        return []
    # Of several lines for one property, ``properties`` returns the last.
    last_file = systemctl.properties("EnvironmentFiles").get("EnvironmentFiles", "")
    if not last_file.startswith(f"{SETTINGS} "):
        return []  # a drop-in's environment file takes precedence
    from tulle.config.options import is_same

    stored = _without_credentials(effective_variables())
    # The default of an INHERITED option comes from the cluster, and only the daemon knows it. So setting or
    # unsetting such an option is always a change.
    set_or_unset = (running.keys() ^ stored.keys()).intersection(INHERITED)
    return [
        field
        for field in running | stored
        if field in set_or_unset or not is_same(field, running.get(field), stored.get(field))
    ]


def _without_credentials(environment: Mapping[str, str]) -> dict[str, Value]:
    """The options in these variables, except credentials, which ``join`` removes without a restart."""
    removed = ("password", "invitation", "unauthenticated")
    return {field: value for field, value in current_options(environment).items() if field not in removed}


def content() -> bytes:
    try:
        return SETTINGS.read_bytes() if path_exists(SETTINGS) else b""
    except OSError as error:
        advice = "; run this command as root" if isinstance(error, PermissionError) else ""
        raise UserError(f"{SETTINGS} could not be read: {error.strerror}{advice}") from None


def change_settings(changes: Mapping[str, str | None]) -> None:
    """Change the settings file atomically, so that a full disk does not destroy it. Raises UserError.

    None removes a variable. If the file is new or gets a secret, it becomes readable only by root.
    """
    text = checked_content(changes)
    file = SETTINGS.resolve()
    try:
        file.parent.mkdir(exist_ok=True)
        if changes.get("TULLE_INVITATION") or changes.get("TULLE_PASSWORD"):
            write_private(file, text)
        elif not path_exists(file) or text != content():
            replace_file(file, text, mode=None)  # keeps the mode; a new file gets 0600
    except OSError as error:
        raise UserError(f"{SETTINGS} could not be changed: {error.strerror}") from None


def restore_settings(before: Mapping[str, str]) -> None:
    """Undo all changes since ``variables`` returned ``before``."""
    now = variables()
    if changed := [name for name in {**before, **now} if before.get(name) != now.get(name)]:
        change_settings({name: before.get(name) for name in changed})


def forget_launch() -> None:
    """Remove the settings that the last ``weave launch`` has made, with its password."""
    before = variables()
    if fields := launched_fields(before):
        defaults = dict.fromkeys(fields, None)  # None restores an option's default
        change_settings(changed_variables(before, defaults))


def checked_content(changes: Mapping[str, str | None]) -> bytes:
    """The text of the settings file with these changes.

    Raises UserError if systemd would not pass all of it to the daemon.
    """
    data = content()
    for name, value in changes.items():
        data = with_variable(data, name, value)
    settings = read_settings(data)
    for problem in settings.problems:
        if problem.blocks_commands:
            raise UserError(f"{SETTINGS}: {problem}")
    for name, value in changes.items():
        if settings.variables.get(name) != value:
            raise UserError(f"{SETTINGS}: {name} could not be changed; write {name}=... there yourself")
    return data
