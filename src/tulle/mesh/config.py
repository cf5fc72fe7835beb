"""The settings of the mesh."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network, ip_address

from tulle.mesh.mesh_events import Address, HostAddresses
from tulle.mesh.moves import Moves
from tulle.mesh.peername import PeerName
from tulle.mesh.releases import OLDEST_PEER_NAME

DEFAULT_PORT = 6783
FULL_MESH_LIMIT = 16


@dataclass(frozen=True, slots=True)
class MeshConfig:
    """Identity and settings of one peer.

    - ``name``, ``nickname``: the peer ID and the host name.
    - ``uid``: random, not zero, new for each process.
    - ``transports``: in order of preference.
    - ``short_id``: None to choose one at random.
    - ``conn_limit``: the maximum number of links.
    - ``discovery``: also connect to peers that are known only from gossip.
    - ``full_mesh_limit``: up to this many hosts, discovery connects to every host. A larger cluster is a
      partial mesh (``dialing.link_plan``).
    - ``max_link_timer``: for tests, a cap in seconds on the timers that close unused links.
    - ``trusted_subnets``: frames to peers in these subnets are not encrypted, if the peer trusts this host
      too.
    - ``known_peers``: the addresses of the previous run's links, which this run dials again.
    - ``address_book``: the addresses of all hosts from the previous run.
    - ``host_key``: the public key of this host, empty if it has none.
    - ``moves``: how often this host's state directory was started on another machine, which tells a host from
      its clone (``mesh.moves``). This is the value at the daemon's start.
    - ``move_proof``: this host's signed count of moves (``mesh.moves``); empty if it has never moved.
    - ``cluster_options``: the options that a joining host needs too, as JSON for the handshake; may be empty.
    - ``version``: the version of tulle, for the handshake.
    """

    name: PeerName
    nickname: str
    uid: int
    port: int = DEFAULT_PORT
    password: bytes | None = field(default=None, repr=False)
    conn_limit: int = 200
    discovery: bool = True
    transports: tuple[str, ...] = ("fastdp", "sleeve")
    short_id: int | None = None
    trusted_subnets: tuple[IPv4Network | IPv6Network, ...] = ()
    known_peers: Mapping[PeerName, Address] = field(default_factory=dict)
    host_key: bytes = b""
    cluster_options: str = ""
    full_mesh_limit: int = FULL_MESH_LIMIT
    address_book: Mapping[PeerName, HostAddresses] = field(default_factory=dict)
    max_link_timer: float = math.inf
    moves: Moves = field(default_factory=Moves)
    move_proof: str = ""
    version: str = OLDEST_PEER_NAME

    def trusts(self, ip: str) -> bool:
        return is_within(ip, self.trusted_subnets)


def is_within(ip: str, subnets: Iterable[IPv4Network | IPv6Network]) -> bool:
    address = ip_address(ip)
    return any(address in subnet for subnet in subnets if subnet.version == address.version)
