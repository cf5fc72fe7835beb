"""TLS for the TCP clients of the Docker API proxy. Every client that it admits is root on the host."""

import asyncio
import os
import ssl
from pathlib import Path

from tulle.config.proxy_options import ProxyOptions
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.problems import Code
from tulle.runtimes.docker.engine_settings import find_engine, start_time, tls_of

GIVE_TLS = (
    "give it --tlsverify, --tlscacert, --tlscert and --tlskey with `tulle set`, or --no-detect-tls to admit"
    " every client as root"
)
_WORK = "proxy certificate"  # identifies a failed reload in ``failures``


class Unverified(UserError):
    """The TLS settings admit every client, and the user has not chosen that."""


class ServerTls:
    """The proxy's TLS context, from its own options or the engine's. It is reloaded when its files change.

    The engine's options are copied if the proxy has no TLS options and no ``--no-detect-tls``
    (``detect_tls``).

    Raises UserError for unusable files.
    """

    def __init__(self, options: ProxyOptions) -> None:
        self._own = options  # the proxy's own options
        self._options = options  # the options in effect: ``_own``, or a copy of the engine's
        self._context = server_context(options)
        self._loaded: list[int] = []
        """The change times of the files at the last reload; empty before the first."""
        self._engine: tuple[Path, str] | None = None
        """The /proc directory of the dockerd whose options were copied, and its start time."""

    def may_serve(self) -> bool:
        """Whether the proxy may accept TCP clients.

        The TLS options must be current. They must also verify clients, unless the user has opted out of that.
        """
        return self._has_current_options() and bool(self._options.tlscacert or self._own.may_admit_anybody)

    def _has_current_options(self) -> bool:
        """Whether the TLS options are current. Options that were copied from dockerd expire when it exits."""
        if not self._own.detect_tls:
            return True
        if self._engine is None:
            return False
        process, started = self._engine
        return start_time(process) == started  # another process may have got its ID

    async def follow_engine(self, engine_socket: str) -> None:
        """Copy dockerd's TLS options if needed. Raises UserError if ``may_serve`` is still false."""
        if not self._has_current_options():
            await self._copy(engine_socket)
        if not self.may_serve():
            whose = "Docker's TLS settings, which it copies," if self._own.detect_tls else "its TLS settings"
            raise Unverified(f"{whose} verify no certificates, so every client would be root")

    async def _copy(self, engine_socket: str) -> None:
        process = await asyncio.to_thread(find_engine, engine_socket)
        if process is None or (started := start_time(process)) is None:
            raise UserError(f"no dockerd process that serves {engine_socket} was found")
        # By option name, only those that are set. ``usable_here`` makes the paths valid for this process.
        copied = await asyncio.to_thread(tls_of, process, usable_here=True)
        # The engine uses TLS if it has --tls or --tlsverify, or both a certificate and a key.
        has_tls = copied.keys() & {"tls", "tlsverify"} or copied.keys() >= {"tlscert", "tlskey"}
        if "tlsverify" not in copied:  # with `--tlsverify=false`, dockerd ignores its CA
            copied.pop("tlscacert", None)
        options = ProxyOptions(**copied) if has_tls else ProxyOptions()
        self._context, self._options, self._engine = server_context(options), options, (process, started)
        # Without a CA and without the user's consent, the proxy does not listen at all.
        admits_everybody = not options.tlscacert and self._own.may_admit_anybody
        work = Code.PROXY_OPEN  # identifies the warning in ``failures``
        if admits_everybody:  # warn, because the user may believe that Docker's settings protect the proxy
            effect, cause = "every TCP client of the Docker API proxy is root", "it verifies no certificates"
            failures.report(work, Code.PROXY_OPEN, effect, cause, remedy=GIVE_TLS)
        else:
            failures.resolved(work)

    def current(self) -> ssl.SSLContext | None:
        """The context for a new connection, reloaded if its files have changed; None: no TLS."""
        if self._context is None:
            return None
        options = self._options
        paths = options.tlscert, options.tlskey, options.tlscacert
        try:
            if (changed := [os.stat(path).st_ctime_ns for path in paths if path]) != self._loaded:
                self._context, self._loaded = server_context(options), changed
            failures.resolved(_WORK)
        except (OSError, UserError) as error:
            effect = "the Docker API proxy keeps its former certificate"
            failures.report(
                _WORK, Code.DOCKER_SERVICE_FAILED, effect, error, "correct the files, and connect again"
            )
        return self._context


def server_context(options: ProxyOptions) -> ssl.SSLContext | None:
    """The TLS settings for clients on TCP; None: no TLS. Raises UserError for unusable files.

    Any TLS option turns TLS on. With a CA, clients need a certificate, too, as in dockerd.
    """
    if not options.has_tls_options:
        return None
    if not (options.tlscert and options.tlskey):
        raise UserError("the Docker API proxy needs --tlscert and --tlskey for TLS")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(options.tlscert, options.tlskey)
    except (OSError, ssl.SSLError) as error:
        raise UserError(f"{options.tlscert} and {options.tlskey} cannot be used for TLS: {error}") from None
    if options.tlsverify and not options.tlscacert:
        raise UserError("--tlsverify needs --tlscacert, the CA that has signed the clients' certificates")
    if options.tlscacert:
        try:
            context.load_verify_locations(options.tlscacert)
        except (OSError, ssl.SSLError) as error:
            raise UserError(f"{options.tlscacert} is not a CA's certificate: {error}") from None
        context.verify_mode = ssl.CERT_REQUIRED
    return context
