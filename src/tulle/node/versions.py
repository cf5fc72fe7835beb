"""Gossips the version of tulle that each peer runs."""

from functools import lru_cache

from tulle.mesh.peername import PeerName
from tulle.node.peer_values import PeerValues

_SIZE = 32
WITHOUT_EBPF = "+user-space"
"""At the end of the version of a host whose containers cannot use other hosts as their gateway."""
_GATEWAYS_SINCE = 0, 6


class PeerVersions(PeerValues):
    """The channel "tulle-versions". Weave Net peers have no version here."""

    name = "tulle-versions"
    what = "versions"

    def __init__(self, me: PeerName, uid: int, version: str) -> None:
        super().__init__(me, uid, version.encode()[:_SIZE].ljust(_SIZE, b"\0"))

    def shares_gateways(self, peer: PeerName) -> bool | None:
        """Whether a peer is a gateway for containers of other hosts, and its containers use gateways on other
        hosts.

        None: it has not announced anything since its start, like Weave Net.
        """
        return _shares_gateways(self.version_of(peer))

    def has_ebpf(self, peer: PeerName) -> bool:
        """Whether a peer is known to run tulle's data path in the kernel."""
        version = self.version_of(peer)
        return bool(version) and not version.endswith(WITHOUT_EBPF)

    def version_of(self, peer: PeerName) -> str:
        """The version of a peer; "" if it has announced none, or one that cannot be printed."""
        text = (self.value_of(peer) or b"").rstrip(b"\0").decode(errors="replace")
        return text if text.isprintable() else ""


@lru_cache(maxsize=16)
def _shares_gateways(version: str) -> bool | None:
    if not version:
        return None
    parts = version.split(".")[:2]
    is_recent = all(map(str.isdecimal, parts)) and tuple(map(int, parts)) >= _GATEWAYS_SINCE
    return is_recent and not version.endswith(WITHOUT_EBPF)
