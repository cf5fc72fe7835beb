"""The settings of IPAM: the address range, and how the hosts first partition it (the IPAM bootstrap)."""

from dataclasses import dataclass
from ipaddress import IPv4Network

from tulle.errors import UserError
from tulle.ipam.ring import Range
from tulle.mesh.peername import PeerName

_MAX_PREFIX = 30


@dataclass(frozen=True, slots=True)
class Consensus:
    """Create the first ring when a majority of the peers has agreed on who gets a part of the range.

    ``quorum_of``: the number of peers of which a majority is needed. If it is None, the voters are this peer
    and the peers that the operator specified at launch (``Allocator.expect_voters``).
    """

    quorum_of: int | None = None


@dataclass(frozen=True, slots=True)
class Seed:
    """Divide the range among these peers immediately. All of them must be given the same list."""

    peers: tuple[PeerName, ...]


@dataclass(frozen=True, slots=True)
class Observer:
    """Take no part in the IPAM bootstrap; get the ring from the peers that do."""


Bootstrap = Consensus | Seed | Observer


@dataclass(frozen=True, slots=True)
class IpamConfig:
    """The settings of one peer's allocator.

    - ``reserve``: the end of the range, whose owners may allocate the addresses of isolated networks. If it
      is set, the peer asks in advance for a fair share of it, besides space in the default subnet.
    - ``is_ephemeral``: the peer never changes the ring, and only borrows small blocks of addresses.
    - ``may_yield``: while no address is in use, the ring of another group of hosts may replace this peer's
      ring; see ``unused_ring``.
    """

    peer: PeerName
    uid: int  # of this run of the daemon
    allocation_range: IPv4Network
    default_subnet: IPv4Network
    bootstrap: Bootstrap = Consensus()
    reserve: IPv4Network | None = None
    is_ephemeral: bool = False
    may_yield: bool = False

    def __post_init__(self) -> None:
        network = self.allocation_range
        if network.prefixlen > _MAX_PREFIX:
            raise UserError(
                f"address range {network} is too small; it needs 4 addresses or more (a /{_MAX_PREFIX})"
            )
        if network_range(network).end > 0xFFFF_FFFF:
            raise UserError(f"address range {network} may not reach the end of all IPv4 addresses")
        if not self.default_subnet.subnet_of(network):
            raise UserError(f"default subnet {self.default_subnet} is not inside the address range {network}")
        if isinstance(self.bootstrap, Seed) and not self.bootstrap.peers:
            raise UserError("seed needs at least one peer name: --ipalloc-init seed=NAME,NAME,...")
        if isinstance(self.bootstrap, Consensus) and (self.bootstrap.quorum_of or 1) < 1:
            raise UserError("consensus needs the number of peers to agree, at least 1")


def network_range(network: IPv4Network) -> Range:
    """All addresses of a subnet, as integers. The range's ``end`` is the first address after the subnet."""
    start = int(network.network_address)
    return Range(start, start + network.num_addresses)


def host_range(subnet: IPv4Network) -> Range:
    """The addresses of a subnet that containers may have: all but the first and the last."""
    whole = network_range(subnet)
    return Range(whole.start + 1, whole.end - 1)
