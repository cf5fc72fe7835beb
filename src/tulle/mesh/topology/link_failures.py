"""Decides whether the report of a failed link is urgent: it is if the link was stable, but not if it flaps.

A link has failed if a peer's new description lists it as not established, and the previous description listed
it as established. Failover waits until that report has crossed the cluster, so each host forwards an urgent
report without the usual interval. The reports of a flapping link keep the interval. Otherwise one overloaded
host would keep all others busy.
"""

from collections.abc import Iterable

from tulle.mesh.outages import Kept
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName

FLAP_SECONDS = 10.0  # a link flaps if it fails again within this time
STARTUP_SECONDS = 60.0
"""For this long after a daemon has joined, the failures of its links are not counted. It is busy with the
state of the cluster, and may miss probes."""
_MAX_LINKS = 4096


def failed_links(before: PeerSummary | None, after: PeerSummary) -> list[tuple[PeerName, PeerName]]:
    """The open connections on which frames have stopped, according to a peer's new description.

    Each is a pair of the described peer and the link's other end.
    """
    broken = {link.name for link in after.connections if not link.established}
    if before is None or not broken:
        return []
    return [
        (after.name, link.name) for link in before.connections if link.established and link.name in broken
    ]


class LinkFailures:
    """When each link failed last. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._failed_at: dict[tuple[PeerName, PeerName], float] = {}
        self.count = 0
        """The number of urgent reports so far, except those about the links of daemons that are starting.
        When it rises, an overloaded daemon suspends its batching (``Load.note_failures``)."""
        self._starting = Kept[PeerName](STARTUP_SECONDS)
        """The hosts whose daemons have just started. This is an expiring set, so each value is its key."""

    def forget(self, hosts: Iterable[PeerName]) -> None:
        for host in hosts:
            self._starting.drop(host)

    def is_urgent(self, before: PeerSummary | None, after: PeerSummary, now: float) -> bool:
        """Whether a new description reports that frames have stopped on a stable, open connection.

        This also records the failure, so call it once for each new description.
        """
        # The peer is new, has restarted, or has not described itself before.
        if before is None or before.uid != after.uid or not before.version:
            self._starting.put(after.name, after.name, now)
        failed = failed_links(before, after)
        has_stable_link_failed = any(
            link not in self._failed_at or now > self._failed_at[link] + FLAP_SECONDS for link in failed
        )
        if len(self._failed_at) > _MAX_LINKS:
            self._failed_at.clear()
        self._failed_at |= dict.fromkeys(failed, now)
        if has_stable_link_failed:
            self._starting.expire(now)
            starting = self._starting.values  # a dict by host
            if any(end not in starting and other not in starting for end, other in failed):
                self.count += 1
        return has_stable_link_failed
