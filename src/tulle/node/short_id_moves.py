"""Finds the peers that have returned with another short id, as a Weave Net router does after each restart.

For each container's MAC address, the data path has learned the short id of its host. The daemon uses the
result of this module to rewrite those entries. With the old id, frames to the peer's containers would be
dropped until each container sends a frame. Deleting the entries instead would flood those frames to all
hosts.
"""

from collections.abc import Mapping

from tulle.datapath.tables import ShortId, Tables
from tulle.mesh.peername import PeerName


class ShortIdMoves:
    def __init__(self) -> None:
        self._owners: dict[ShortId, PeerName] = {}
        """The peer that each short id belonged to when it last had a route; at most ``SHORT_IDS`` entries."""

    def update(self, short_ids: Mapping[PeerName, ShortId], tables: Tables) -> dict[ShortId, ShortId]:
        """Map each short id that has lost its route to the new short id of the same peer, if that has a
        route.

        Each move is returned only once.
        """
        routed = {name: short_id for name, short_id in short_ids.items() if short_id in tables.routes}
        self._owners.update(zip(routed.values(), routed, strict=True))
        unrouted = self._owners.keys() - tables.routes.keys()
        return {old: routed[self._owners.pop(old)] for old in unrouted if self._owners[old] in routed}
