"""Starts the daemon for the first time: the common part of ``init`` and ``join``.

It writes the password file, and under systemd the settings file and the units. After a failure or Ctrl-C, it
undoes all that, so that the user can retry the command.

A killed command undoes nothing, and the service must never start at boot without its password. So the steps
have this order: store the credentials, store the settings, enable the start at boot, start the daemon.
"""

import contextlib
import io
import os
import shlex
from collections.abc import Generator, Mapping
from pathlib import Path

import click

from tulle.cli.interruptions import interruptible
from tulle.cli.progress import show_step
from tulle.cli.service import service, service_settings
from tulle.cli.service.service_options import configured_path, current_options
from tulle.cli.service.settings_file import SETTINGS
from tulle.cli.session import DEFAULT_STATE_DIR, Session, inform, note, option_words
from tulle.cli.setup.admission import UNAUTHENTICATED, not_admitted, wait_for_admission
from tulle.config.weave_names import WEAVE_NAMES, names_for_domain
from tulle.errors import UserError
from tulle.host.state import safeguards
from tulle.host.state.atomic_files import write_private
from tulle.host.system.paths import path_exists

STOPPED = (
    "this host is in a cluster already, and its daemon is not running: `tulle up` starts it, and `tulle"
    " cluster leave` then leaves that cluster"
)
_STATE_FILES = ("tulle.db", "tulle.db-wal", "tulle.db-shm", "host-key", "password")
_MIN_FREE = 1 << 20
"""The free disk space in bytes that a first start requires."""


def start(
    ctx: click.Context,
    shared: Mapping[str, str | None],
    *,
    peers: tuple[str, ...] = (),
    password: str | None = None,
    invitation: str | None = None,
    unauthenticated: bool = False,
) -> None:
    """Start the service, or without systemd a daemon in the background. With ``peers``, wait for admission.

    ``shared``: further options of the daemon, by field; None means not given.
    """
    session: Session = ctx.obj
    uses_service = service.manages(session)
    shared = _with_names(session, shared)
    if uses_service:
        _check_state_dir(session)
        service.check_options(peers, invitation, shared)
    _require_room(Path(session.state_dir))
    show_step("checking the kernel")
    _note_missing_features()
    show_step("starting the service" if uses_service else "starting the daemon")
    with interruptible(), _undone_on_failure(session):
        if password is not None:
            _write_password(Path(session.state_dir, "password"), password)
        if uses_service:
            if password is not None:
                _remove_stored_credentials()
            service.install(session, peers, invitation, shared, unauthenticated=unauthenticated)
        else:
            words = [*option_words({**shared, "invitation": invitation}), *peers]
            _launch(ctx.find_root(), ["--unauthenticated", *words] if unauthenticated else words)
        if peers:
            _require_admission(session)
    if not uses_service:
        command = shlex.join(["tulle", "daemon", "run", "--foreground", *option_words(shared)])
        inform(f"tulle is running, but nothing starts it at boot: let your supervisor run `{command}`")
        return
    if invitation is not None:  # the host is admitted, and no longer needs the join token
        service_settings.change_settings({"TULLE_INVITATION": None})
    inform(service.RUNNING)
    if unauthenticated:  # without a service, ``daemon run`` has printed this note
        note(UNAUTHENTICATED)


def require_no_credentials(session: Session) -> None:
    """For ``--unauthenticated``: raise UserError if the daemon would find credentials, and use them."""
    if path_exists(file := Path(session.state_dir, "password")):
        raise UserError(f"{file} has the password of an encrypted cluster; remove that file first")
    if safeguards.is_encrypted(session.state_dir):
        raise UserError(service.lost_state(session.state_dir))
    if service.manages(session) and service_settings.has_credentials():
        raise UserError(f"{SETTINGS} has a password or a join token; remove it first")


