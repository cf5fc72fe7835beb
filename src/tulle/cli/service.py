"""The systemd service, and the commands ``up``, ``down`` and ``enable``.

Writes /etc/default/tulle, always atomically and only in a form that systemd reads as intended. The Debian
package contains the units. For other installations (pipx, uv, a virtual environment), ``install`` writes them
to /etc/systemd/system, with the executable's path.
"""

import os
import re
import socket
import subprocess
import sys
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path

import click

from tulle import __version__
from tulle.api.client import in_daemon_pod
from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.cli.admission import UNAUTHENTICATED, wait_for_admission
from tulle.cli.flags import shared_options
from tulle.cli.service_options import changed_variables, configured_path, current_options
from tulle.cli.service_units import replaceable, with_checksum
from tulle.cli.session import (
    DEFAULT_STATE_DIR,
    Session,
    inform,
    json_option,
    note,
    pass_session,
    say_result,
    text_output,
)
from tulle.cli.settings_file import PASSWORD, SETTINGS, is_set, read_settings
from tulle.errors import UserError
from tulle.host.state import safeguards
from tulle.host.state.atomic_files import replace_file, write_private
from tulle.kubernetes_remedies import DAEMON_PODS

SYSTEMD = Path("/run/systemd/system")
"""Exists if systemd runs."""
PACKAGED = Path("/usr/bin/tulle")
WRITTEN_UNITS = Path("/etc/systemd/system")
_UNIT = "tulle.service"
_FOR_DOCKER = "tulle-docker.socket"
"""Responds to Docker while the daemon is not running."""
_PROGRAM = re.compile(r"^ExecStart=(/usr/bin/env tulle|\S+)", re.MULTILINE)
_LAUNCHER = re.compile(r"^ExecStart=.*?(/\S+) (?:launch|daemon run)\b", re.MULTILINE)
"""An administrator may have put a wrapper such as ``nice`` before the executable."""
_STOP_PROGRAM = f"ExecStop=-{PACKAGED}"
RUNNING = "the service tulle is running; `tulle status` shows its state"
MASKED = "the service tulle is masked; `systemctl unmask tulle` allows it to start"
_SETTING = r"""^[ \t]*{}[ \t]*=[ \t]*(?:(["'])[^=]*?\1|(?:.*\\\n)*).*$"""
"""The value may have several lines, in quotes or with backslashes at their ends."""


@click.command()
@click.option("--invitation", metavar="TOKEN", help="Use a join token; `host invite` prints the command.")
@shared_options
@click.argument("peers", nargs=-1, metavar="[ADDRESS...]")
@click.option(
    "--cni/--no-cni",
    default=None,
    help="Offer the networks to containerd, nerdctl, Nomad, CRI-O and Podman 4, or remove them.",
)
@json_option()
@pass_session
def enable(
    session: Session,
    /,
    peers: tuple[str, ...],
    cni: bool | None,
    invitation: str | None,
    as_json: bool,
    **shared: str | None,
) -> None:
    """Install and start the service, now and at boot. `join`, `set` and `up` are the current spellings.

    Each ADDRESS is written as for `join`. Addresses and options are written to
    /etc/default/tulle; other settings there stay. On a new host without a join token or a password, this
    starts an unauthenticated cluster.
    """
    if invitation is not None:
        from tulle.cli.cluster_options import Credentials, if_reachable, without_defaults
        from tulle.host_keys.invitation import bare_token

        invitation = bare_token(invitation)
        shared |= without_defaults(if_reachable(shared, peers, Credentials(None, invitation), variables()))
    install(session, peers, invitation, shared, cni)
    if invitation is not None:
        if reason := wait_for_admission(session):
            note(f"no host has admitted this host yet, and the daemon keeps trying: {reason}")
        else:
            change_settings({"TULLE_INVITATION": None})
    _tell(RUNNING, as_json, modified=True)
    if _is_unauthenticated(session):
        note(UNAUTHENTICATED)


def _tell(text: str, as_json: bool, modified: bool) -> None:
    if as_json:
        say_result(modified)
    else:
        inform(text)


