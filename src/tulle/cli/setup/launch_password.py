"""Finds the cluster's password for ``daemon run``, in a flag, a variable or a file.

If a user has tried to set a password and made a mistake, the daemon must not start unencrypted. So this
module also looks for failed attempts, such as a misspelt variable, and refuses the start.

A ``click.UsageError`` exits with status 2, after which systemd does not restart the daemon. After a
``UserError``, it does. The ``personality`` tells whether the command runs as ``tulle`` or as ``weave``, and
so whether its variables begin with TULLE or WEAVE.
"""

import os
import re
from functools import partial
from pathlib import Path
from typing import Any

import click

from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.cli.password_file import note_mistakes, read_password
from tulle.cli.program_name import TULLE, Personality
from tulle.cli.service.service import has_bridge
from tulle.cli.service.settings_file import (
    KNOWN,
    PASSWORD,
    PEERS,
    SETTINGS,
    is_set,
    lost,
    read_settings,
    why_unexpanded,
)
from tulle.cli.session import Session, checked, note
from tulle.errors import UserError
from tulle.host.state import safeguards
from tulle.membership.weak_password import refuse_reference

_OTHER_PASSWORD = re.compile(r"(TULLE|WEAVE)_\w*(?<!BY)PASS", re.IGNORECASE)
"""Matches variables that look like a failed attempt to set a password, but not names with BYPASS.

If there is no password, such a variable prevents the start.
"""


def variable_of(personality: Personality) -> str:
    """The name of the environment variable with the password."""
    return f"{personality.environment}_PASSWORD"


def is_new_host(session: Session) -> bool:
    """Whether no daemon has run on this host yet, so that its start may be refused for a risky option.

    A host that has run before must always start. Its bridge counts as evidence, because the state of a
    managed Docker plugin does not survive an upgrade. The result is always False for ``weave``, which accepts
    whatever Weave Net accepts.
    """
    has_state = os.path.exists(f"{session.state_dir}/tulle.db") or safeguards.is_encrypted(session.state_dir)
    return session.personality is TULLE and not (has_state or has_bridge(session))


def add_password(ctx: click.Context, flags: dict[str, Any], settings: str, foreground: bool) -> None:
    """In ``flags``, replace ``password_file`` by the password. Refuse to start if a password is lost.

    ``flags``: the daemon's options that were given, by name. ``foreground``: ``--foreground`` was given, as
    by a supervisor. ``settings``: the path of the settings file that the flags come from, or "". A setting is
    *lost* if a user wrote it there, but it has no effect.
    """
    session: Session = ctx.obj
    variable = variable_of(session.personality)
    if ctx.get_parameter_source("password") is click.core.ParameterSource.COMMANDLINE:
        note(
            "note: --password can be read by every user of this machine while this runs; see --password-file"
        )
    if (file := flags.pop("password_file", None)) is not None:
        if "password" in flags:
            raise click.UsageError(
                "give the password once: as a file, or by --password or the environment", ctx
            )
        is_from_settings = settings and f"{variable}_FILE" in os.environ
        error_prefix = f"{settings}: {variable}_FILE: " if is_from_settings else ""
        flags["password"] = _read(ctx, file, foreground, error_prefix)
    elif "password" not in flags:
        for name in (variable, f"{variable}_FILE"):  # click ignores empty variables
            if name in os.environ:
                raise click.UsageError(f"{name}: the password is empty; set one, or unset the variable", ctx)
    if "password" in flags and is_new_host(session):  # refuse an unexpanded ${NAME} or $(COMMAND)
        without_file = f"{settings}: {variable}" if settings else "the password's option"
        origin = repr(file) if file else without_file  # for the error: where the password came from
        checked(partial(refuse_reference, origin=origin), str(flags["password"]), ctx)
    _report_lost_settings(ctx, session, flags, settings)
    note_mistakes(str(flags.get("password", "")))


def _report_lost_settings(ctx: click.Context, session: Session, flags: dict[str, Any], path: str) -> None:
    """Print a note for each lost setting in the settings file at ``path``; "" means that there is no file.

    Raises instead if the host would start unencrypted by mistake, or for the first time without its peers.
    """
    encrypted = bool({"password", "invitation"} & flags.keys())
    variable = variable_of(session.personality)
    for name in os.environ:
        if not encrypted and _OTHER_PASSWORD.match(name):
            raise click.UsageError(
                f"{name} has no effect, and there is no other password; set {variable}", ctx
            )
    if path:
        data = _content(path)
        knows_peers = {"peers", "resume"} & flags.keys() or os.path.exists(f"{session.state_dir}/tulle.db")
        if not encrypted and (reason := lost(data, PASSWORD)):
            raise click.UsageError(f"the password is not set: {path}: {reason}", ctx)
        if not knows_peers and (reason := lost(data, PEERS)):
            raise click.UsageError(f"the peers are not set: {path}: {reason}", ctx)
        _pass_on(flags, [f"{path}: {problem}" for problem in read_settings(data).problems])
        return
    # Without a file, the only visible mistake is a value like $OTHER, which nothing has expanded.
    references = (why_unexpanded(name, os.environ[name]) for name in sorted(KNOWN & os.environ.keys()))
    _pass_on(flags, list(filter(None, references)))
    # This daemon does not use the settings file. If the service has a password there, do not let an
    # unencrypted daemon take the service's place.
    replaces_service = session.personality is TULLE and session.socket == DEFAULT_SOCKET
    if replaces_service and not encrypted and is_set(_content(SETTINGS), PASSWORD):
        raise UserError(
            f"the password in {SETTINGS} is for the service: start that with `tulle up`, or give the"
            " password with --password-file"
        )


def _pass_on(flags: dict[str, Any], problems: list[str]) -> None:
    """Print these mistakes, and let the daemon report them in ``status``."""
    for problem in problems:
        note(f"note: {problem}")
    if problems:
        flags["settings_problems"] = "\n".join(problems)


def _content(path: str | Path) -> bytes:
    try:
        return Path(path).read_bytes()
    except FileNotFoundError:
        return b""


def _read(ctx: click.Context, path: str, foreground: bool, error_prefix: str) -> str:
    """Read the password file. ``error_prefix`` has the setting that gave the path, if a setting did."""
    try:
        return read_password(path)
    except UserError as error:
        if foreground and path != "-" and not os.path.exists(path):
            # Its disk may be mounted later, so a supervisor should try again.
            raise UserError(f"{error_prefix}{error}") from None
        raise click.UsageError(f"{error_prefix or '--password-file: '}{error}", ctx) from None
