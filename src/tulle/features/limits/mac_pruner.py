"""Deletes the MAC addresses of containers that are gone, so that the eBPF MAC table never fills up.

A bridge would delete an address after a time without frames. But a silent container may still exist, and
frames to a deleted address are flooded, so that all hosts could read them. So a *silent* address, one without
frames for ``MIN_SILENCE``, is deleted only when its host reports that no container has it.
"""

import asyncio
import time
from collections import defaultdict
from types import NoneType

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.core.node.rpc import Subject
from tulle.datapath.tables import ShortId
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.networks.mac_address import PREFIX, SHARED_PREFIX
from tulle.node.host_states import HostState

SUBJECT = Subject("macs-in-use", NoneType, list[str])
FIRST_DELAY, INTERVAL = 120.0, 3600.0
"""Seconds until the first check of the table's size, and between two checks. Shorter times delete unused
addresses sooner, but read the table more often."""
MAX_GROWTH = 1024
"""Addresses by which the table grows before it is pruned. So an idle cluster sends no requests."""
MIN_SILENCE = 60.0
"""Seconds. An address with more recent frames is in use, whatever its host says."""


class MacPruner(Feature):
    """Asks each host for its MAC addresses by RPC, whenever the table has grown by ``MAX_GROWTH``."""

    def __init__(self, core: Core) -> None:
        self._core, self._node = core, core.runner.node
        self._size_after_pruning = 0
        """The table's size after the last pruning, minus the silent addresses of hosts that did not respond.
        Those addresses thus count as growth, which brings the next pruning closer.
        """

    async def start(self) -> None:
        self._core.rpc.serve(SUBJECT, self._respond)  # only now are all containers known
        self._core.runner.spawn(self._run())

    async def _run(self) -> None:
        await asyncio.sleep(FIRST_DELAY)
        await Check("the table of MAC addresses", self.prune, INTERVAL).run()

    async def prune(self) -> None:
        """Delete the unused addresses, if the table has grown enough. Raises OSError."""
        kernel = self._core.kernel
        size = kernel.path.mac_count()
        if size < self._size_after_pruning + MAX_GROWTH:
            return
        silent = await asyncio.to_thread(self._silent)
        in_use = {short_id: await self._in_use(short_id) for short_id in silent}
        still_silent = await asyncio.to_thread(self._silent)  # some may have sent frames during the RPCs
        for short_id, macs in still_silent.items():
            if (live := in_use.get(short_id)) is None:  # no response, so keep its addresses
                size -= len(macs)
            else:
                gone = [mac for mac in macs & silent[short_id] if mac.hex(":") not in live]
                size -= kernel.path.forget_macs(gone)
        self._size_after_pruning = size

    def _silent(self) -> dict[ShortId | None, set[bytes]]:
        """The silent addresses that tulle has given to containers, by host; None is this host."""
        path, silent = self._core.kernel.path, defaultdict(set)
        last_seen, now = path.last_seen(), time.time()
        for mac, short_id in path.macs().items():
            if mac.startswith((PREFIX, SHARED_PREFIX)) and now - last_seen.get(mac, now) > MIN_SILENCE:
                silent[short_id].add(mac)
        return silent

    async def _in_use(self, short_id: ShortId | None) -> set[str] | None:
        """The MAC addresses that a host has; None if that is unknown, as when it is down or
        runs Weave Net."""
        hosts = self._node.hosts
        host = hosts.me if short_id is None else self._node.mesh.short_ids.get(short_id)
        if host is None:
            # No known host has this short id, so its addresses are unused. But that is certain only if the
            # short ids of all current hosts are known.
            current = {known.id for known in hosts.all() if known.state is not HostState.LEFT}
            return set() if current <= set(self._node.mesh.short_ids.values()) else None
        try:
            return set(await self._core.rpc.call(host, SUBJECT, None))
        except UserError:
            return None

    async def _respond(self, _: None) -> list[str]:
        return [self._core.kernel.bridge.mac, *(endpoint.mac for endpoint in self._core.containers.endpoints)]
