"""Gives a host its cluster's options if no peer responded at its first start (``inherited_options``).

Otherwise it would open published ports that its cluster restricts. Options do not change while the daemon
runs, so it restarts within its process if they differ.
"""

import logging
from collections.abc import Callable

from tulle.core.core import Core
from tulle.events import Save
from tulle.features.membership.inherited_options import final_record, has_same_values, is_provisional
from tulle.features.membership.joining import Move
from tulle.node.node_events import HostsChanged

log = logging.getLogger(__name__)


class LateInheritance:
    def __init__(self, core: Core, move: Move, restart: Callable[[], None]) -> None:
        self._core, self._move, self._restart = core, move, restart
        self._is_waiting = is_provisional(core.records)

    def start(self) -> None:
        if self._is_waiting:
            self._core.runner.subscribe(HostsChanged, lambda _: self._check())
            self._check()

    def _check(self) -> None:
        if not self._is_waiting or self._move.next is not None:  # after another restart, it checks again
            return
        core = self._core
        found = (final_record(core.options, link.cluster_options) for link in core.runner.node.mesh.links())
        if (record := next(filter(None, found), None)) is None:
            return
        self._is_waiting = False
        if has_same_values(record, core.records):
            core.runner.node.keep(Save(*record))
        else:
            log.info("restarting to inherit the options of the cluster")
            self._move.next = lambda _: [Save(*record)]
            self._restart()
