"""Reads the Docker settings that the Engine API does not report: TLS, stop timeout, and bridge settings.

They come from the ``dockerd`` process: its flags, its environment and its configuration file. Everything here
blocks. The CLI imports this module, so it must not import the engine's client.

A ``process`` is a directory in /proc, such as /proc/812, so ``process.name`` is the process ID.
"""

import json
import logging
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from tulle.api.unix_http import peer_pid
from tulle.errors import UserError
from tulle.host.system.processes import PROCESSES, command_line, flag_value, open_files
from tulle.host.system.socket_activation import SocketActivation

log = logging.getLogger(__name__)

STOP_TIMEOUT = 10
"""Docker's default for the seconds between the stop signal and SIGKILL."""
_STOP_OPTION, _CONFIG_FILE = "default-stop-timeout", "/etc/docker/daemon.json"
HOST_BINDING = "com.docker.network.bridge.host_binding_ipv4"
TLS_FILES = {"tlscacert": "ca.pem", "tlscert": "cert.pem", "tlskey": "key.pem"}
"""The options that specify certificates, with dockerd's default file names."""
_FALSE = ("0", "f", "false")
_STATE, _PARENT, _START_TIME = 0, 1, 19
"""Indexes into the result of ``_stat``."""


def find_engine(engine_socket: str) -> Path | None:
    """The directory in /proc of the dockerd that serves this socket; None if that is not known.

    A host can have several, for example with Docker-in-Docker. The engine has the socket open, and has either
    created it or inherited it from its parent, as from systemd.
    """
    candidates = _dockerd_processes()
    if not candidates or SocketActivation(engine_socket).lacks_server():
        return None  # without connecting, which would make systemd start a stopped or stopping Docker
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(2)
            probe.connect(engine_socket)
            creator_pid, bound_path = str(peer_pid(probe)), probe.getpeername()
    except OSError:
        return None
    for process in candidates:
        with suppress(OSError):  # it has exited
            if process.name == creator_pid:
                return process
            if _stat(process)[_PARENT] == creator_pid and _holds(process, bound_path):  # it inherited it
                return process
    return None


def guess_engine(engine_socket: str) -> Path | None:
    """Like ``find_engine``, or else any dockerd in this network namespace.

    That may be the wrong engine, so its settings must never decide which clients are admitted.
    """
    return find_engine(engine_socket) or next(filter(_is_local, _dockerd_processes()), None)


def start_time(process: Path) -> str | None:
    """The start time, which tells a process from a later one with the same ID; None if it has exited."""
    try:
        fields = _stat(process)
    except OSError:
        return None
    return None if fields[_STATE] == "Z" else fields[_START_TIME]


def default_stop_timeout(engine_socket: str) -> int:
    """The timeout of containers without their own. Since Docker 29.7, it is the setting
    ``default-stop-timeout`` (``ContainerDefaults`` in moby's daemon/config/config.go)."""
    return _read(engine_socket, stop_timeout_of, STOP_TIMEOUT)


def default_host_binding(engine_socket: str) -> str:
    """The address at which new bridge networks publish ports; "" if that is not configured."""
    return _read(engine_socket, host_binding_of, "")


def has_userland_proxy(engine_socket: str) -> bool:
    return _read(engine_socket, _userland_proxy_of, True)


def _userland_proxy_of(process: Path) -> bool:
    flag = flag_value(command_line(process), "--userland-proxy")
    return flag.lower() not in _FALSE and _config_of(process).get("userland-proxy") is not False


def _read[Setting](engine_socket: str, setting_of: Callable[[Path], Setting], default: Setting) -> Setting:
    """Read one setting from the engine's process; ``default`` if the process cannot be found or read."""
    if process := guess_engine(engine_socket):
        try:
            return setting_of(process)
        except (OSError, ValueError, TypeError) as error:  # mostly because it has exited
            log.debug("the settings of process %s are not known: %s", process.name, error)
    return default


def stop_timeout_of(process: Path) -> int:
    """This engine's default stop timeout. Raises OSError, ValueError and TypeError."""
    if flag := flag_value(command_line(process), f"--{_STOP_OPTION}"):
        return int(flag)
    return int(_config_of(process).get(_STOP_OPTION, STOP_TIMEOUT))


def host_binding_of(process: Path) -> str:
    """The address at which this engine publishes ports by default, or "". Raises like ``stop_timeout_of``.

    The flag has the form ``--default-network-opt=bridge=OPTION=ADDRESS``; the last one applies.
    """
    for argument in reversed(command_line(process)):
        name, _, address = argument.removeprefix("--default-network-opt=").rpartition("=")
        if name == f"bridge={HOST_BINDING}":
            return address
    by_driver = dict(_config_of(process).get("default-network-opts") or {})
    return str(dict(by_driver.get("bridge") or {}).get(HOST_BINDING, ""))


