"""Gives a Docker API proxy on TCP the TLS options of the engine. Without them, any client would be root."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tulle.cli import docker_env
from tulle.cli.session import note
from tulle.config.lists import split_list
from tulle.host.state.atomic_files import write_private

_LAST_SEEN = "engine-tls"
"""In the state directory, with one option in each line."""
_DEFAULT_FILES = {"tlscacert": "ca.pem", "tlscert": "cert.pem", "tlskey": "key.pem"}
_DEFAULT_DIRECTORY = "~root/.docker"


def detected_tls(flags: Mapping[str, Any], state_dir: str) -> dict[str, Any]:
    """The flags to add; none if the proxy has TLS options, or does not listen on TCP."""
    addresses = split_list(flags["proxy_listen"])
    by_tcp = any("/" not in address.removeprefix("=").removeprefix("tcp://") for address in addresses)
    if not by_tcp or any(flags.get(name) for name in docker_env.TLS_FLAGS):
        return {}
    options: dict[str, Any] = {}
    for flag in _engine_flags(Path(state_dir, _LAST_SEEN)):
        name, equals, value = flag.removeprefix("--").partition("=")
        options[name] = value if equals else True
    if options.keys() & {"tls", "tlsverify"}:
        for name, file in _DEFAULT_FILES.items():
            if name != "tlscacert" or "tlsverify" in options:
                options.setdefault(name, os.path.expanduser(f"{_DEFAULT_DIRECTORY}/{file}"))
    if not {"tlscert", "tlskey"} <= options.keys():
        return {}
    note("note: the proxy uses TLS as the Docker engine does; --no-detect-tls turns that off")
    return options


def _engine_flags(last_seen: Path) -> list[str]:
    """At boot, the daemon starts before the engine. It then takes the engine's last options."""
    flags = docker_env.engine_tls_flags()
    if flags is None:
        former = os.fsdecode(last_seen.read_bytes()).splitlines() if last_seen.exists() else []
        return docker_env.tls_flags(former, docker_env.ENGINE_CONFIGURATION)
    if flags:
        last_seen.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_private(last_seen, os.fsencode("\n".join(flags)))
    else:
        last_seen.unlink(missing_ok=True)
    return flags