def install(
    session: Session,
    peers: tuple[str, ...],
    invitation: str | None,
    shared: Mapping[str, str | None],
    cni: bool | None = None,
) -> None:
    """Store these settings, and start or restart the service, now and at boot. Raises UserError."""
    import asyncio

    from tulle.cli.forgotten_peers import connect_forgotten
    from tulle.config.options import parse_options
    from tulle.host import kernel_features
    from tulle.host.state.unusable_state import refuse_unusable_state
    from tulle.runtimes.installed_files import InstalledFiles

    given = {flag: value for flag, value in shared.items() if value is not None}
    try:
        parse_options({**given, "peers": peers, "invitation": invitation})
    except UserError as error:
        raise click.UsageError(str(error)) from None
    need_root("enable")
    if not SYSTEMD.exists():
        if in_daemon_pod():
            raise UserError(f"on a Kubernetes node, the DaemonSet starts the daemon; see {DAEMON_PODS}")
        raise UserError(
            "this machine does not use systemd: `tulle init` or `tulle join` starts a new host; after"
            " that, use `tulle daemon run`, or let your supervisor run `tulle daemon run --foreground`"
        )
    changes = _changed_settings(peers, cni, invitation, given)
    _checked_settings(changes)
    if _is_masked(_UNIT):
        raise UserError(MASKED)
    if not session.client.is_running():
        refuse_unusable_state(state_dir_of(session), has_bridge(session))
    if invitation is not None and _is_unauthenticated(session):  # a join token alone does not make it leave
        raise UserError(
            "this host is in an unauthenticated cluster already: `tulle join --invitation TOKEN ADDRESS...`"
            " moves it to the other cluster, and its containers stay connected"
        )
    program = _own_executable()
    installed = _executable_of_unit()
    if installed not in (None, program) and os.path.exists(str(installed)) and is_in_use():
        raise UserError(
            f"the service belongs to another installation of tulle; run `{installed} disable` first "
            "(containers stay connected)"
        )
    if installed not in (None, program) and _UNIT not in _replaceable_units():
        raise UserError(
            f"{WRITTEN_UNITS / _UNIT} was edited, and starts {installed} instead of {program}; correct or"
            " remove that file"
        )
    pid = session.client.pid()
    if pid is not None and not runs_daemon(session):
        how = "run `tulle daemon stop`" if _has_our_files(pid) else "remove its container"
        raise UserError(
            f"a daemon that this service did not start is running (process {pid}); {how} first "
            "(containers stay connected)"
        )
    asyncio.run(kernel_features.require())
    if program != str(PACKAGED):
        units = units_for(program)
        for name in _replaceable_units():
            replace_file(WRITTEN_UNITS / name, with_checksum(units[name].encode()), 0o644)
    elif installed != program:  # units left by another installation would hide the package's units
        _remove_written_units()
    InstalledFiles("tulle", cni).install_plugins()
    if changes:
        change_settings(changes)
    _must("daemon-reload")
    if _systemctl("cat", "docker.service").returncode == 0 and not _is_masked(_FOR_DOCKER):
        _systemctl("reset-failed", "tulle-docker.*")
        if installed is None:  # a unit whose file was removed stays active, but has lost its sockets
            _must("try-restart", _FOR_DOCKER)
        _must("enable", "--quiet", "--now", _FOR_DOCKER)
    _must("enable", "--quiet", _UNIT)
    restart()
    connect_forgotten(session.client, peers)