def tls_of(process: Path, *, usable_here: bool = False) -> dict[str, Any]:
    """The engine's TLS options that are in effect, named like the API proxy's. Raises UserError.

    ``usable_here``: add the default files, and give all files paths at which the caller can read them.

    Since Docker 20.10, ``--tls`` verifies clients unless ``--tlsverify=false`` is given, and ``--tlsverify``
    turns TLS on with any value (``loadDaemonCliConfig`` in moby's cmd/dockerd/daemon.go):

        dockerd's flags      options in the result
        --tls                tls, tlsverify
        --tlsverify          tlsverify
        --tlsverify=false    tls, because the proxy needs that for TLS without verification
    """
    try:
        arguments, config, environment = command_line(process), _config_of(process), _environment_of(process)
    except (OSError, ValueError, TypeError) as error:
        raise UserError(f"the settings of dockerd (process {process.name}) cannot be read: {error}") from None
    switches = _tls_switches(arguments, config, environment)
    verifies = switches.get("tlsverify", switches.get("tls", False))
    has_tls = verifies or "tlsverify" in switches
    options = {"tls": switches.get("tls") or (has_tls and not verifies), "tlsverify": verifies}
    directory = (
        environment.get("DOCKER_CERT_PATH")
        or environment.get("DOCKER_CONFIG")
        or os.path.join(environment.get("HOME") or os.path.expanduser("~root"), ".docker")
    )
    files = {}
    for name, default in TLS_FILES.items():
        file = flag_value(arguments, f"--{name}") or str(config.get(name) or "")
        if usable_here and (file or has_tls):
            file = str(_seen_by(process, file or f"{directory}/{default}"))
        files[name] = file
    return {name: value for name, value in (options | files).items() if value}


def _tls_switches(arguments: list[str], config: dict[str, Any], environ: dict[str, str]) -> dict[str, bool]:
    """``tls`` and ``tlsverify``, if given. Flags override the file, which overrides the environment."""
    switches = {"tlsverify": True} if environ.get("DOCKER_TLS_VERIFY") else {}
    switches |= {name: config[name] is not False for name in ("tls", "tlsverify") if name in config}
    for argument in arguments:
        name, _, value = argument.partition("=")
        if name in ("--tls", "--tlsverify"):
            switches[name.removeprefix("--")] = value.lower() not in _FALSE
    return switches


def _config_of(process: Path) -> dict[str, Any]:
    """The content of the engine's configuration file.

    Only the default file may be missing, because dockerd does not start without a file that was specified.
    """
    name = flag_value(command_line(process), "--config-file")
    file = _seen_by(process, name or _CONFIG_FILE)
    try:
        file.lstat()
    except FileNotFoundError:
        if not name:
            return {}
    if file.is_fifo():  # reading it could block
        raise ValueError(f"{name} is a pipe")
    return dict(json.loads(file.read_text("utf-8-sig").strip() or "{}"))


def _seen_by(process: Path, name: str) -> Path:
    """A path at which the caller can read the file that ``process`` calls ``name``.

    ``process`` may have other mounts. Unless ``name`` is the same file here, the path goes through /proc.
    """
    inside = process / ("root" if name.startswith("/") else "cwd") / name.lstrip("/")
    try:
        return Path(name) if inside.samefile(name) else inside
    except PermissionError:
        if os.geteuid():  # a command that does not run as root
            return Path(name)
        raise
    except FileNotFoundError:
        return inside


def _environment_of(process: Path) -> dict[str, str]:
    """The environment of the process; empty if the caller is not root and may not read it."""
    if os.geteuid() and not os.access(process / "environ", os.R_OK):
        return {}
    entries = os.fsdecode((process / "environ").read_bytes()).split("\0")
    return {name: value for name, _, value in (entry.partition("=") for entry in entries)}


def _dockerd_processes() -> list[Path]:
    """The processes called dockerd, of root or of the caller's user: any user can choose that name."""
    found = []
    for process in PROCESSES.glob("[0-9]*"):
        with suppress(OSError):  # it has exited
            if (process / "comm").read_bytes() == b"dockerd\n" and process.stat().st_uid in (0, os.geteuid()):
                found.append(process)
    return found


def _is_local(process: Path) -> bool:
    """Whether the process is in this network namespace; True if the caller may not look."""
    try:
        return (process / "ns/net").samefile("/proc/self/ns/net")
    except OSError as error:  # only root can tell
        return isinstance(error, PermissionError)


def _stat(process: Path) -> list[str]:
    """The fields of /proc/PID/stat after the name. Raises OSError."""
    return os.fsdecode((process / "stat").read_bytes()).rpartition(")")[2].split()


def _holds(process: Path, bound_path: str) -> bool:
    """Whether the process has a unix socket open that is bound to this path. Raises OSError."""
    rows = (line.split(maxsplit=7) for line in os.fsdecode((process / "net/unix").read_bytes()).splitlines())
    sockets = {f"socket:[{row[6]}]" for row in rows if row[7:] == [bound_path]}  # the columns Inode and Path
    return not sockets.isdisjoint(open_files(process))
