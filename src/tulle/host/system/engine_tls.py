"""Reads the Docker engine's TLS options. Without them, any TCP client of the API proxy would be root."""

import json
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from tulle.errors import UserError
from tulle.text import decode

TLS_FLAGS = ("tls", "tlsverify", "tlscacert", "tlscert", "tlskey")
ENGINE_CONFIGURATION = Path("/etc/docker/daemon.json")
_SWITCHES = ("tls", "tlsverify")
_DEFAULT_FILES = {"tlscacert": "ca.pem", "tlscert": "cert.pem", "tlskey": "key.pem"}
_DEFAULT_DIRECTORY = "~root/.docker"


def as_proxy_options(flags: Iterable[str]) -> dict[str, Any]:
    """The fields of ``ProxyOptions`` for these engine flags; none if the engine has no TLS."""
    options: dict[str, Any] = {}
    for flag in flags:
        name, equals, value = flag.removeprefix("--").partition("=")
        options[name] = value if equals else True
    if options.keys() & {"tls", "tlsverify"}:
        for name, file in _DEFAULT_FILES.items():
            if name != "tlscacert" or "tlsverify" in options:
                options.setdefault(name, os.path.expanduser(f"{_DEFAULT_DIRECTORY}/{file}"))
    return options if {"tlscert", "tlskey"} <= options.keys() else {}


def engine_tls_flags() -> list[str] | None:
    """The TLS options of the engine on this host; None if none runs."""
    for process in _engines(Path("/proc")):
        return tls_flags(process, ENGINE_CONFIGURATION)
    return None


def tls_flags(words: list[str], configuration: Path) -> list[str]:
    """The TLS options in the command line and configuration file of an engine."""
    flags = {name: value for name, value in _configured(configuration) if name in TLS_FLAGS}
    following = iter(words)
    for word in following:
        flag = re.match(r"--?([a-z]+)(?:=(.*))?\Z", word, re.DOTALL)
        if flag is None or flag[1] not in TLS_FLAGS:
            continue
        name, value = flag[1], flag[2]
        if value is None:
            value = "true" if name in _SWITCHES else next(following, "")
        flags[name] = value
    return [
        f"--{name}" if name in _SWITCHES else f"--{name}={flags[name]}"
        for name in TLS_FLAGS
        if flags.get(name) not in (None, "", "false")
    ]


def _configured(path: Path) -> Iterator[tuple[str, str]]:
    try:
        settings = json.loads(decode(path.read_bytes()))
    except FileNotFoundError:
        return
    except (OSError, ValueError) as error:
        raise UserError(f"cannot read the engine's configuration {path}: {error}") from None
    for name, value in settings.items() if isinstance(settings, dict) else ():
        yield name, str(value).lower() if isinstance(value, bool) else str(value)


def _engines(proc: Path) -> Iterator[list[str]]:
    """The command lines of the engines on this host."""
    for process in sorted(proc.glob("[0-9]*"), key=lambda path: int(path.name)):
        try:
            if (process / "comm").read_bytes().strip() == b"dockerd":
                yield (process / "cmdline").read_bytes().decode(errors="replace").split("\0")[1:]
        except OSError:  # the process has exited
            continue