@click.command()
@json_option()
@click.pass_context
def up(ctx: click.Context, as_json: bool) -> None:
    """Start the service, now and at boot. On a new host, use `init` or `join` instead.

    A service that still runs another version is restarted. `set` changes its options.
    """
    session = ctx.find_object(Session)
    assert session is not None
    need_root("up")
    check_selected(session)
    state_dir = state_dir_of(session)
    has_state = any(Path(state_dir, name).exists() for name in ("tulle.db", "password"))
    has_token = "invitation" in current_options(variables())
    if not (has_state or has_token or is_set(_stored_settings(), PASSWORD)):  # peers do not authenticate
        if safeguards.is_encrypted(state_dir):
            raise UserError(lost_state(state_dir))
        raise UserError(
            "this host is in no cluster yet: `tulle init --container-ipv6 on-request` starts an encrypted"
            " cluster, and `tulle host invite` on a host of an existing one prints the `tulle join` command"
        )
    is_enabled = is_active() and not _systemctl("is-enabled", "--quiet", _UNIT).returncode
    if is_enabled and not _runs_another_version(session):
        _tell("the service tulle is already running; `tulle status` shows its state", as_json, modified=False)
        return
    ctx.invoke(enable, peers=(), cni=None, invitation=None, trusted_subnets=None, as_json=as_json)


def state_dir_of(session: Session) -> str:
    """The state directory of the service."""
    return configured_path(variables(), "state_dir") or session.state_dir


def lost_state(state_dir: str) -> str:
    """Why ``up`` and ``init`` refuse a host that has only the record of its encryption."""
    return (
        f"this host belongs to an encrypted cluster, but has lost its state in {state_dir}: `tulle host"
        " invite` on another host prints the command to join it again; `tulle cluster leave` gives it up"
    )


@click.command()
@json_option()
@pass_session
def disable(session: Session, as_json: bool) -> None:
    """Stop the service, and do not start it at boot.

    Kernel tunnels keep forwarding. But this host's containers resolve no container names, and traffic over
    sleeve stops.

    If no container is connected, interfaces and firewall rules are removed too. Addresses, names and settings
    are kept for `up`; `cluster leave` leaves the cluster for good.
    """
    need_root("down")
    before = _service_state(session)
    if manages(session):
        uninstall()
    pid = session.client.pid()
    if pid is not None and not _is_own_process(pid):
        note(f"the daemon of another installation still runs (process {pid})")
    else:
        with text_output(as_json):
            if connected := shut_down(session):
                inform(f"the daemon is stopped; {connected} containers stay connected")
            else:
                inform("the daemon is stopped, and its interfaces and rules are removed")
    if as_json:
        say_result(_service_state(session) != before)


def _service_state(session: Session) -> tuple[object, ...]:
    """What ``down`` changes: the daemon, the service, and the interfaces."""
    return session.client.is_running(), manages(session) and is_in_use(), has_bridge(session)


def has_bridge(session: Session) -> bool:
    """Whether a daemon has left its interfaces on this host."""
    return any(name == session.personality.bridge for _, name in socket.if_nameindex())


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
    return asyncio.run(remove_unused(parse_options(session.launch_flags)))


def uninstall() -> None:
    """Stop the service, and do not start it at boot, unless it belongs to another installation."""
    from tulle.runtimes.docker.plugin.socket import fail_fast_file

    program = _own_executable()
    if _executable_of_unit() == program:
        _systemctl("disable", "--quiet", "--now", _UNIT)
        # Docker hangs without a driver for its networks, so the responder then stays until the next boot.
        now = [] if fail_fast_file.exists("tulle") else ["--now"]
        _systemctl("disable", "--quiet", *now, _FOR_DOCKER)
        if program != str(PACKAGED):
            _remove_written_units()
            _systemctl("daemon-reload")


def manages(session: Session) -> bool:
    """Whether systemd runs, and the session's ``--socket`` does not select another daemon."""
    return SYSTEMD.exists() and (
        session.socket == DEFAULT_SOCKET or session.socket == configured_path(variables(), "socket")
    )


def check_selected(session: Session) -> None:
    """Raise UserError if ``--socket`` or ``--state-dir`` selects another daemon than the service."""
    for field, default in (("socket", DEFAULT_SOCKET), ("state_dir", DEFAULT_STATE_DIR)):
        selected = getattr(session, field)
        if SYSTEMD.exists() and selected not in (default, configured_path(variables(), field)):
            raise UserError(
                f"this command is only for the service, which does not use {selected}: give another daemon"
                f" its options when you start it, or write TULLE_{field.upper()} into {SETTINGS}"
            )


