"""Gives ``daemon run`` the service's settings if it uses the service's state.

The state and the settings belong together: the state has the published ports, for example, and the settings
have the addresses to which those are restricted.
"""

import os
import shlex
import shutil
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import click

from tulle.cli.program_name import TULLE
from tulle.cli.service import service_settings, systemctl
from tulle.cli.service.service_options import configured_path, current_options
from tulle.cli.service.settings_file import SETTINGS
from tulle.cli.session import DEFAULT_STATE_DIR, Session, note
from tulle.host.system.paths import path_exists

_ALTERNATIVES = ({"password", "password_file", "invitation"}, {"peers", "resume"})
"""Flags that exclude each other, so one that the user gives replaces the others too."""
_NOT_FOR_DAEMON = ("foreground", "as_json")


def service_variables(session: Session) -> dict[str, str] | None:
    """The service's variables if a user starts a daemon with its state; else None. Raises UserError."""
    # The service's unit sets TULLE_SETTINGS: that process has the variables already.
    if "TULLE_SETTINGS" in os.environ or os.geteuid() or not path_exists(systemctl.SYSTEMD):
        return None
    if shutil.which("systemctl") is None:  # tulle's image sees the host's /run, but not its service
        return None
    if path_exists(SETTINGS) and not os.access(SETTINGS, os.R_OK):  # root of a user namespace
        return None
    variables = service_settings.effective_variables()
    state_dir = configured_path(variables, "state_dir") or DEFAULT_STATE_DIR
    return variables if Path(state_dir).resolve() == Path(session.state_dir).resolve() else None


def inherited_flags(
    ctx: click.Context, session: Session, variables: Mapping[str, str], given: Collection[str]
) -> dict[str, Any]:
    """The service's flags that the ``given`` flags do not replace. Also selects the service's socket."""
    flags: dict[str, Any] = dict(current_options(variables))
    if password_file := variables.get("TULLE_PASSWORD_FILE"):
        flags["password_file"] = password_file
    words = [*shlex.split(variables.get("TULLE_OPTIONS", "")), *variables.get("TULLE_PEERS", "").split()]
    # Parse these words as a second command line, and keep only the flags that they really contain.
    with ctx.command.make_context(ctx.info_name, words, ctx.parent, obj=Session(TULLE)) as service:
        for name, value in service.params.items():
            is_written = service.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
            if is_written and value != () and name not in _NOT_FOR_DAEMON:
                flags[name] = value
    if "socket" not in session.given:
        session.socket = configured_path(variables, "socket") or session.socket
    replaced = set(given).union(*(group for group in _ALTERNATIVES if not group.isdisjoint(given)))
    flags = {name: value for name, value in flags.items() if name not in replaced}
    if flags:
        note(f"note: the service's settings in {SETTINGS} apply, unless a flag replaces them")
    return flags
