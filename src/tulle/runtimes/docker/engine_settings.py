"""Reads settings that Docker's API does not report from the engine's flags and configuration file."""

import json
import logging
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

from tulle.host.system.processes import command_line, flag_value, processes_in

log = logging.getLogger(__name__)

STOP_TIMEOUT = 10
"""Docker's default for the seconds between the stop signal and SIGKILL."""
_STOP_OPTION, _CONFIG_FILE = "default-stop-timeout", "/etc/docker/daemon.json"
HOST_BINDING = "com.docker.network.bridge.host_binding_ipv4"

Setting = TypeVar("Setting")


def default_stop_timeout() -> int:
    """The timeout of containers without their own. Docker 29.7 can be configured. Blocking."""
    return _read(stop_timeout_of, STOP_TIMEOUT)


def default_host_binding() -> str:
    """The address at which new bridge networks publish ports; "" if that is not configured. Blocking."""
    return _read(host_binding_of, "")


def _read(setting_of: Callable[[Path], Setting], default: Setting) -> Setting:
    for process in processes_in(os.stat("/proc/self/ns/net")):
        try:
            if (process / "comm").read_bytes() == b"dockerd\n" and process.stat().st_uid == 0:
                return setting_of(process)
        except (OSError, ValueError, TypeError) as error:  # mostly because it has exited
            log.debug("the settings of process %s are not known: %s", process.name, error)
    return default


def stop_timeout_of(process: Path) -> int:
    """``process`` is the engine's directory in /proc. Raises OSError, ValueError and TypeError."""
    arguments = command_line(process)
    if flag := flag_value(arguments, f"--{_STOP_OPTION}"):
        return int(flag)
    return int(_config_of(process, arguments).get(_STOP_OPTION, STOP_TIMEOUT))


def host_binding_of(process: Path) -> str:
    """Like ``stop_timeout_of``."""
    arguments = command_line(process)
    for argument in reversed(arguments):
        name, _, address = argument.removeprefix("--default-network-opt=").rpartition("=")
        if name == f"bridge={HOST_BINDING}":
            return address
    by_driver = dict(_config_of(process, arguments).get("default-network-opts") or {})
    return str(dict(by_driver.get("bridge") or {}).get(HOST_BINDING, ""))


def _config_of(process: Path, arguments: Sequence[str]) -> dict[str, Any]:
    name = flag_value(arguments, "--config-file") or _CONFIG_FILE
    file = process / ("root" if name.startswith("/") else "cwd") / name.lstrip("/")
    return dict(json.loads(file.read_bytes().strip() or "{}")) if file.is_file() else {}
