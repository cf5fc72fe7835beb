"""The commands ``proxy env``, ``flag`` and ``tls-args``, which point Docker clients at tulle's API proxy.

``proxy env`` prints a shell command that sets DOCKER_HOST, and saves the previous value in ORIG_DOCKER_HOST.
"""

import os
import shlex
from collections.abc import Mapping
from urllib.parse import urlsplit

import click

from tulle.api.client import Refused
from tulle.cli.session import Session, note, pass_session, say
from tulle.errors import UserError

_DEFAULT_ENGINE = "unix:///var/run/docker.sock"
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
    from tulle.runtimes.docker.engine_settings import guess_engine, tls_of

    process = guess_engine((docker_of_this_shell() or _DEFAULT_ENGINE).removeprefix("unix://"))
    if process is None:
        raise UserError("no Docker engine runs on this host")
    flags = (f"--{name}" if value is True else f"--{name}={value}" for name, value in tls_of(process).items())
    say(shlex.join(flags))


def docker_of_this_shell() -> str | None:
    """The address of the Docker engine that this shell's environment selects, ignoring tulle's proxy.

    None if the environment selects none, or one that is not a unix socket.
    """
    host = os.environ.get("ORIG_DOCKER_HOST", os.environ.get("DOCKER_HOST", ""))
    return host if host.startswith("unix:///") else None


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
    """Choose among the proxy's ``addresses`` for a Docker client: a unix socket if there is one, else TCP.

    The environment variable ``PROXY_HOST`` replaces the host of a TCP address, for clients on other hosts.
    """
    for address in addresses:
        if address.startswith("unix://"):
            return address
    url = urlsplit(addresses[0])
    local = "127.0.0.1" if (url.hostname or "") in _ANY_HOST else url.hostname
    host = environment.get("PROXY_HOST") or local
    if host and ":" in host and not host.startswith("["):
        host = f"[{host}]"
    return f"tcp://{host}:{url.port}"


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
