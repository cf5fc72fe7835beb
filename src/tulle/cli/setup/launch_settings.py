"""Applies the service's settings to ``daemon run``, if a user runs it with the service's state directory.

The state and the settings belong together. For example, the state has the published ports, and the settings
restrict them to certain addresses. A daemon with only the state would open the ports on all addresses.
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
"""Groups of flags that exclude each other. If the user gives one flag, no flag of its group is inherited."""
_NOT_FOR_DAEMON = ("foreground", "as_json")


def service_variables(session: Session) -> dict[str, str] | None:
    """The service's variables, if they apply to this start; otherwise None. Raises UserError.

    They apply if a user, and not systemd, starts a daemon with the service's state directory.
    """
    # The service's unit sets TULLE_SETTINGS. If it is set, this process has the variables already.
    if "TULLE_SETTINGS" in os.environ:
        return None
    if os.geteuid() != 0 or not path_exists(systemctl.SYSTEMD):
        return None
    if shutil.which("systemctl") is None:  # in tulle's container, which sees the host's /run
        return None
    if path_exists(SETTINGS) and not os.access(SETTINGS, os.R_OK):  # root of a user namespace
        return None
    variables = service_settings.effective_variables()
    state_dir = configured_path(variables, "state_dir") or DEFAULT_STATE_DIR
    return variables if Path(state_dir).resolve() == Path(session.state_dir).resolve() else None


def inherited_flags(
    ctx: click.Context, session: Session, variables: Mapping[str, str], given: Collection[str]
) -> dict[str, Any]:
    """The service's flags by field name, except the fields that the user has ``given``.

    The service has a flag either as a variable of its own, such as ``TULLE_MTU=1300``, or among the words of
    ``TULLE_OPTIONS`` and ``TULLE_PEERS``, which take precedence.

    Also sets the session's socket to the service's, unless the user has specified one.
    """
    flags: dict[str, Any] = dict(current_options(variables))
    if password_file := variables.get("TULLE_PASSWORD_FILE"):
        flags["password_file"] = password_file
    words = [*shlex.split(variables.get("TULLE_OPTIONS", "")), *variables.get("TULLE_PEERS", "").split()]
    # Parse these words as a second command line. Keep only the flags that they contain, and not the values
    # that click takes from defaults or the environment.
    with ctx.command.make_context(ctx.info_name, words, ctx.parent, obj=Session(TULLE)) as service:
        for name, value in service.params.items():
            is_written = service.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
            is_empty = value == ()  # an argument such as the peers, of which there are none
            if is_written and not is_empty and name not in _NOT_FOR_DAEMON:
                flags[name] = value
    if "socket" not in session.given:
        session.socket = configured_path(variables, "socket") or session.socket
    replaced = set(given)
    for group in _ALTERNATIVES:
        if not group.isdisjoint(given):
            replaced |= group
    flags = {name: value for name, value in flags.items() if name not in replaced}
    if flags:
        note(f"note: the service's settings in {SETTINGS} apply, unless a flag replaces them")
    return flags
