"""Gossips which peers have members of which multicast groups.

Peers without this channel (Weave Net) receive all multicast frames.
"""

from collections.abc import Iterable, Mapping

from tulle.datapath.multicast import wire
from tulle.datapath.multicast.record import MAX_GROUPS, Group, Interest, prunable_groups
from tulle.instant import Instant
from tulle.mesh.gossip.peer_records import PeerRecords
from tulle.mesh.peername import PeerName


class GroupChannel(PeerRecords[Interest]):
    """The gossip channel "tulle-groups", with one ``Interest`` for each peer: its groups, or all groups."""

    name = "tulle-groups"
    records_per_message = 256
    """This limits a message to some megabytes."""

    def __init__(self, me: PeerName) -> None:
        super().__init__(me)
        self.group_count = 0
        """The number of groups with listeners on this host."""
        self._everything_reason = ""  # the last ``everything`` of ``want``
        self._log_lines: list[str] = []

    def want(self, groups: Iterable[Group], everything: str, now: Instant) -> None:
        """Announce the groups that this host's listeners have joined.

        If the host needs the frames of all groups, ``everything`` is the reason, for the log. Otherwise it is
        "".
        """
        listed = prunable_groups(groups)  # without the groups that all hosts get anyway
        self.group_count = len(listed)
        if len(listed) > MAX_GROUPS:
            everything = everything or f"its containers listen to more than {MAX_GROUPS} multicast groups"
        if everything:
            listed = frozenset()
        if everything != self._everything_reason:
            self._log_lines.append(
                f"this host gets the multicast of all groups: {everything}"
                if everything
                else "this host gets only the multicast of its own groups again"
            )
        self._everything_reason = everything
        # ``PeerRecords._announce`` assigns the real version, and gossips ``_own`` if it has changed.
        self._own = Interest(version=0, groups=listed, everything=bool(everything))
        self._announce(now)

    def collect(self) -> list[str]:
        """Log lines since the last call."""
        lines, self._log_lines = self._log_lines, []
        return lines

    @property
    def interests(self) -> Mapping[PeerName, Interest]:
        """The groups of each peer that has announced them, including ours."""
        return self._records

    def _encode(self, records: Mapping[PeerName, Interest]) -> bytes:
        return wire.encode(records)

    def _decode(self, payload: bytes) -> Mapping[PeerName, Interest] | None:
        return wire.decode(payload)
