"""The IPAM settings that all hosts must share to keep addresses unique, as features of the handshake.

Hosts with different ranges, or that bootstrapped their rings separately, could allocate the same addresses.
So they refuse each other in the handshake, unless one ring has no address in use and can be given up
(``unused_ring``).
"""

from hashlib import blake2b
from ipaddress import IPv4Address, summarize_address_range

from tulle.ipam.ring import Range, Ring
from tulle.mesh.links.required_settings import Negotiate, RequiredSetting

RANGE_FEATURE = "AddressRange"
BOOTSTRAP_FEATURE = "AddressDivision"

OTHER_RANGE = (
    "its address range is {theirs} but ours is {ours}: the two hosts were started with different ranges;"
    " restart the wrong one with the same --ipalloc-range as the others"
)
OTHER_BOOTSTRAP = (
    "its address range was divided separately from ours: both clusters began alone. `tulle join ADDRESS`"
    " moves a single host to the other cluster, with its containers; otherwise run `tulle cluster leave` in"
    " one cluster. On Kubernetes, see `tulle status` on each node"
)


def required_settings(ring: Ring, negotiate: Negotiate | None = None) -> tuple[RequiredSetting, ...]:
    """The settings to compare: the address range and, once there is a ring, its ``seed_digest``.

    If a peer has another digest, ``negotiate`` decides whether it is accepted anyway.
    """
    ours = written(ring.range)
    of_range = RequiredSetting(RANGE_FEATURE, ours, OTHER_RANGE.replace("{ours}", ours))
    if not ring.seeds:
        return (of_range,)
    return of_range, RequiredSetting(BOOTSTRAP_FEATURE, seed_digest(ring), OTHER_BOOTSTRAP, negotiate)


def other_range(mine: Range, theirs: Range) -> str:
    """The error message for a ring with a different range."""
    return OTHER_RANGE.replace("{theirs}", written(theirs)).replace("{ours}", written(mine))


def written(piece: Range) -> str:
    """Format a range for messages: as a subnet such as ``10.32.0.0/12`` if it is one, or as first-last."""
    networks = list(summarize_address_range(IPv4Address(piece.start), IPv4Address(piece.end - 1)))
    return str(networks[0] if len(networks) == 1 else piece)


def seed_digest(ring: Ring) -> str:
    """A digest of the peers that owned the first ring. It tells separately bootstrapped rings apart."""
    names = b"".join(seed.to_bytes(6, "big") for seed in ring.seeds)
    return blake2b(names, digest_size=8).hexdigest()