def stop() -> None:
    """Stop the service, even if systemd keeps restarting it."""
    if SYSTEMD.exists():
        _systemctl("stop", "--quiet", _UNIT)


def restart() -> None:
    """Restart the service, even if it has failed often. Raises UserError if the daemon does not start."""
    _systemctl("reset-failed", _UNIT)
    _must("restart", _UNIT)


def stop_at_boot() -> None:
    """Disable the service at boot. It keeps running."""
    _must("disable", "--quiet", _UNIT)


def is_active() -> bool:
    """Whether the service has finished starting. Its daemon reads the settings, and responds, earlier."""
    return SYSTEMD.exists() and not _systemctl("is-active", "--quiet", _UNIT).returncode


def is_starting() -> bool:
    """Whether systemd is starting the daemon, or waits to restart it."""
    return _systemctl("is-active", _UNIT).stdout.strip() == "activating"


def runs_daemon(session: Session) -> bool:
    """Whether the selected daemon is the service's, even if the service is still starting or stopping."""
    if not manages(session):
        return False
    if is_active():
        return True
    main = int(properties("MainPID").get("MainPID", 0))
    return main != 0 and main == session.client.pid()


def properties(*names: str, unit: str = _UNIT) -> dict[str, str]:
    """These properties of a unit, all from the same moment. Empty if systemd does not respond."""
    lines = _systemctl("show", f"--property={','.join(names)}", unit).stdout.splitlines()
    return dict(line.partition("=")[::2] for line in lines)


def _is_masked(unit: str) -> bool:
    return properties("LoadState", unit=unit).get("LoadState") == "masked"


def units_for(program: str) -> dict[str, str]:
    """The systemd units for this executable, by name."""
    return {
        unit.name: _PROGRAM.sub(lambda _: f"ExecStart={program}", unit.read_text()).replace(
            _STOP_PROGRAM, f"ExecStop=-{program}"
        )
        for unit in (files("tulle") / "systemd").iterdir()
    }


def variables() -> dict[str, str]:
    """The variables that the service gets from the settings file. Raises UserError."""
    return read_settings(_stored_settings()).variables


def variables_in_use(session: Session) -> dict[str, str] | None:
    """The variables with which the service's daemon was started; None if they cannot be read."""
    pid = session.client.pid()
    try:
        entries = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0") if pid else []
    except OSError:
        return None
    environment = dict(entry.partition("=")[::2] for entry in entries)
    return environment if "TULLE_SETTINGS" in environment else None


def _stored_settings() -> bytes:
    try:
        return SETTINGS.read_bytes() if SETTINGS.exists() else b""
    except OSError as error:
        advice = "; run this command as root" if isinstance(error, PermissionError) else ""
        raise UserError(f"{SETTINGS} could not be read: {error.strerror}{advice}") from None


def change_settings(changes: Mapping[str, str | None]) -> None:
    """Change the settings file atomically, so that a full disk does not destroy it. Raises UserError.

    None removes a setting. Only root can read a new file, or a file that gets a secret.
    """
    text = _checked_settings(changes)
    file = SETTINGS.resolve()
    try:
        keeps_mode = file.exists() and not (changes.get("TULLE_INVITATION") or changes.get("TULLE_PASSWORD"))
        mode = file.stat().st_mode if keeps_mode else 0o600
        file.parent.mkdir(exist_ok=True)
        write_private(file, text)
        file.chmod(mode)
    except OSError as error:
        raise UserError(f"{SETTINGS} could not be changed: {error.strerror}") from None


def restore_settings(before: Mapping[str, str]) -> None:
    """Give the settings file these variables again, which ``variables`` has returned earlier."""
    now = variables()
    if changed := [name for name in {**before, **now} if before.get(name) != now.get(name)]:
        change_settings({name: before.get(name) for name in changed})


def with_setting(settings: str, name: str, value: str | None) -> str:
    """Replace a setting in the text of the settings file; None removes it."""
    pattern = re.compile(_SETTING.format(name) + ("" if value is not None else r"\n?"), re.MULTILINE)
    escaped = re.sub(r'(["\\])', r"\\\1", value or "")
    line = "" if value is None else f'{name}="{escaped}"'
    if value is None or pattern.search(settings):
        return pattern.sub(lambda _: line, settings)
    if settings and not settings.endswith("\n"):
        settings += "\n"
    return f"{settings}{line}\n"


