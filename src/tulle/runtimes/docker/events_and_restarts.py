"""Follows the events of a Docker engine, and reconnects when Docker restarts.

After each reconnect, listeners get a list of all containers (``on_resync``): the inventory is read again,
``container_reconciler`` attaches the containers that started meanwhile, and the driver compares its networks
and repairs containers (``plugin/containers``). Nothing is removed while Docker is unreachable.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from typing import Protocol

from tulle.errors import Kind, UserError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import Tasks, log_error
from tulle.runtimes.docker.client import (
    DockerClient,
    EngineRefused,
    EngineStopped,
    EngineUnreachable,
    Event,
    Summary,
)

log = logging.getLogger(__name__)

ACTIONS = (
    *("start", "kill", "die", "pause", "unpause", "health_status"),
    *("create", "destroy", "prune", "rename", "connect", "disconnect"),
)
"""The actions on containers and networks that are requested from the engine."""

FIRST_PAUSE, MAX_PAUSE = 0.1, 2.0
"""Seconds between attempts to reach the engine; the pause doubles each time."""

CHECK_INTERVAL, RESPONSE_TIMEOUT = 20.0, 20.0
"""Seconds between checks whether the engine still responds, and for its response on a busy machine."""


def _log_line(error: UserError) -> str:
    """The text to log for a failed connection.

    A stopped engine or a timeout (``Kind.SILENT``) is not shown as an error: at each boot, Docker starts
    after the daemon, and does not respond until it has started its containers.
    """
    if isinstance(error, EngineStopped) or error.kind is Kind.SILENT:
        return "waiting for Docker"
    return str(error)


class Listener(Protocol):
    """Receives events. Both methods are called in the event loop and must return soon."""

    def on_event(self, event: Event) -> None:
        """One of ACTIONS on a container or a network."""

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """Called at the start and after a gap, with all containers."""


class EngineWatcher:
    """Passes the engine's events to listeners. ``start`` returns immediately, even if Docker is down.

    One task receives the events and reconnects; its last error is ``_failure``. While it is ``connected``,
    a second task checks that the engine still responds to requests; its last error is ``_silence``.
    """

    def __init__(self, engine: DockerClient) -> None:
        self._engine = engine
        self._listeners: list[Listener] = []
        self._tasks = Tasks()
        self._last_event_time: int | None = None  # after a reconnect, Docker replays the events since then
        self._pause = FIRST_PAUSE
        self._failure: UserError | None = None
        """Why the last attempt or connection has ended. It is never reset, so it applies only while the
        watcher is not ``connected``."""
        self._silence: UserError | None = None
        """The error if the engine still has our connection, but does not respond."""
        self.connected = False
        """Whether events are being received."""
        self.exit_listeners: list[Callable[[], None]] = []
        """Called when the events end, mostly because the engine has exited."""

    def add(self, listener: Listener) -> None:
        """Add a listener. Call this before ``start``."""
        self._listeners.append(listener)

    async def start(self) -> None:
        self._tasks.spawn(self._follow_for_ever())
        check = Check("the state of Docker", self._check_responds, CHECK_INTERVAL)
        self._tasks.spawn(check.run(immediately=False))

    async def stop(self) -> None:
        await self._tasks.stop()

    async def _follow_for_ever(self) -> None:
        while True:
            # The first attempt is made even without a socket file, and its error becomes the ``problem``.
            has_never_failed = self._failure is None
            if has_never_failed or self._has_socket():
                await self._try_to_follow()
            await asyncio.sleep(self._pause)
            self._pause = min(self._pause * 2, MAX_PAUSE)

    async def _try_to_follow(self) -> None:
        try:
            await self._follow()
        except (EngineUnreachable, EngineRefused) as error:
            if self.connected:
                log.info("disconnected from Docker")
                log.debug("%s", error)
                self._pause = FIRST_PAUSE
                for listener in self.exit_listeners:
                    listener()
            elif self._failure is None or _log_line(error) != _log_line(self._failure):
                log.info("%s", _log_line(error))  # once, and not for each attempt
            self._failure, self.connected = error, False
        except Exception as error:
            log_error("events of Docker are not received, and this is tried again", error)
            self.connected = False

    @property
    def problem(self) -> str:
        """Why the engine does not respond; empty if it does, or was not contacted yet."""
        return str(self._error or "")

    @property
    def hangs(self) -> bool:
        """Whether the engine accepts connections, but does not respond."""
        return self._error is not None and self._error.kind is Kind.SILENT

    @property
    def _error(self) -> UserError | None:
        return self._silence if self.connected else self._failure

    async def _check_responds(self) -> None:
        """Notice an engine that hangs. Its events will continue if it recovers, so they are still awaited."""
        if not self.connected:
            return
        try:
            await self._engine.request(
                "GET", "/containers/json", query={"limit": "1"}, timeout=RESPONSE_TIMEOUT
            )
        except (EngineUnreachable, EngineRefused) as error:
            if self._silence is None:
                # A stopping engine closes its socket first, and sends events until its containers exit.
                is_stopping = isinstance(error, EngineUnreachable) and error.kind is not Kind.SILENT
                log.log(logging.DEBUG if is_stopping else logging.WARNING, "%s", error)
            self._silence = error
        else:
            self._silence = None

    def _has_socket(self) -> bool:
        """Whether the socket file exists, which is much cheaper to check than to attempt a connection."""
        return os.path.exists(self._engine.socket)

    async def _follow(self) -> None:
        """Receive events until the engine stops. The containers are listed after the events begin, so no
        change is missed.
        """
        wanted = {"type": ["container", "network"], "event": ACTIONS}
        async with self._engine.events(wanted, self._last_event_time) as events:
            containers = await self._engine.containers()
            log.info("connected to Docker, which has %d containers", len(containers))
            self.connected, self._silence = True, None
            for listener in self._listeners:
                listener.on_resync(containers)
            async for event in events:
                self._last_event_time = max(event.time, self._last_event_time or 0)
                for listener in self._listeners:
                    listener.on_event(event)