def _with_names(session: Session, shared: Mapping[str, str | None]) -> dict[str, str | None]:
    """If the DNS domain is Weave Net's, add Weave Net's bridge, interface and network names to the options.

    Names that the user has set take precedence.
    """
    variables = service_settings.effective_variables() if service.manages(session) else os.environ
    configured = current_options(variables)  # the daemon gets these in any case
    domain = shared.get("dns_domain") or configured.get("dns_domain")
    options = {**names_for_domain(domain), **shared}
    set_by_user = WEAVE_NAMES.keys() & configured
    options = {field: value for field, value in options.items() if field not in set_by_user}
    names = {field: str(options[field]) for field in options.keys() & WEAVE_NAMES.keys()}
    if names:  # the cleanup after a failure reads the bridge's name from the session
        session.service_flags = {**(session.service_flags or {}), **names}
    return options


def _note_missing_features() -> None:
    import asyncio

    from tulle.host import kernel_features

    for line in asyncio.run(kernel_features.notes()):
        note(line)


def _check_state_dir(session: Session) -> None:
    """Raise UserError if the service has another state directory, where it would not find the password."""
    state_dir = configured_path(service_settings.effective_variables(), "state_dir") or DEFAULT_STATE_DIR
    if Path(state_dir).resolve() != Path(session.state_dir).resolve():
        raise UserError(
            f"the state directory of the service is {state_dir}, not {session.state_dir}: use --state-dir"
            f" {state_dir}, or set TULLE_STATE_DIR in {SETTINGS}"
        )


def _require_room(state_dir: Path) -> None:
    """Refuse a full disk: the daemon would start, use up the join token, and not store its admission."""
    directory = next(filter(os.path.exists, (state_dir, *state_dir.parents)))
    disk = os.statvfs(directory)
    if disk.f_blocks and disk.f_bfree * disk.f_frsize < _MIN_FREE:  # ramfs has no size
        raise UserError(f"nothing was changed, because the disk is full; free some space (df {directory})")


def _write_password(file: Path, password: str) -> None:
    """The daemon takes the password from this file at its first start."""
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_private(file, f"{password}\n".encode())
    except OSError as error:
        raise UserError(f"{file} could not be written: {error.strerror}") from None


def _remove_stored_credentials() -> None:
    """Remove a previous cluster's credentials from the settings: they would override the password file."""
    credentials = {"TULLE_PASSWORD", "TULLE_PASSWORD_FILE", "TULLE_INVITATION"}
    if stored := service_settings.variables().keys() & credentials:
        service_settings.change_settings(dict.fromkeys(stored))


def _launch(root: click.Context, words: list[str]) -> None:
    """Run ``daemon run`` with these arguments. Hide its success message, as the host is not admitted yet."""
    from tulle.cli.setup.launch import launch

    command = launch(root.obj.personality)
    with command.make_context("daemon run", words, root) as ctx, contextlib.redirect_stdout(io.StringIO()):
        command.invoke(ctx)


def _require_admission(session: Session) -> None:
    """Wait until the cluster admits this host. If it does not, stop the daemon and remove its interfaces."""
    try:
        if reason := wait_for_admission(session):
            raise not_admitted(reason)
    except BaseException:
        service.shut_down(session)
        raise


@contextlib.contextmanager
def _undone_on_failure(session: Session) -> Generator[None]:
    """After an error or Ctrl-C in the block, restore the service, its settings and the state directory."""
    from tulle.api import single_instance

    files = [Path(session.state_dir, name) for name in _STATE_FILES]
    files.append(safeguards.path_of(session.state_dir, safeguards.ENCRYPTED))
    new_files = [file for file in files if not path_exists(file)]
    settings = service_settings.variables() if service.manages(session) else None
    had_bridge = service.has_bridge(session)
    try:
        yield
    except BaseException:
        if settings is not None:  # the service is used
            service.uninstall()  # first, so that the service cannot start without the password
            service_settings.restore_settings(settings)
        # Keep the files while a daemon still runs with them.
        is_in_use = path_exists(Path(session.state_dir, "tulle.db")) and single_instance.find() is not None
        if not is_in_use:
            if not had_bridge and service.has_bridge(session):
                service.shut_down(session)
            for file in new_files:
                safeguards.remove(file)
        raise