def _changed_settings(
    peers: tuple[str, ...], cni: bool | None, invitation: str | None, shared: Mapping[str, str]
) -> dict[str, str | None]:
    """What ``enable`` writes into the settings file; other settings stay."""
    changes = changed_variables(variables(), shared)
    if peers:
        changes["TULLE_PEERS"] = " ".join(peers)
    if cni is not None:
        changes["TULLE_CNI"] = str(int(cni))
    if invitation is not None:
        changes |= {"TULLE_INVITATION": invitation, "TULLE_PASSWORD": None, "TULLE_PASSWORD_FILE": None}
    return changes


def _is_unauthenticated(session: Session) -> bool:
    return session.client.is_running() and not session.client.get_json("report")["Router"]["Encryption"]


def _runs_another_version(session: Session) -> bool:
    return session.client.is_running() and session.client.get_json("report")["Version"] != __version__


def _checked_settings(changes: Mapping[str, str | None]) -> bytes:
    """The text of the settings file with these changes.

    Raises UserError if systemd would not pass all of it to the daemon.
    """
    data = _stored_settings()
    for name, value in changes.items():
        data = with_setting(data.decode(errors="surrogateescape"), name, value).encode(
            errors="surrogateescape"
        )
    settings = read_settings(data)
    for problem in settings.problems:
        if problem.blocks_commands:
            raise UserError(f"{SETTINGS}: {problem}")
    for name, value in changes.items():
        if settings.variables.get(name) != value:
            raise UserError(f"{SETTINGS}: {name} could not be changed; write {name}=... there yourself")
    return data


def need_root(command: str) -> None:
    """Raise UserError for other users."""
    if os.geteuid():
        raise UserError(
            f"only root can change the services of this machine: sudo {_own_executable()} {command}"
        )


def _own_executable() -> str:
    """The path of this executable. Links are not resolved, because the next version may have another
    target."""
    program = os.path.abspath(sys.argv[0])
    return str(PACKAGED) if os.path.realpath(program) == str(PACKAGED) else program


def _executable_of_unit() -> str | None:
    """The executable that the service starts, None if there is no service."""
    unit = _systemctl("cat", _UNIT).stdout
    if match := _LAUNCHER.search(unit):
        return match[1]
    # An administrator's script hides the executable, but `down` must disable what `up` has enabled.
    return _own_executable() if _PROGRAM.search(unit) else None


def is_in_use() -> bool:
    """Whether the service runs or will. The units of an installed package are always there."""
    return is_starting() or is_active() or not _systemctl("is-enabled", "--quiet", _UNIT).returncode


def _replaceable_units() -> list[str]:
    return replaceable(
        WRITTEN_UNITS, (unit.name for unit in (files("tulle") / "systemd").iterdir()), PACKAGED
    )


def _remove_written_units() -> None:
    for name in _replaceable_units():
        (WRITTEN_UNITS / name).unlink(missing_ok=True)


def _is_own_process(pid: int) -> bool:
    try:
        started = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[0]
    except OSError:
        return False
    return os.fsdecode(started) == sys.executable and _has_our_files(pid)


def _has_our_files(pid: int) -> bool:
    """Whether a process has the same root file system as this process, so it is not in a container."""
    try:
        return os.path.samefile(f"/proc/{pid}/root", "/")
    except OSError:
        return False


def _must(*words: str) -> None:
    done = _systemctl(*words)
    if done.returncode:
        reason = " ".join(done.stderr.split()) or f"status {done.returncode}"
        raise UserError(f"the service does not work: {_last_error() or reason}; see `tulle logs`")


def _last_error() -> str:
    """What the daemon told systemd when it exited."""
    return properties("StatusText").get("StatusText", "").removesuffix(".")


def _systemctl(*words: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(["systemctl", *words], capture_output=True, text=True, check=False)
