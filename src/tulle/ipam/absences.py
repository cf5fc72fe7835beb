"""Decides when to advise the operator to remove an unreachable host, in order to free its addresses.

A host that has been unreachable only briefly may be restarting, so this module tracks how long each peer has
been away. All times are on the monotonic clock, and begin again when the daemon restarts.
"""

from collections.abc import Callable, Iterable, Set

from tulle.mesh.outages import ABSENCE
from tulle.mesh.peername import PeerName, format_name


class Absences:
    """Records since when each peer has been unreachable. ``ipam.directory`` reports the changes.

    It has two independent tables: ``_away_since`` is for ``advice``, and ``unreachable_owners`` is only read
    by ``core.ipam.lost_hosts``.
    """

    def __init__(self) -> None:
        self.host_responds: Callable[[PeerName], bool] = lambda _: False
        """Whether the host of an unreachable peer still responds, which shows that it is not gone."""
        self.unreachable_owners: dict[PeerName, float] = {}
        """For each unreachable owner of addresses, when this daemon first saw it as unreachable. This
        includes owners that the daemon has never reached.
        """
        self._away_since: dict[PeerName, float] = {}
        """When each peer that was reachable in this run became unreachable."""
        self._started_at: float | None = None

    def reachable_changed(self, before: Set[PeerName], after: Set[PeerName], mono: float) -> None:
        """Record that the set of reachable peers has changed from ``before`` to ``after``."""
        self._away_since |= dict.fromkeys(before - after, mono)
        self._away_since = {peer: at for peer, at in self._away_since.items() if peer not in after}

    def track_owners(self, unreachable: Set[PeerName], known: Set[PeerName], mono: float) -> None:
        """Set the unreachable owners, and forget the peers that are not ``known`` to the ring or the mesh."""
        self._start(mono)
        self.unreachable_owners = {peer: self.unreachable_owners.get(peer, mono) for peer in unreachable}
        self._away_since = {peer: at for peer, at in self._away_since.items() if peer in known}

    def advice(self, away: Iterable[PeerName], mono: float) -> str:
        """Return the advice on how to free the addresses of the unreachable peers ``away``. It is "" if one
        of them may only be restarting: its host responds, or it has been away for less than ``ABSENCE``.

        A peer that this run has never reached has been unreachable at least since our own start.
        """
        started, peers = self._start(mono), list(away)
        if any(
            mono - self._away_since.get(peer, started) < ABSENCE or self.host_responds(peer) for peer in peers
        ):
            return ""
        commands = " and ".join(f"`tulle host rm --force {format_name(peer)}`" for peer in peers)
        subject = "it is" if len(peers) == 1 else "they are"
        return f"if {subject} gone for good, {commands} frees the addresses"

    def _start(self, mono: float) -> float:
        """Return the time at which this run began, which is taken to be the time of the first call."""
        if self._started_at is None:
            self._started_at = mono
        return self._started_at
