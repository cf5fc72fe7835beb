"""Stores the addresses of former neighbours, also across restarts.

They are dialled in two cases:

- After a restart, for ``SILENCE``. The other hosts' retry intervals have grown by then, so this host connects
  to them instead of waiting.
- When a peer is no longer in the topology, for ``SEARCH``. Two hosts that were only told the address of a
  third host find each other again, even if that host is gone. This ends if the connection is refused: then no
  daemon is running there, and a daemon that starts will connect by itself.
"""

import math
from collections.abc import Callable, Container, Mapping
from itertools import islice

from tulle.mesh.mesh_events import Address
from tulle.mesh.outages import SEARCH, SILENCE
from tulle.mesh.peername import PeerName

MAX_KNOWN_PEERS = 256
SAVE_SECONDS = 2.0
"""Changes within this time are saved together."""


class KnownPeers:
    """Addresses by peer, the most recently connected last."""

    def __init__(self, remembered: Mapping[PeerName, Address]) -> None:
        self.addresses = dict(remembered)
        """The addresses to save."""
        self._from_last_run = set(remembered)
        """Peers from before our restart that have not connected since."""
        self._search_until: dict[PeerName, float] = {}
        """Until when missing peers are dialled."""
        self._save_at = math.inf

    def connected(self, peer: PeerName, address: Address, mono: float) -> None:
        """There is a link to this peer, which can be dialled at this address."""
        self._from_last_run.discard(peer)
        self._search_until.pop(peer, None)
        if self.addresses.pop(peer, None) != address:
            self._save_at = min(self._save_at, mono + SAVE_SECONDS)
        self.addresses[peer] = address
        for oldest in list(islice(self.addresses, max(0, len(self.addresses) - MAX_KNOWN_PEERS))):
            self._drop(oldest)

    def forget(self, addresses: Container[Address], peers: Container[PeerName]) -> None:
        """Remove these addresses and peers, and save that immediately."""
        gone = [peer for peer, address in self.addresses.items() if address in addresses or peer in peers]
        for peer in gone:
            self._drop(peer)
        if gone:
            self._save_at = -math.inf

    def to_search(self, is_present: Callable[[PeerName], bool], mono: float) -> dict[PeerName, Address]:
        """The addresses of missing peers that are to be dialled now. ``is_present``: whether a peer is in the
        topology.
        """
        for peer in self.addresses:
            if peer in self._from_last_run:
                self._search_until.setdefault(peer, mono + SILENCE)
            elif is_present(peer):
                self._search_until.pop(peer, None)
            else:
                self._search_until.setdefault(peer, mono + SEARCH)
        return {peer: self.addresses[peer] for peer, until in self._search_until.items() if until > mono}

    def refused(self, peer: PeerName, mono: float) -> None:
        """The connection to this peer was refused: no daemon runs there."""
        if peer in self._search_until and peer not in self._from_last_run:
            self._search_until[peer] = mono

    def is_from_last_run(self, peer: PeerName) -> bool:
        """Whether this peer was known before our restart and has not connected since."""
        return peer in self._from_last_run

    def end_restoring(self, present: Container[PeerName], mono: float) -> None:
        """Forget the neighbours of the last run that are ``present``, but have not connected in time."""
        overdue = {peer for peer in self._from_last_run if self._search_until.get(peer, math.inf) <= mono}
        self.forget((), {peer for peer in overdue if peer in present})

    def next_expiry(self, mono: float) -> float:
        """When the next peer is no longer dialled."""
        return min((until for until in self._search_until.values() if until > mono), default=math.inf)

    def expects_at(self, peer: PeerName, address: Address) -> bool:
        """Whether this peer is being dialled at this address."""
        return peer in self._search_until and self.addresses.get(peer) == address

    def next_deadline(self) -> float:
        """When the next save is due."""
        return self._save_at

    def save_is_due(self, mono: float) -> bool:
        """Whether to save the addresses now."""
        if mono < self._save_at:
            return False
        self._save_at = math.inf
        return True

    def _drop(self, peer: PeerName) -> None:
        del self.addresses[peer]
        self._from_last_run.discard(peer)
        self._search_until.pop(peer, None)
