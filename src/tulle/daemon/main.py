"""The entry point of the daemon's process: sets up logging, signals and threads, and calls ``run_daemon``.

``tulle daemon run`` (the *launcher*) starts this process, and passes the options as JSON on standard input.
If the daemon runs in the background, the launcher waits for it: the daemon closes its standard output when it
is ready, or prints there why it cannot start.
"""

import asyncio
import contextlib
import faulthandler
import gc
import json
import logging
import os
import signal
import sys
from functools import partial
from logging.handlers import RotatingFileHandler
from typing import Any

from tulle.config.options import LaunchOptions, parse_options
from tulle.daemon.journald import formatter_for
from tulle.daemon.log_limit import LogLimit
from tulle.daemon.notify import notify_failure, report_life
from tulle.errors import NoCredentials, StorageError, UserError, shortage
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.threads import Workers
from tulle.host.sleeve.event_loop import DirectLoop
from tulle.host.sockets.client_limit import raise_file_limit
from tulle.host.system.core_dumps import forbid_core_dumps
from tulle.host.system.process_priority import raise_priority
from tulle.host.system.service_manager import is_supervised

LOG_BYTES, LOG_FILES = 10_000_000, 3
THREADS = 16
"""Threads for blocking calls, some of which may wait for a name server."""
MORE_THREADS = 8
"""Further threads that the system's limits must allow: each call in a container's namespace starts one."""


def main() -> int:
    """Run the daemon. Exit status 2: invalid flags or no credentials; 1: it could not start."""
    try:
        launch: dict[str, Any] = json.load(sys.stdin)
        background, flags = bool(launch["background"]), launch["flags"]
    except ValueError, KeyError, TypeError:
        return _report_to_launcher("this is the daemon itself; start it with `tulle up`", status=2)
    try:
        options = parse_options(flags)
    except UserError as error:
        return _report_to_launcher(str(error), status=2)
    _set_up_logging(options, background)
    for library in ("asyncio", "aiohttp"):  # at debug level they log a traceback for every malformed request
        logging.getLogger(library).setLevel(max(logging.INFO, logging.getLogger().level))
    faulthandler.enable()  # systemd kills a daemon that hangs with SIGABRT; then the log says where it was
    try:
        forbid_core_dumps()
        raise_file_limit()
        raise_priority()
        with asyncio.Runner(loop_factory=DirectLoop) as runner:
            by_signal = runner.run(_run(options, background))
    except NoCredentials as error:
        _failed(str(error), background)
        return 2
    except (UserError, StorageError) as error:
        return _failed(str(error), background)
    except KeyboardInterrupt:
        logging.getLogger("tulle").info("interrupted during the start")
        return 128 + signal.SIGINT  # as a shell reports it
    except Exception as error:
        if lack := shortage(error):
            return _failed(f"the daemon cannot run: {lack}", background)
        return _failed(f"internal error; the daemon stops: {error!r}", background, error)
    if by_signal and is_supervised():
        # Die by the signal, so that systemd restarts the daemon unless systemd itself has sent the signal.
        # After exit status 0, there would be no restart.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)
    return 0


class _LogFile(RotatingFileHandler):
    """A log file that is created again when it was deleted."""

    def emit(self, record: logging.LogRecord) -> None:
        if self.stream is not None and not os.path.exists(self.baseFilename):
            with contextlib.suppress(OSError):
                os.makedirs(os.path.dirname(self.baseFilename), mode=0o700, exist_ok=True)
                new = self._open()
                self.stream.close()
                self.stream = new
        super().emit(record)


def _set_up_logging(options: LaunchOptions, background: bool) -> None:
    """Log to a file of limited size if in the background, otherwise to stderr."""
    handler: logging.Handler = (
        _LogFile(options.log_path, maxBytes=LOG_BYTES, backupCount=LOG_FILES)
        if background
        else logging.StreamHandler(sys.stderr)
    )
    handler.addFilter(LogLimit())
    handler.setFormatter(formatter_for(None if background else sys.stderr))
    logging.raiseExceptions = False  # print no traceback for each line that a full disk rejects
    logging.basicConfig(handlers=[handler], level=options.log_level.upper())


