"""The description of a peer that gossip carries."""

from dataclasses import dataclass

from tulle.control_characters import is_printable
from tulle.mesh.peername import PeerName

MAX_NICKNAME = 255


def is_valid_nickname(nickname: str) -> bool:
    return len(nickname) <= MAX_NICKNAME and is_printable(nickname)


@dataclass(frozen=True, slots=True)
class ConnectionSummary:
    """A connection as one of its ends describes it.

    ``address`` is "ip:port" of the other end: the dialled address of an outbound connection, the ephemeral
    address of an inbound connection. It comes from another host and is only checked to be printable, so it
    may be invalid. ``established``: container frames pass, not only gossip.
    """

    name: PeerName
    address: str
    outbound: bool
    established: bool


@dataclass(frozen=True, slots=True)
class PeerSummary:
    """A peer and its connections, as it described them in ``version``.

    ``uid`` is new after each restart. Of two descriptions, the one with the higher (version, uid) is current.
    ``short_id`` (0 to 4095) is None if the peer has none.
    """

    name: PeerName
    nickname: str
    uid: int
    version: int
    short_id: int | None
    connections: tuple[ConnectionSummary, ...]

    @property
    def neighbours(self) -> set[PeerName]:
        return {connection.name for connection in self.connections}

    def __hash__(self) -> int:
        """Leaves out the connections: hashing hundreds of them would be slow, and the version implies
        them."""
        return hash((self.name, self.uid, self.version))
