"""TLS for Docker clients that use TCP."""

import asyncio
import os
import ssl

from tulle.config.proxy_options import ProxyOptions
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.system.engine_tls import as_proxy_options, engine_tls_flags
from tulle.problems import Code
from tulle.runtimes.docker.client import DockerClient

_WORK = "proxy certificate"


class ServerTls:
    """The ``server_context``, reloaded when its files are renewed. Raises UserError for unusable files."""

    def __init__(self, options: ProxyOptions) -> None:
        self._options = options
        self._context = server_context(options)
        self._loaded: list[int] = []
        """The change times of the files at the last reload."""

    async def follow_engine(self, engine: DockerClient) -> None:
        """Copy the engine's TLS options if that is still due. Raises UserError while they are unknown.

        At boot, the daemon starts before the engine. An engine that responds without a dockerd is Podman.
        """
        if not self._options.detect_tls:
            return
        await engine.request("GET", "/_ping")
        try:
            flags = await asyncio.to_thread(engine_tls_flags)
            if detected := as_proxy_options(flags or ()):
                options = ProxyOptions(**detected)
                self._context, self._options = server_context(options), options
        except UserError as error:
            effect = "the Docker API proxy refuses TCP clients, because it cannot copy the engine's TLS"
            remedy = "give it --tlsverify, --tlscacert, --tlscert and --tlskey"
            failures.report(_WORK, Code.DOCKER_SERVICE_FAILED, effect, error, remedy)
            raise
        failures.cured(_WORK)

    def current(self) -> ssl.SSLContext | None:
        if self._context is None:
            return None
        options = self._options
        paths = options.tlscert, options.tlskey, options.tlsverify and options.tlscacert
        try:
            if (changed := [os.stat(path).st_ctime_ns for path in paths if path]) != self._loaded:
                self._context, self._loaded = server_context(options), changed
            failures.cured(_WORK)
        except (OSError, UserError) as error:
            effect = "the Docker API proxy keeps its former certificate"
            failures.report(
                _WORK, Code.DOCKER_SERVICE_FAILED, effect, error, "correct the files, and connect again"
            )
        return self._context


def server_context(options: ProxyOptions) -> ssl.SSLContext | None:
    """The TLS settings for clients on TCP; None: no TLS. Raises UserError for unusable files.

    TLS is on with ``--tls`` or with a certificate. With ``--tlsverify``, clients need a certificate, too.
    """
    if not (options.tls or options.tlsverify or options.tlscert):
        return None
    if not (options.tlscert and options.tlskey):
        raise UserError("the Docker API proxy needs --tlscert and --tlskey for TLS")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(options.tlscert, options.tlskey)
    except (OSError, ssl.SSLError) as error:
        raise UserError(f"{options.tlscert} and {options.tlskey} cannot be used for TLS: {error}") from None
    if options.tlsverify:
        if not options.tlscacert:
            raise UserError("--tlsverify needs --tlscacert, the CA that has signed the clients' certificates")
        try:
            context.load_verify_locations(options.tlscacert)
        except (OSError, ssl.SSLError) as error:
            raise UserError(f"{options.tlscacert} is not a CA's certificate: {error}") from None
        context.verify_mode = ssl.CERT_REQUIRED
    return context
