"""Separates a cluster of two hosts that have both run ``host forget`` for each other.

On one side alone, ``host forget`` only removes the address from the configured targets. Discovery still
remembers the other host by its key, and reconnects.

Larger clusters are not separated, because discovery would reconnect the two hosts through a third anyway.
"""

import logging

from tulle.core.node.rpc import Rpc, Subject
from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError

log = logging.getLogger(__name__)

SUBJECT = Subject("host-forgotten", int, bool)


class MutualForget:
    """Tells the only other host by RPC that it was forgotten here.

    If that host has forgotten this host too, both stop searching for each other.
    """

    def __init__(self, runner: NodeRunner, rpc: Rpc) -> None:
        self._runner, self._rpc = runner, rpc
        rpc.serve(SUBJECT, self._forgotten_by)

    async def announce(self) -> None:
        """Call this after ``host forget``. It does nothing unless the only other host was forgotten."""
        mesh = self._runner.node.mesh
        if self._runner.node.members is None or (peer := mesh.forgotten_neighbour()) is None:
            return
        try:
            is_mutual = await self._rpc.call(peer, SUBJECT, mesh.self_name)
        except UserError as error:  # not an error for the user: the command says that discovery reconnects
            log.info("the forgotten host was not notified, so discovery still reconnects to it: %s", error)
            return
        if is_mutual:
            await self._forgotten_by(peer)

    async def _forgotten_by(self, caller: int) -> bool:
        """Separate from the caller if this host has forgotten it too. Returns whether it has."""
        mesh = self._runner.node.mesh
        peer = mesh.forgotten_neighbour()
        if peer is None or peer != caller:
            return False
        mesh.separate_from(peer, now())
        await self._runner.saved()
        return True
