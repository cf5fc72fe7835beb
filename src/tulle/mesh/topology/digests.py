"""Compares the topology of two neighbours by digests.

In a large mesh, sending all descriptions every 30 seconds would be most of the traffic of an idle peer. A
digest of their versions is enough if nothing was lost. A peer that receives a different digest replies with
all descriptions, unless the difference is only a change in flight. The repair works in one direction: the
replying peer gets what it lacks only when it sends its own digest. Weave Net peers always receive complete
descriptions.
"""

from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct

from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import is_placeholder

CHANNEL = "tulle-topology"
REPLY_INTERVAL_SECONDS = 10.0
"""The shortest time between two complete replies to the same neighbour."""

_DESCRIPTION = Struct(">QQQH")  # peer ID, UID, version, short id
_NO_SHORT_ID = 0xFFFF


def digest(peers: Iterable[PeerSummary]) -> bytes:
    """A hash of the versions of all descriptions. The order does not matter."""
    digester = blake2b(digest_size=16)
    for peer in sorted(peers, key=lambda peer: peer.name):
        if not is_placeholder(peer):
            short_id = _NO_SHORT_ID if peer.short_id is None else peer.short_id
            digester.update(_DESCRIPTION.pack(peer.name, peer.uid, peer.version, short_id))
    return digester.digest()


class DigestReplies:
    """Decides which differing digests get a reply, for the topology and for the other channels.

    A reply is expensive, so a neighbour gets at most one in ``REPLY_INTERVAL_SECONDS``. Times are monotonic
    seconds.
    """

    def __init__(self) -> None:
        self._differed_once: set[PeerName] = set()  # the neighbours whose next differing digest gets a reply
        self._replied_at: dict[PeerName, float] = {}

    def must_reply(self, neighbour: PeerName, quiet: bool, now: float) -> bool:
        """Whether to reply to a neighbour whose digest differs from ours.

        If there were changes recently (not ``quiet``), only the second different digest in a row gets a
        reply.
        """
        self._replied_at = {
            peer: at for peer, at in self._replied_at.items() if at > now - REPLY_INTERVAL_SECONDS
        }
        if neighbour in self._replied_at:
            return False
        if not quiet and neighbour not in self._differed_once:
            self._differed_once.add(neighbour)
            return False
        self._differed_once.discard(neighbour)
        self._replied_at[neighbour] = now
        return True

    def expect(self, neighbour: PeerName) -> None:
        """This neighbour may have missed changes: reply to its next digest if it differs."""
        self._replied_at.pop(neighbour, None)
        self._differed_once.add(neighbour)

    def reset(self) -> None:
        """The topology has changed, and peers may have been removed: lift the rate limit for all
        neighbours."""
        self._replied_at.clear()

    def matches(self, neighbour: PeerName) -> None:
        """This neighbour's digest is the same as ours, or its link has closed."""
        self._differed_once.discard(neighbour)
