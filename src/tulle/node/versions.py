"""Gossips the version of tulle that each peer runs, and derives the peer's capabilities from it."""

import re
from enum import Enum, auto
from functools import lru_cache

from tulle.mesh.peername import PeerName
from tulle.node.peer_values import PeerValues

_SIZE = 32
WITHOUT_EBPF = "+user-space"
"""At the end of the version of a host whose containers cannot use other hosts as their gateway."""


class Capability(Enum):
    """What only some peers can do. Capabilities of a single link are negotiated in its handshake instead."""

    RPC = auto()
    EGRESS_GATEWAYS = auto()
    PUBLISHED_PORTS = auto()
    POLICY = auto()
    CONFIRMS_NAMES = auto()
    SMALLEST_SUBNETS = auto()
    LEASES = auto()
    """Published with the host's key, because it depends on its options too."""


_FIRST_VERSION = {
    Capability.RPC: (0, 5),
    Capability.EGRESS_GATEWAYS: (0, 6),
    Capability.PUBLISHED_PORTS: (0, 6),
    Capability.POLICY: (0, 6),
    Capability.CONFIRMS_NAMES: (0, 10),
    Capability.SMALLEST_SUBNETS: (0, 11),
}
_NEED_EBPF = {Capability.EGRESS_GATEWAYS, Capability.PUBLISHED_PORTS, Capability.POLICY}


class PeerVersions(PeerValues):
    """The channel "tulle-versions". Weave Net peers have no version here."""

    name = "tulle-versions"
    what = "versions"

    def __init__(self, me: PeerName, uid: int, version: str) -> None:
        super().__init__(me, uid, version.encode()[:_SIZE].ljust(_SIZE, b"\0"))

    def has_ebpf(self, peer: PeerName) -> bool:
        """Whether a peer is known to run tulle's data path in the kernel."""
        version = self.version_of(peer)
        return bool(version) and not version.endswith(WITHOUT_EBPF)

    def version_of(self, peer: PeerName) -> str:
        """The version of a peer; "" if it has announced none, or one that cannot be printed."""
        text = (self.value_of(peer) or b"").rstrip(b"\0").decode(errors="replace")
        return text if text.isprintable() else ""


@lru_cache(maxsize=16)
def capabilities_of(version: str) -> frozenset[Capability]:
    """The capabilities that follow from a version; none if it is unknown."""
    numbers = re.match(r"(\d+)\.(\d+)", version)
    release = tuple(map(int, numbers.groups())) if numbers else ()
    supported = frozenset(capability for capability, first in _FIRST_VERSION.items() if release >= first)
    return supported - _NEED_EBPF if version.endswith(WITHOUT_EBPF) else supported
