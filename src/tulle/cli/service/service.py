"""Installs and removes the systemd service, and tells whether a command is meant for it.

The Debian package contains the units. For other installations (pipx, uv, a virtual environment), ``install``
writes them to /etc/systemd/system, with the executable's path.

A machine can also have daemons that a user or another installation of tulle has started. Three functions tell
them apart:

- ``manages``: the command's control socket is the service's.
- ``runs_daemon``: in addition, the service has started the daemon on that socket.
- ``is_own_process``: a daemon's process belongs to this installation.

The ``session`` has the command's global options, such as ``--socket``, and its API client. ``program`` is the
path of the executable that runs this command; in the Debian package, it is ``PACKAGED``.
"""

import os
import re
import socket
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager, nullcontext
from importlib.resources import files
from pathlib import Path

import click

from tulle.api.client import in_daemon_pod
from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.cli.program_name import TULLE, WEAVE
from tulle.cli.service import service_settings, systemctl
from tulle.cli.service.service_options import changed_variables, configured_path, current_options
from tulle.cli.service.service_settings import change_settings
from tulle.cli.service.service_units import replaceable, with_checksum
from tulle.cli.service.settings_file import SETTINGS
from tulle.cli.service.systemctl import UNIT
from tulle.cli.session import DEFAULT_STATE_DIR, Session, note
from tulle.errors import UserError
from tulle.host.state.atomic_files import replace_file
from tulle.host.system.paths import path_exists
from tulle.kubernetes_remedies import DAEMON_PODS

PACKAGED = Path("/usr/bin/tulle")
WRITTEN_UNITS = Path("/etc/systemd/system")
_DOCKER_RESPONDER = "tulle-docker.socket"
"""The unit that responds to Docker's calls to tulle's driver while the daemon is not running."""
_PROGRAM = re.compile(r"^ExecStart=(/usr/bin/env tulle|\S+)", re.MULTILINE)
"""Finds the first word that a unit executes, or the form that tulle's own unit files have."""
_LAUNCHER = re.compile(r"^ExecStart=.*?(/\S+) (?:launch|daemon run)\b", re.MULTILINE)
"""Finds the executable in a unit. An administrator may have put a wrapper such as ``nice`` before it."""
_STOP_PROGRAM = f"ExecStop=-{PACKAGED}"
RUNNING = "the service tulle is running; `tulle status` shows its state"
MASKED = "the service tulle is masked; `systemctl unmask tulle` allows it to start"


def check_options(peers: tuple[str, ...], invitation: str | None, shared: Mapping[str, str | None]) -> None:
    """Raise UsageError if the daemon would refuse these options. ``shared``: its other flags, by name."""
    from tulle.config.options import parse_options

    try:
        parse_options({**shared, "peers": peers, "invitation": invitation})
    except UserError as error:
        raise click.UsageError(str(error)) from None


