"""Decides how long a peer may take to reply to a heartbeat request before its link is closed.

The mesh sends that request when it suspects a failure, for example because container frames have stopped. If
the peer times out, but the same process connects again later, it was only slow, or the underlay was
interrupted. Its timeout then doubles, up to ``MAX_SECONDS``. Reconnecting costs an overloaded host a
handshake and the complete state of all channels, which would make its next reply even later.
"""

from tulle.mesh.peername import PeerName

SECONDS = 6.0
MAX_SECONDS = 30.0
_MAX_PEERS = 1024


class PeerTimeouts:
    """The timeout of each peer. ``uid`` identifies the peer's process."""

    def __init__(self) -> None:
        self._given_up: dict[PeerName, int] = {}  # the UID of each peer's process that has timed out
        self._seconds: dict[PeerName, float] = {}  # the timeouts that are longer than ``SECONDS``

    def seconds(self, peer: PeerName) -> float:
        return self._seconds.get(peer, SECONDS)

    def gave_up(self, peer: PeerName, uid: int) -> None:
        """A connection was closed because this process timed out."""
        if len(self._given_up) >= _MAX_PEERS:
            self._given_up.clear()
            self._seconds.clear()
        self._given_up[peer] = uid

    def connected(self, peer: PeerName, uid: int) -> None:
        """This process has a new link. After a timeout, the same process gets twice the time, and a new
        process gets the default."""
        before = self._given_up.pop(peer, None)
        if before == uid:
            self._seconds[peer] = min(2 * self.seconds(peer), MAX_SECONDS)
        elif before is not None:
            self._seconds.pop(peer, None)