async def _run(options: LaunchOptions, background: bool) -> bool:
    """Finish setting up the process, and run the daemon. Returns whether a signal has stopped it."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, _ignore_hangup)
    _preload_programs(options.bridge)
    _import_aiohttp()
    # This imports nearly all modules, so it must follow the two steps above.
    from tulle.daemon.startup import run_daemon

    workers = _start_threads()
    asyncio.get_running_loop().set_exception_handler(_log_problem)
    gc.freeze()  # exclude imported modules from garbage collection
    gc.set_threshold(10_000)  # by default, each rebuilt table of a large cluster starts a collection
    gc.enable()  # ``__main__`` has disabled it for the imports
    # Periodic checks run at this fraction of a second, so that daemons on one machine do not wake together.
    Check.phase = asyncio.get_running_loop().time() % 1
    ready = asyncio.Event()  # ``run_daemon`` sets it when the start is complete
    # This feeds systemd's watchdog as long as the worker threads make progress. ``finish`` runs the function,
    # and runs it again after an error.
    watchdog_check = Check("the report to systemd", partial(report_life, ready, works=workers.works))
    heartbeat = asyncio.ensure_future(watchdog_check.finish())
    daemon = asyncio.ensure_future(run_daemon(options, ready))
    until_ready = asyncio.ensure_future(ready.wait())

    def abort_start() -> None:
        if not daemon.cancelling():  # a second signal must not interrupt the cleanup
            daemon.cancel()

    # Without a handler, SIGTERM would kill the process before it has cleaned up a partial start. The daemon
    # replaces this handler when it is ready.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, abort_start)
    try:
        await asyncio.wait({daemon, until_ready}, return_when=asyncio.FIRST_COMPLETED)
    except asyncio.CancelledError:  # by SIGINT
        # Let the daemon clean up in its own order. Otherwise, asyncio would cancel all its tasks together.
        daemon.cancel()
        await asyncio.wait({daemon})
        raise
    # The start is over: it was aborted, or it has failed (``await daemon`` raises), or the daemon is ready.
    until_ready.cancel()
    if daemon.cancelled():  # by ``abort_start``
        heartbeat.cancel()
        if background:
            raise UserError("the daemon was stopped during its start")
        logging.getLogger("tulle").info("stopped during the start")
        return True
    if background and not daemon.done():  # it is ready, so the launcher may return
        _close_standard_streams()
    by_signal = await daemon
    heartbeat.cancel()
    return by_signal


def _ignore_hangup() -> None:
    logging.getLogger("tulle").warning("SIGHUP is ignored; restart the daemon to apply changed settings")


def _preload_programs(bridge: str) -> None:
    """After a restart, let the kernel verify the eBPF programs while the other modules are imported."""
    from tulle.host.netlink.interfaces import index_of
    from tulle.host.vxlan.device import DeviceNames
    from tulle.host.vxlan.programs import preload_programs

    if (device := index_of(DeviceNames.of(bridge).vxlan)) is not None:
        preload_programs(device)


def _import_aiohttp() -> None:
    """Import aiohttp, but keep it from loading the system's CA certificates, as it does at import.

    Loading them would take a tenth of the daemon's start. The daemon does not need them: it uses aiohttp only
    for unix sockets, and for the Kubernetes API, which has its own CA.
    """
    certificates = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    import aiohttp  # noqa: F401

    if certificates is None:
        del os.environ["SSL_CERT_FILE"]
    else:
        os.environ["SSL_CERT_FILE"] = certificates


def _log_problem(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log errors of asyncio: one line if this host lacks memory or files, a traceback for all others."""
    error = context.get("exception")
    if lack := shortage(error):
        logging.getLogger("tulle").error("%s: %s", context["message"], lack)
    else:
        loop.default_exception_handler(context)


def _start_threads() -> Workers:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, DirectLoop)
    loop.workers = Workers(THREADS)
    # Start and stop the further threads once, so that a thread limit that is too low shows at the start.
    Workers(MORE_THREADS).close()
    return loop.workers


def _close_standard_streams() -> None:
    """Detach from ``tulle daemon run``, which waits until these streams are closed."""
    null = os.open(os.devnull, os.O_RDWR)
    for stream in (0, 1):
        os.dup2(null, stream)
    os.close(null)


def _failed(text: str, background: bool, internal: Exception | None = None) -> int:
    """Report why the daemon exits: in the log, to systemd, and to the command that has started it."""
    logging.getLogger("tulle").error("%s", text, exc_info=internal)
    notify_failure(text)
    return _report_to_launcher(text, status=1) if background else 1


def _report_to_launcher(text: str, status: int) -> int:
    with contextlib.suppress(OSError):  # the process that started us may have given up
        print(text, flush=True)
    return status
