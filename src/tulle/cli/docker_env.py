"""The commands ``proxy env``, ``flag`` and ``tls-args``, which select the API proxy in Docker clients."""

import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from urllib.parse import urlsplit

import click

from tulle.api.client import Refused
from tulle.cli.session import Session, note, pass_session, say
from tulle.errors import UserError
from tulle.text import decode

TLS_FLAGS = ("tls", "tlsverify", "tlscacert", "tlscert", "tlskey")
ENGINE_CONFIGURATION = Path("/etc/docker/daemon.json")
_SWITCHES = ("tls", "tlsverify")
_ANY_HOST = ("0.0.0.0", "::", "")


@click.command()
@click.option("--restore", is_flag=True, help="Select the previous engine again.")
@pass_session
def env(session: Session, restore: bool) -> None:
    """Print the shell command that makes Docker clients use the proxy: eval $(tulle proxy env).

    The proxy attaches new containers before their command runs.
    """
    say(restore_engine(os.environ) if restore else select_proxy(_proxy(session), os.environ))


@click.command()
@pass_session
def config(session: Session) -> None:
    """Print the option that selects the proxy for one command: docker $(tulle proxy flag) run ..."""
    say(f"-H={_proxy(session)}")


@click.command("docker-tls-args")
@pass_session
def docker_tls_args(session: Session) -> None:
    """Print the TLS options of this host's Docker engine."""
    flags = engine_tls_flags()
    if flags is None:
        raise UserError("no Docker engine runs on this host")
    say(" ".join(map(shlex.quote, flags)))


def select_proxy(proxy: str, environment: Mapping[str, str]) -> str:
    """The shell command that selects the proxy, and saves the previous value."""
    words = [f"DOCKER_HOST={proxy}"]
    before = environment.get("DOCKER_HOST", "")
    if before != proxy:
        words.append(f"ORIG_DOCKER_HOST={before}")
    return " ".join(["export", *map(shlex.quote, words)])


def restore_engine(environment: Mapping[str, str]) -> str:
    """The shell command that undoes ``select_proxy``; "" and a note if the proxy is not selected."""
    if "ORIG_DOCKER_HOST" not in environment:
        note("note: nothing to restore: the proxy is not in use in this shell")
        return ""
    before = environment["ORIG_DOCKER_HOST"]
    if not before:
        return "unset DOCKER_HOST ORIG_DOCKER_HOST"
    return f"export {shlex.quote(f'DOCKER_HOST={before}')}; unset ORIG_DOCKER_HOST"


def client_address(addresses: list[str], environment: Mapping[str, str]) -> str:
    """The address for a client on this host: a unix socket if there is one.

    The environment variable ``PROXY_HOST`` replaces the host of a TCP address, for clients on other hosts.
    """
    for address in addresses:
        if address.startswith("unix://"):
            return address
    url = urlsplit(addresses[0])
    host = environment.get("PROXY_HOST") or (
        "127.0.0.1" if (url.hostname or "") in _ANY_HOST else url.hostname
    )
    if host and ":" in host and not host.startswith("["):
        host = f"[{host}]"
    return f"tcp://{host}:{url.port}"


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


def _proxy(session: Session) -> str:
    try:
        addresses = session.client.get("proxyaddrs").split()
    except Refused as error:
        if error.status != 404:
            raise
        addresses = []
    if not addresses:
        raise UserError(
            "the Docker API proxy is not running: the daemon did not find Docker, or was run with --no-proxy"
        )
    return client_address(addresses, os.environ)