def install(
    session: Session,
    peers: tuple[str, ...],
    invitation: str | None,
    shared: Mapping[str, str | None],
    unauthenticated: bool = False,
) -> None:
    """Store these settings, enable the service at boot, and start or restart it. Raises UserError.

    ``shared``: further flags of the daemon, by field; None means not given. ``unauthenticated`` applies to
    this start only. If it were stored, the host would start unauthenticated again after ``cluster leave``.
    """
    import asyncio

    from tulle.cli.service.forgotten_peers import connect_forgotten
    from tulle.host import kernel_features
    from tulle.host.state.unusable_state import refuse_unusable_state
    from tulle.runtimes.installed_files import InstalledFiles

    # 1. Refuse what would fail, before anything is changed.
    given = {flag: value for flag, value in shared.items() if value is not None}
    check_options(peers, invitation, shared)
    need_root("up")
    if not path_exists(systemctl.SYSTEMD):
        if in_daemon_pod():
            raise UserError(f"on a Kubernetes node, the DaemonSet starts the daemon; see {DAEMON_PODS}")
        raise UserError(
            "this machine does not use systemd: `tulle init` or `tulle join` starts a new host; after"
            " that, use `tulle daemon run`, or let your supervisor run `tulle daemon run --foreground`"
        )
    changes = _changed_settings(peers, invitation, given)
    service_settings.checked_content(changes)
    if systemctl.is_masked(UNIT):
        raise UserError(MASKED)
    if not session.client.is_running():
        refuse_unusable_state(state_dir_of(session), has_bridge(session))
    program = _own_executable()
    _require_visible_to_service(program)
    installed = _executable_of_unit()  # what the service starts so far
    _refuse_other_installation(session, program, installed)
    asyncio.run(kernel_features.require())
    # 2. Write the units, the plugins and the settings.
    if program != str(PACKAGED):
        units = units_for(program)
        for name in _replaceable_units():
            replace_file(WRITTEN_UNITS / name, with_checksum(units[name].encode()), 0o644)
    elif installed != program:  # units left by another installation would hide the package's units
        _remove_written_units()
    InstalledFiles("tulle").install_plugins()
    if changes:
        change_settings(changes)
    # 3. Start the responder for Docker, and the service.
    systemctl.must("daemon-reload")
    has_docker = systemctl.run("cat", "docker.service").returncode == 0
    if has_docker and not systemctl.is_masked(_DOCKER_RESPONDER):
        systemctl.run("reset-failed", "tulle-docker.*")
        # The responder may still be active although its unit file was removed. It has then lost its sockets.
        if installed is None:  # there were no units before step 2
            systemctl.must("try-restart", _DOCKER_RESPONDER)
        systemctl.must("enable", "--quiet", "--now", _DOCKER_RESPONDER)
    systemctl.set_enabled(True)
    with _without_credentials() if unauthenticated else nullcontext():
        systemctl.restart()
    connect_forgotten(session.client, peers)  # undoes an earlier `host forget` of these addresses


@contextmanager
def _without_credentials() -> Generator[None]:
    """Let the service start without credentials during the block."""
    before = service_settings.variables().get("TULLE_UNAUTHENTICATED")
    change_settings({"TULLE_UNAUTHENTICATED": "1"})
    try:
        yield
    finally:
        change_settings({"TULLE_UNAUTHENTICATED": before})


def _refuse_other_installation(session: Session, program: str, installed: str | None) -> None:
    """Raise UserError if the service or the running daemon belongs to something that must not be replaced.

    ``program`` is this executable, and ``installed`` the executable in the existing unit, if any.
    """
    starts_other_program = installed not in (None, program)
    if starts_other_program and os.path.exists(str(installed)) and systemctl.is_in_use():
        raise UserError(
            f"the service belongs to another installation of tulle; run `{installed} down` first "
            "(containers stay connected)"
        )
    if starts_other_program and UNIT not in _replaceable_units():
        raise UserError(
            f"{WRITTEN_UNITS / UNIT} was edited, and starts {installed} instead of {program}; correct or"
            " remove that file"
        )
    pid = session.client.pid()
    if pid is not None and not runs_daemon(session):
        how = "run `tulle daemon stop`" if _shares_root(pid) else "remove its container"
        raise UserError(
            f"a daemon that this service did not start is running (process {pid}); {how} first "
            "(containers stay connected)"
        )


def adopt_settings(session: Session) -> None:
    """Give the session the service's paths and interface names, unless it selects another daemon.

    Every command that reads or removes the daemon's files calls this first. Raises UserError.
    """
    if os.geteuid() or not manages(session):
        return  # not root, or meant for another daemon
    if session.client.is_running() and not runs_daemon(session):
        return  # the service has not started the running daemon
    variables = service_settings.effective_variables()
    # The paths that the user has ``given`` take precedence.
    if "socket" not in session.given:
        session.socket = configured_path(variables, "socket") or session.socket
    if "state_dir" not in session.given:
        session.state_dir = state_dir_of(session)
    options = current_options(variables)
    names = options.keys() & {"bridge", "interface", "plugin_name"}
    session.service_flags = {field: str(options[field]) for field in names}


