"""Tells the other neighbours of a host that it has missed a probe, so that they probe it immediately.

A suspicion is only a hint: each neighbour decides by its own probes. The mesh's usual routes between these
neighbours mostly pass through the suspected host. So a suspicion is forwarded hop by hop, and each host
chooses a next hop that avoids the suspected host.
"""

from collections.abc import Iterable

import msgspec

from tulle.instant import Instant
from tulle.mesh.channel import OnlyUnicasts, Unicast
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket

_FORMAT = 1
_MAX_HOPS = 8
"""Ends forwarding loops. A higher limit reaches more distant neighbours, but a loop costs more messages."""
_SEND_RATE = 4, 0.2
_RECEIVE_RATE = 40, 4.0
"""The limits of sent and of received suspicions: the burst, and the rate per second. Beyond them, the
neighbours learn of a failure from the topology, which is slower. Higher limits let a flapping link cause more
probes.
"""


class _Suspicion(msgspec.Struct, frozen=True, array_like=True):
    suspect: int  # the peer ID of the host that has missed a probe
    recipients: tuple[int, ...]  # the suspect's neighbours that are reached through the receiver
    hops_left: int


class Suspicions(OnlyUnicasts):
    """The channel "tulle-suspicions"."""

    name = "tulle-suspicions"

    def __init__(self, mesh: Mesh) -> None:
        super().__init__()
        self._mesh = mesh
        self._send_limit, self._receive_limit = TokenBucket(*_SEND_RATE), TokenBucket(*_RECEIVE_RATE)
        self._suspects: set[PeerName] = set()

    def report(self, suspect: PeerName, recipients: Iterable[PeerName], now: Instant) -> None:
        """Tell the ``recipients`` that ``suspect`` has missed a probe from this host."""
        if self._send_limit.take(now.mono):
            self._forward(suspect, recipients, _MAX_HOPS)

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """See ``Channel``. Raises BadMessage."""
        message: _Suspicion | None = unpack(payload, _FORMAT, _Suspicion, "a suspected host")
        if message is None or not self._receive_limit.take(now.mono):
            return
        suspect = PeerName(message.suspect)
        self._suspects.add(suspect)
        recipients = self._mesh.routes.neighbours_of(suspect).intersection(message.recipients)
        if 0 < message.hops_left <= _MAX_HOPS:
            self._forward(suspect, recipients, message.hops_left - 1)

    def collect(self) -> set[PeerName]:
        """The hosts that others have suspected since the last call."""
        suspects, self._suspects = self._suspects, set()
        return suspects

    def _forward(self, suspect: PeerName, recipients: Iterable[PeerName], hops_left: int) -> None:
        next_hops = self._mesh.routes.avoiding(suspect)
        by_next_hop: dict[PeerName, list[PeerName]] = {}
        for recipient in sorted(next_hops.keys() & recipients):
            by_next_hop.setdefault(next_hops[recipient], []).append(recipient)
        for next_hop, behind in by_next_hop.items():
            self.outbox.append(
                Unicast(next_hop, pack(_FORMAT, _Suspicion(suspect, tuple(behind), hops_left)))
            )
