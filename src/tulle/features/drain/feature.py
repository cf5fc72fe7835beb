"""Plugs host draining (``tulle drain``) into the daemon's routes, background work and status."""

from collections.abc import Awaitable, Callable

from tulle.core.core import Core
from tulle.core.feature import Feature, Routes
from tulle.features.drain.drains import Drains
from tulle.features.drain.routes import DrainRoutes
from tulle.host.concurrency.checks import Check
from tulle.node.node_events import HostsChanged
from tulle.problems import Problem


class Draining(Feature):
    """The ``Feature`` for drains. It also removes drains that have ended.

    ``update_ports`` brings this host's published ports up to date, and returns whether that succeeded.
    """

    def __init__(self, core: Core, update_ports: Callable[[], Awaitable[bool]]) -> None:
        self._runner = core.runner
        self._drains = Drains(core.runner, core.rpc, update_ports)
        self._cleanup = Check("the list of drained hosts", self._drains.remove_ended)
        core.runner.subscribe(HostsChanged, lambda _: self.shared_state_changed())

    def routes(self) -> Routes:
        return DrainRoutes(self._drains).routes()

    def runtimes_started(self) -> None:
        """Start removing ended drains.

        A host that was drained for its shutdown is still drained after the reboot. That drain must end only
        now, when the host can serve again.
        """
        self._runner.spawn(self._cleanup.run())

    def shared_state_changed(self) -> None:
        if self._runner.node.drained:
            self._cleanup.request()

    def problems(self) -> list[Problem]:
        return self._drains.problems()
