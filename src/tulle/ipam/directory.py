"""What IPAM knows about the other peers: their host names, their kinds, and whether they are reachable."""

from collections.abc import Callable, Mapping, Set

from tulle.ipam.absences import Absences
from tulle.ipam.ephemeral_blocks import EphemeralPeers
from tulle.ipam.weave import MAX_NICKNAMES, clean_nickname
from tulle.mesh.peername import PeerName, format_name

MAX_LEARNED = MAX_NICKNAMES // 2
"""Limit for the host names learned from peers. With the mesh's host names, they must fit into one message."""


class Directory:
    """The table of peers that the parts of IPAM share.

    Host names (``nicknames``) normally come from the mesh. But a host that is gone can still own ranges, and
    messages to users should show its name. So peers also send each other the host names of the ring's owners,
    and store them on disk. A name from the mesh takes precedence over a learned name.
    """

    def __init__(self, me: PeerName) -> None:
        self.me = me
        self._mesh_names: dict[PeerName, str] = {}  # what the mesh reports now
        self._learned: dict[PeerName, str] = {}  # from IPAM messages, the disk, or the mesh earlier
        self._stored: dict[PeerName, str] = {}  # as last saved
        self._changed = True  # whether host names have changed since the last ``names_to_store``
        self._stored_owners: frozenset[PeerName] = frozenset()  # the argument of that call
        self.reachable: frozenset[PeerName] = frozenset()
        self.natives: frozenset[PeerName] = frozenset()  # the peers that run tulle, not Weave Net
        self.ephemeral = EphemeralPeers()  # the ephemeral hosts, and the host that reclaims their blocks
        self.absences = Absences()  # how long each unreachable peer has been away
        self.neighbours_with: Callable[[str], Set[PeerName]] = lambda _: frozenset()
        """Returns the neighbours that have announced the given feature in their handshake."""

    def nicknames(self, owners: frozenset[PeerName]) -> dict[PeerName, str]:
        """The host names to send to other peers: the names of these owners, and our own name."""
        return {peer: text for peer in sorted({*owners, self.me}) if (text := self.nickname(peer))}

    def nicknames_of_absent(self, owners: frozenset[PeerName]) -> dict[PeerName, str]:
        """Like ``nicknames``, but without the reachable owners, whose names the mesh distributes anyway."""
        return self.nicknames(owners - self.reachable)

    def update(
        self,
        reachable: frozenset[PeerName],
        nicknames: Mapping[PeerName, str],
        mono: float,
        natives: frozenset[PeerName] = frozenset(),
    ) -> None:
        """Set what the mesh knows now."""
        self.absences.reachable_changed(self.reachable, reachable, mono)
        self.reachable, self.natives = reachable, natives
        self._learned |= self._mesh_names  # keeps the names of the peers that the mesh drops now
        if nicknames == self._mesh_names:
            return
        self._changed = True
        self._mesh_names = {peer: clean_nickname(text) for peer, text in nicknames.items()}

    def track_owners(self, owners: frozenset[PeerName], mono: float) -> None:
        """Update the absences and the host names after the ring's owners or the peers have changed.

        A peer that is neither an owner nor in the mesh is forgotten, because no message mentions it.
        """
        remembered = owners.union(self._mesh_names)
        absent_owners = owners - self.reachable - {self.me}
        self.absences.track_owners(absent_owners, remembered, mono)
        for peer in self._learned.keys() - remembered:
            del self._learned[peer]

    def learn(self, nicknames: Mapping[PeerName, str]) -> None:
        """Add host names that another peer sent."""
        if nicknames.items() <= self._learned.items():  # nothing is new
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
        if not self._changed and owners is self._stored_owners:  # saves the comparison below
            return None
        self._changed, self._stored_owners = False, owners
        names = {owner: self.nickname(owner) for owner in owners if self.nickname(owner)}
        if names == self._stored:
            return None
        self._stored = names
        return names

    def known(self, peer: PeerName) -> bool:
        """Whether the peer is this host or is reachable."""
        return peer == self.me or peer in self.reachable

    def nickname(self, peer: PeerName) -> str:
        """The peer's host name; "" if unknown."""
        return self._mesh_names.get(peer) or self._learned.get(peer, "")

    def label(self, peer: PeerName | None) -> str:
        """The peer as shown in messages: ``h1 (02:00:00:00:00:01)``; "nobody" for None."""
        if peer is None:
            return "nobody"
        nickname = self.nickname(peer)
        return f"{nickname} ({format_name(peer)})" if nickname else format_name(peer)
