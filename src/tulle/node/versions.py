"""Gossips the version of tulle that each peer runs, and derives the peer's capabilities from it."""

import re
from collections.abc import Mapping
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
    EXTENDED_PORTS = auto()
    """Published ports with a range, an address or affinity."""
    DRAINS = auto()
    VPN_IPV6 = auto()
    CONFIRMS_VPN_REMOVAL = auto()
    CONFIRMS_NAMES = auto()
    """Confirms on request that it has dropped the DNS names of an address's former container."""
    SMALLEST_SUBNETS = auto()
    """Accepts networks with a /29 subnet."""
    LEASES = auto()
    """Supports ephemeral hosts. This depends on options too, so it is published with the host's key."""


RELEASES: Mapping[tuple[int, int], tuple[Capability, ...]] = {
    (0, 1): (),
    # Host keys and signed membership.
    (0, 3): (),
    # Numbered removals of members; the owner key.
    (0, 5): (Capability.RPC,),
    # Cluster settings; network removals that do not expire.
    (0, 6): (Capability.EGRESS_GATEWAYS, Capability.PUBLISHED_PORTS, Capability.POLICY),
    # The handshake lists the gossip channels; networks have generations.
    (0, 7): (
        Capability.EXTENDED_PORTS,
        Capability.DRAINS,
        Capability.VPN_IPV6,
        Capability.CONFIRMS_VPN_REMOVAL,
    ),
    # Backends announce their Compose project; join tokens can be reused and cancelled.
    (0, 8): (),
    # Ephemeral hosts (``LEASES``); the request "denied-connections".
    (0, 9): (),
    # Problems have codes.
    (0, 10): (Capability.CONFIRMS_NAMES,),
    # Connections renew their keys; the request "macs-in-use".
    (0, 11): (Capability.SMALLEST_SUBNETS,),
    # The requests "network-lock" and "networks-removed".
    (0, 12): (),
    # The request "ingress-addresses".
    (0, 13): (),
    # The request "token-ended"; the key of a password has a tag.
    (0, 14): (),
    # The request "trace-service"; traces have an IP version.
    (0, 15): (),
}
"""The ledger: what each release has added between hosts. ``docs/dev/formats.md`` has the encodings.

An addition gets a capability if other hosts must act on its absence. A refused request does not show an old
version: hosts also refuse above their rate limit, and after errors.
"""
_NEED_EBPF = {Capability.EGRESS_GATEWAYS, Capability.PUBLISHED_PORTS, Capability.POLICY}


class PeerVersions(PeerValues):
    """The gossip channel with the version of each peer. Weave Net peers have no version here."""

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
    supported = frozenset(
        capability for first, added in RELEASES.items() if release >= first for capability in added
    )
    return supported - _NEED_EBPF if version.endswith(WITHOUT_EBPF) else supported