def state_dir_of(session: Session) -> str:
    """The state directory in the service's settings, or else the session's."""
    return _configured("state_dir") or session.state_dir


def _configured(field: str) -> str:
    """The service's ``socket`` or ``state_dir``; "" if its settings have none."""
    return configured_path(service_settings.effective_variables(), field)


def lost_state(state_dir: str) -> str:
    """The error text for a host of an encrypted cluster that has lost its state."""
    return (
        f"this host belongs to an encrypted cluster, but has lost its state in {state_dir}: `tulle host"
        " invite` on another host prints the command to join it again; `tulle cluster leave` gives it up"
    )


def has_bridge(session: Session) -> bool:
    """Whether a daemon has left its interfaces on this host."""
    return any(name == session.launch_flags["bridge"] for _, name in socket.if_nameindex())


def shut_down(session: Session) -> int:
    """Stop the daemon, and remove its kernel objects unless containers use them.

    Returns the number of containers that stay connected.
    """
    import asyncio

    from tulle.cli.daemon_process import wait_until_exited
    from tulle.config.options import parse_options
    from tulle.daemon.cleanup import remove_unused

    if (pid := session.client.pid()) is not None:
        session.client.post("stop")
        wait_until_exited(session.client, pid)
    require_no_daemon(session)
    return asyncio.run(remove_unused(parse_options(session.launch_flags)))


def note_gwbridge() -> None:
    """After a stop, warn if Docker's ``docker_gwbridge`` still depends on tulle's firewall rules."""
    from tulle.host.firewall.gwbridge_isolation import removal_warning

    if not os.geteuid() and (warning := removal_warning()):
        note(warning)


def require_no_daemon(session: Session) -> None:
    """Raise UserError if a daemon with another socket is running, and so uses this host's interfaces."""
    from tulle.api import single_instance

    if (running := single_instance.find()) is not None:
        raise UserError(
            f"nothing answers on {session.socket}, but a daemon runs ({running}); use its --socket"
        )


def uninstall() -> None:
    """Stop the service, and disable it at boot. Does nothing if it belongs to another installation."""
    from tulle.runtimes.docker.plugin.socket import fail_fast_file

    program = _own_executable()
    if _executable_of_unit() == program:
        try:
            systemctl.set_enabled(False)
        finally:
            systemctl.stop()
        # If Docker still has tulle networks, it would hang without a driver for them. The responder then
        # keeps running until the next boot.
        has_docker_networks = fail_fast_file.exists("tulle")  # tulle's file in /etc/docker/plugins
        stop_too = [] if has_docker_networks else ["--now"]
        systemctl.run("disable", "--quiet", *stop_too, _DOCKER_RESPONDER)
        if program != str(PACKAGED):
            _remove_written_units()
            systemctl.run("daemon-reload")


def manages(session: Session) -> bool:
    """Whether systemd runs, and the session's ``--socket`` does not select another daemon."""
    if not path_exists(systemctl.SYSTEMD):
        return False
    return session.socket == DEFAULT_SOCKET or session.socket == _configured("socket")


def check_selected(session: Session) -> None:
    """Raise UserError if ``--socket`` or ``--state-dir`` selects another daemon than the service."""
    for field, default in (("socket", DEFAULT_SOCKET), ("state_dir", DEFAULT_STATE_DIR)):
        selected = getattr(session, field)
        if path_exists(systemctl.SYSTEMD) and selected not in (default, _configured(field)):
            raise UserError(
                f"this command is only for the service, which does not use {selected}: give another daemon"
                f" its options when you start it, or write TULLE_{field.upper()} into {SETTINGS}"
            )


