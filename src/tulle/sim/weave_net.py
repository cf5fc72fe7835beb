"""Imitates Weave Net routers, by restricting tulle's handshake features and changing its IPAM bootstrap.

A Weave Net router proposes a ring as soon as it needs one, and counts the vote of any peer. Its quorum
follows from the number of peers that it was launched with. A router without peers bootstraps IPAM alone.
"""

from collections.abc import Mapping, Set

from tulle.instant import Instant
from tulle.ipam.election import NOTHING, REPEAT, Election, Step
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Features, Message
from tulle.mesh.wire_protocol.weave.session import WeaveSession
from tulle.sim.counting_allocator import CountingAllocator

FEATURES = ("PeerNameFlavour", "Name", "NickName", "UID", "ConnID", "ShortID", "Trusted", "Overlays")
"""The handshake features that Weave Net knows."""


class WeaveNetSession(WeaveSession):
    """A connection without the features that only tulle has, in both directions."""

    def __init__(
        self, outbound: bool, features: Mapping[str, str], password: bytes | None, private_key: bytes
    ) -> None:
        super().__init__(outbound, _known(features), password, private_key)

    def receive(self, data: bytes) -> list[Features | Message]:
        return [
            Features(_known(heard.values)) if isinstance(heard, Features) else heard
            for heard in super().receive(data)
        ]


class WeaveNetElection(Election):
    """Proposes whenever a ring is needed, regardless of other peers."""

    def _attempt(self, now: Instant, reachable: Set[PeerName]) -> Step | None:
        if now.mono < self._next_attempt:
            return NOTHING
        self._next_attempt = now.mono + REPEAT
        return self._propose() if self.can_vote else None


class WeaveNetAllocator(CountingAllocator):
    """An allocator that uses ``WeaveNetElection``."""

    election = WeaveNetElection


def _known(features: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in features.items() if name in FEATURES}
