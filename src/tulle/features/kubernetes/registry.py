"""The entries of the ConfigMap ``tulle``, in which Kubernetes nodes keep the facts that must outlive all of
them.

Each daemon announces there that its peer ID belongs to a node. When that Node is deleted, another node writes
a claim for the peer there, and then reclaims the peer's pod addresses. The addresses of a peer that has not
announced itself are never reclaimed without an operator.

The ConfigMap also has a copy of the IPAM ring. A new node starts from that copy, so IPAM is bootstrapped only
once, even if all nodes are replaced at the same time. The copy may be behind; rings merge in any order.

In the code, ``registry`` is this ConfigMap.
"""

from contextlib import suppress
from ipaddress import IPv4Address

import msgspec

from tulle.ipam.ring import Ring
from tulle.ipam.stored_addresses import RING, RING_KEY, restore, ring_record
from tulle.mesh.peername import UNKNOWN_PEER, PeerName, format_name, parse_name
from tulle.resources.kubernetes import KeyValues, Node

NAME, WEAVE_NAME = "tulle", "weave-net"
RING_ENTRY = "ring"
FAMILIES_ENTRY = "families"
"""The address families of pods, written with the first ring. If it is missing, pods have IPv4 and IPv6."""
NEW_RANGE_ENTRY = "new-range"
"""Written by users, to change the pod range."""
_PEER = "peer."


class _WeavePeer(msgspec.Struct, rename="pascal"):
    peer_name: str
    node_name: str


class _WeavePeers(msgspec.Struct, rename="pascal"):
    peers: list[_WeavePeer] = []


class Registration(msgspec.Struct, frozen=True):
    """A peer, and the UID of the Node for which it has announced itself."""

    peer: PeerName
    node_uid: str

    def has_ended(self, node: Node, registry: KeyValues) -> bool:
        """Whether the peer's state belongs to a former Node: its addresses were reclaimed, it was in another
        cluster, or the disk was copied.

        Two conditions must hold, because each alone has a harmless cause:

        - The Node has a new UID. That also happens after it was deleted by mistake.
        - The peer's announcement is claimed or missing. Reapplying the manifest can also empty the ConfigMap.
        """
        is_announced = registry.data.get(peer_entry(self.peer)) == node.key
        is_reclaimed = claim_entry(self.peer) in registry.data
        return node.metadata.uid != self.node_uid and (is_reclaimed or not is_announced)


def peer_entry(peer: PeerName) -> str:
    """The key whose value is the name of the peer's node. Keys cannot have colons."""
    return _PEER + format_name(peer).replace(":", "-")


def claim_entry(peer: PeerName) -> str:
    """The key whose value is the name of the node that reclaims the peer's addresses."""
    return "reclaim." + peer_entry(peer)


def address_entry(peer: PeerName) -> str:
    """The key whose value is the node's own address on the pod network."""
    return "address." + peer_entry(peer)


def flannel_entry(peer: PeerName) -> str:
    """The key that exists while the peer's node needs flannel, during a migration."""
    return "flannel." + peer_entry(peer)


def node_address(registry: KeyValues, peer: PeerName) -> IPv4Address | None:
    """A node's own address on the pod network; None if it has announced none, or if its
    addresses are being reclaimed."""
    if claim_entry(peer) in registry.data:
        return None
    try:
        return IPv4Address(registry.data.get(address_entry(peer), ""))
    except ValueError:
        return None


def announced_nodes(registry: KeyValues) -> dict[PeerName, str]:
    """The name of the Node of each peer that has announced itself."""
    found = {}
    for key, node in registry.data.items():
        if key.startswith(_PEER):
            with suppress(ValueError):  # ignore a malformed key, so that it costs no peer its addresses
                found[parse_name(key.removeprefix(_PEER).replace("-", ":"))] = node
    return found


def weave_nodes(config_map: KeyValues) -> dict[PeerName, str]:
    """Like ``announced_nodes``, for the ConfigMap of Weave Net. Empty if its list cannot be read."""
    try:
        listed = msgspec.json.decode(config_map.metadata.annotations.weave_peers, type=_WeavePeers)
        return {parse_name(peer.peer_name): peer.node_name for peer in listed.peers}
    except msgspec.MsgspecError, ValueError:
        return {}


def ring_in(registry: KeyValues) -> Ring | None:
    """The ConfigMap's copy of the IPAM ring; None if there is no valid copy."""
    record = RING, RING_KEY, registry.data.get(RING_ENTRY, "").encode()
    return restore([record], me=UNKNOWN_PEER).ring


def ring_text(ring: Ring) -> str:
    """The ring in the format of a host's state file. That format names the storing peer; here it is none."""
    return ring_record(ring, me=UNKNOWN_PEER).decode()