def runs_daemon(session: Session) -> bool:
    """Whether the service runs the session's daemon, even if the service is still starting or stopping."""
    if not manages(session):
        return False
    if systemctl.is_active():
        return True
    main = int(systemctl.properties("MainPID").get("MainPID", 0))
    return main != 0 and main == session.client.pid()


def units_for(program: str) -> dict[str, str]:
    """The systemd units for this executable, by name."""
    units = {}
    for unit in (files("tulle") / "systemd").iterdir():
        text = _PROGRAM.sub(lambda _: f"ExecStart={program}", unit.read_text())
        units[unit.name] = text.replace(_STOP_PROGRAM, f"ExecStop=-{program}")
    return units


def _changed_settings(
    peers: tuple[str, ...], invitation: str | None, shared: Mapping[str, str]
) -> dict[str, str | None]:
    """What ``install`` writes into the settings file; other settings stay."""
    changes = changed_variables(service_settings.variables(), shared)
    if peers:
        changes["TULLE_PEERS"] = " ".join(peers)
    if invitation is not None:
        changes |= {"TULLE_INVITATION": invitation, "TULLE_PASSWORD": None, "TULLE_PASSWORD_FILE": None}
    return changes


def is_unauthenticated(session: Session) -> bool:
    return session.client.is_running() and not session.client.get_json("report")["Router"]["Encryption"]


def need_root(command: str) -> None:
    if os.geteuid():
        raise UserError(
            f"only root can change the services of this machine: sudo {_own_executable()} {command}"
        )


def _own_executable() -> str:
    """The path of this executable, for the units.

    Symbolic links are not resolved, because an upgrade may change their target.
    """
    program = os.path.abspath(sys.argv[0])
    if os.path.basename(program) == WEAVE.command:  # the units need tulle's commands
        program = os.path.join(os.path.dirname(os.path.realpath(program)), TULLE.command)
    return str(PACKAGED) if os.path.realpath(program) == str(PACKAGED) else program


def _require_visible_to_service(program: str) -> None:
    """Raise UserError if the unit's ``PrivateTmp=`` would hide a part of this installation."""
    for path in _installed_paths(program):
        for directory in ("/tmp", "/var/tmp"):
            if Path(path).is_relative_to(directory):
                raise UserError(
                    f"the service cannot use {path}, because the service has its own {directory};"
                    " install tulle elsewhere, for example in /opt"
                )


def _installed_paths(program: str) -> list[str]:
    """The executable, Python and tulle's modules, each also with its links resolved."""
    paths = [program, sys.executable, str(files("tulle"))]
    return [*paths, *map(os.path.realpath, paths)]


def _executable_of_unit() -> str | None:
    """The executable that the service starts, None if there is no service."""
    unit = systemctl.run("cat", UNIT).stdout
    if match := _LAUNCHER.search(unit):
        return match[1]
    # The unit may start an administrator's script, which hides the executable. Assume that it is this one, so
    # that `down` disables what `up` has enabled.
    return _own_executable() if _PROGRAM.search(unit) else None


def _replaceable_units() -> list[str]:
    """The units in ``WRITTEN_UNITS`` that are missing, or unchanged since tulle wrote them."""
    names = (unit.name for unit in (files("tulle") / "systemd").iterdir())
    return replaceable(WRITTEN_UNITS, names, PACKAGED)


def _remove_written_units() -> None:
    for name in _replaceable_units():
        (WRITTEN_UNITS / name).unlink(missing_ok=True)


def is_own_process(pid: int) -> bool:
    """Whether a process runs this installation's Python, outside of any container."""
    try:
        started = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[0]
    except OSError:
        return False
    return os.fsdecode(started) == sys.executable and _shares_root(pid)


def _shares_root(pid: int) -> bool:
    """Whether a process has the same root file system as this process, so it is not in a container."""
    try:
        return os.path.samefile(f"/proc/{pid}/root", "/")
    except OSError:
        return False
