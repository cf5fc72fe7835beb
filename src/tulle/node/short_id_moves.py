"""Finds the peers that have returned with another short id, as a Weave Net router does after each restart.

The data path stores a short id for each MAC address. Frames to such a peer's containers would be dropped
until each container sends a frame. Forgetting the addresses instead would flood these frames to all hosts.
"""

from collections.abc import Mapping

from tulle.datapath.tables import ShortId, Tables
from tulle.mesh.peername import PeerName


class ShortIdMoves:
    def __init__(self) -> None:
        self._owners: dict[ShortId, PeerName] = {}
        """The last peer that each short id has had a route to; at most ``SHORT_IDS`` entries."""

    def update(self, short_ids: Mapping[PeerName, ShortId], tables: Tables) -> dict[ShortId, ShortId]:
        """The new short id for each old one that has lost its route. Each move is returned once."""
        routed = {name: short_id for name, short_id in short_ids.items() if short_id in tables.routes}
        self._owners.update(zip(routed.values(), routed, strict=True))
        unrouted = self._owners.keys() - tables.routes.keys()
        return {old: routed[self._owners.pop(old)] for old in unrouted if self._owners[old] in routed}
