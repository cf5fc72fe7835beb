"""Host names and reachability of the other peers."""

from collections.abc import Callable, Iterable, Mapping, Set

from tulle.ipam.ring import Ring
from tulle.ipam.weave import MAX_NICKNAMES, clean_nickname
from tulle.mesh.outages import ABSENCE
from tulle.mesh.peername import PeerName, format_name

MAX_LEARNED = MAX_NICKNAMES // 2
"""Host names learned from peers. Together with the mesh's names they must fit into one message."""


class Directory:
    """Host names from the mesh and, for owners that are gone, from other peers and from the disk."""

    def __init__(self, me: PeerName) -> None:
        self._me = me
        self._mesh_names: dict[PeerName, str] = {}
        self._learned: dict[PeerName, str] = {}
        self._stored: dict[PeerName, str] = {}
        self._changed = True
        self._stored_owners: frozenset[PeerName] = frozenset()
        self.reachable: frozenset[PeerName] = frozenset()
        self.host_responds: Callable[[PeerName], bool] = lambda _: False
        """Whether the host of an unreachable peer still responds, which shows that it is not gone."""
        self._away_since: dict[PeerName, float] = {}
        self._started_at: float | None = None
        self.unreachable_owners: dict[PeerName, float] = {}
        """When this run first saw each owner as unreachable."""

    def nicknames(self, owners: frozenset[PeerName]) -> dict[PeerName, str]:
        """Host names to send: of the owners, and our own."""
        return {peer: text for peer in sorted({*owners, self._me}) if (text := self.nickname(peer))}

    def nicknames_of_absent(self, owners: frozenset[PeerName]) -> dict[PeerName, str]:
        """Host names that the mesh does not send by itself: of owners that are gone, and our own."""
        return self.nicknames(owners - self.reachable)

    def update(self, reachable: frozenset[PeerName], nicknames: Mapping[PeerName, str], mono: float) -> None:
        """Set what the mesh knows now."""
        self._away_since |= dict.fromkeys(self.reachable - reachable, mono)
        self._away_since = {peer: at for peer, at in self._away_since.items() if peer not in reachable}
        self.reachable = reachable
        self._learned |= self._mesh_names
        if nicknames == self._mesh_names:
            return
        self._changed = True
        self._mesh_names = {peer: clean_nickname(text) for peer, text in nicknames.items()}

    def track_owners(self, owners: frozenset[PeerName], mono: float) -> None:
        """Follow a change of the owners or of the peers.

        A peer that is neither an owner nor in the mesh is forgotten, because no message mentions it.
        """
        before = self.unreachable_owners
        self.unreachable_owners = {
            peer: before.get(peer, mono) for peer in owners - self.reachable if peer != self._me
        }
        for table in (self._learned, self._away_since):
            for peer in table.keys() - owners - self._mesh_names.keys():
                del table[peer]

    def learn(self, nicknames: Mapping[PeerName, str]) -> None:
        """Add host names that another peer sent."""
        if nicknames.items() <= self._learned.items():
            return
        for peer, text in nicknames.items():
            if peer in self._learned or len(self._learned) < MAX_LEARNED:
                self._learned[peer] = text
                self._changed = True

    def restore(self, nicknames: Mapping[PeerName, str]) -> None:
        """Set the stored host names of owners."""
        self._stored = {peer: clean_nickname(text) for peer, text in nicknames.items()}
        self.learn(self._stored)

    def names_to_store(self, owners: frozenset[PeerName]) -> dict[PeerName, str] | None:
        """Host names of these owners to store; None if the stored names are current."""
        if not self._changed and owners is self._stored_owners:
            return None
        self._changed, self._stored_owners = False, owners
        names = {owner: self.nickname(owner) for owner in owners if self.nickname(owner)}
        if names == self._stored:
            return None
        self._stored = names
        return names

    def advice(self, away: Iterable[PeerName], mono: float) -> str:
        """How to free the addresses of these unreachable peers; "" if they may only be restarting.

        After our own start, we do not know how long they have been unreachable.
        """
        if self._started_at is None:
            self._started_at = mono
        started, peers = self._started_at, list(away)
        if any(
            mono - self._away_since.get(peer, started) < ABSENCE or self.host_responds(peer) for peer in peers
        ):
            return ""
        commands = " and ".join(f"`tulle host rm --force {format_name(peer)}`" for peer in peers)
        subject = "it is" if len(peers) == 1 else "they are"
        return f"if {subject} gone for good, {commands} frees the addresses"

    def known(self, peer: PeerName) -> bool:
        """Whether the peer is this host or is reachable."""
        return peer == self._me or peer in self.reachable

    def nickname(self, peer: PeerName) -> str:
        """The peer's host name; "" if unknown."""
        return self._mesh_names.get(peer) or self._learned.get(peer, "")

    def label(self, peer: PeerName | None) -> str:
        """The peer as shown in messages: ``h1 (02:00:00:00:00:01)``; "nobody" for None."""
        if peer is None:
            return "nobody"
        nickname = self.nickname(peer)
        return f"{nickname} ({format_name(peer)})" if nickname else format_name(peer)

    def handover_recipient(self, ring: Ring, excluded: Set[PeerName] = frozenset()) -> PeerName | None:
        """The peer to hand our ranges to when we leave: a reachable owner, else any reachable peer.

        ``excluded`` are peers that may be leaving too.
        """
        stay = self.reachable - excluded
        return min(ring.owners & stay or stay, default=None)
