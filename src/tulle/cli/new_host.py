"""Starts the daemon for the first time, in an encrypted cluster: the common part of ``init`` and ``join``."""

import shlex
from collections.abc import Mapping
from pathlib import Path

import click

from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.cli import service
from tulle.cli.service_options import configured_state_dir
from tulle.cli.session import DEFAULT_STATE_DIR, Session, inform
from tulle.cli.settings_file import SETTINGS
from tulle.errors import UserError
from tulle.host.atomic_files import write_private


def uses_service(session: Session) -> bool:
    """Whether systemd manages the daemon of this session."""
    return service.SYSTEMD.exists() and session.socket == DEFAULT_SOCKET


def start(
    ctx: click.Context,
    shared: Mapping[str, str | None],
    *,
    peers: tuple[str, ...] = (),
    password: str | None = None,
    invitation: str | None = None,
) -> None:
    """Start the service, or else a daemon in the background. After a failure, the host is new again."""
    session = ctx.find_object(Session)
    assert session is not None
    if uses_service(session):
        _check_state_dir(session)
    password_file = Path(session.state_dir, "password")
    is_new_password = password is not None and not password_file.exists()
    if is_new_password:
        try:
            password_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_private(password_file, f"{password}\n".encode())  # the daemon takes it over
        except OSError as error:
            raise UserError(f"{password_file} could not be written: {error.strerror}") from None
    try:
        if uses_service(session):
            ctx.invoke(service.enable, peers=peers, cni=None, invitation=invitation, **shared)
        else:
            _launch(ctx.find_root(), {**shared, "invitation": invitation}, peers)
    except BaseException:
        _undo(session, remove_password=is_new_password)
        raise


def _check_state_dir(session: Session) -> None:
    """Raise UserError if the service would not find the password, and so start unauthenticated."""
    of_service = configured_state_dir(service.variables()) or DEFAULT_STATE_DIR
    if Path(of_service).resolve() != Path(session.state_dir).resolve():
        raise UserError(
            f"the state directory of the service is {of_service}, not {session.state_dir}: use --state-dir"
            f" {of_service}, or set TULLE_STATE_DIR in {SETTINGS}"
        )


def _undo(session: Session, remove_password: bool) -> None:
    """Let the command be repeated after a failed start. Nothing may start later without the password."""
    from tulle.api import single_instance

    state = Path(session.state_dir, "tulle.db")
    if uses_service(session):
        service.stop(at_boot=True)
    if not state.exists() or single_instance.find() is None:
        for file in state.parent.glob(f"{state.name}*"):
            file.unlink(missing_ok=True)
        if remove_password:
            state.with_name("password").unlink(missing_ok=True)


def _launch(root: click.Context, flags: Mapping[str, str | None], peers: tuple[str, ...]) -> None:
    """Start the daemon in the background, as nothing here starts services."""
    assert isinstance(root.command, click.Group)
    launch = root.command.get_command(root, "launch")
    assert launch is not None
    words = [f"--{flag.replace('_', '-')}={value}" for flag, value in flags.items() if value is not None]
    with launch.make_context("launch", [*words, *peers], parent=root) as inner:
        launch.invoke(inner)
    options = [word for word in words if not word.startswith("--invitation=")]
    command = shlex.join(["tulle", "daemon", "run", "--foreground", *options])
    inform(f"nothing starts it at boot: let your supervisor run `{command}`")
