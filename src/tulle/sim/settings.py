"""The settings of a simulated cluster, with which all its hosts are launched."""

from dataclasses import dataclass
from ipaddress import IPv4Network, ip_interface

from tulle.ipam.config import Bootstrap, Consensus, Observer, Seed
from tulle.mesh.config import FULL_MESH_LIMIT
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.node.reach import Interface
from tulle.sim.connection_ends import without_site
from tulle.sim.nat import Kind
from tulle.sim.paths import Quality

PORT = 6783
DOMAIN = "tulle.internal."
UNIVERSE = IPv4Network("10.32.0.0/20")
WIRES = Quality(latency=0.002, spread=0.004)  # a LAN
WAN = Quality(latency=0.026, spread=0.004, loss=0.01)
_NUMBER_BITS = 20  # the low bits of a peer ID, which have the host's number


@dataclass(frozen=True, slots=True)
class Site:
    """Hosts behind one router. ``kind``: its NAT type; None: it translates no addresses. ``lifetime``: the
    seconds after which an idle mapping expires. ``hairpin``: its hosts can send to its outside address.

    Without a ``subnet``, the site's hosts are in 10.0.0.0/8 like hosts without a site. Sites with NAT may
    have the same subnet, and their hosts then have the same addresses.
    """

    hosts: tuple[int, ...]
    kind: Kind | None
    lifetime: float = 30.0
    hairpin: bool = False
    subnet: str = ""


@dataclass(frozen=True, slots=True)
class Settings:
    """A cluster of ``hosts`` hosts, which are numbered from 1. Times are in seconds.

    The tuples of integers list host numbers: the hosts to which the setting applies.
    """

    hosts: int = 3
    universe: IPv4Network = UNIVERSE  # the address range
    quality: Quality = WIRES
    targets: int | None = None  # each host dials the hosts 1 to ``targets``; None: all hosts
    links: int = 0  # if set, each host instead dials up to this many: the previous and random earlier hosts
    quorum_of: int | None = None  # the cluster size that the IPAM bootstrap election assumes
    seeds: tuple[int, ...] = ()  # they share the range from the start, without an election
    observers: tuple[int, ...] = ()  # they take no part in the election
    password: bytes | None = None  # with one, hosts have keys
    conn_limit: int = 10_000
    discovery: bool = True
    start_spread: float = 1.0  # all hosts start within this time
    frames: bool = False  # simulate every frame of the daemons, not only the results; slow with many hosts
    audit: bool = False  # count the messages of the election
    sleeve: bool = False  # hosts also have the sleeve, with all its datagrams
    sites: tuple[Site, ...] = ()
    keyless: tuple[int, ...] = ()  # they have only the password
    weave_net: tuple[int, ...] = ()  # they run Weave Net
    ipv6: tuple[int, ...] = ()  # they have only IPv6
    both: tuple[int, ...] = ()  # they are dual-stack; all other hosts have only IPv4
    full_mesh_limit: int = FULL_MESH_LIMIT  # a larger cluster is a partial mesh
    wireguard: bool = False  # kernels have WireGuard; it needs ``frames``, ``sleeve`` and a ``password``
    without_kernel_relays: tuple[int, ...] = ()  # they neither use nor offer kernel relays
    readdressed: tuple[int, ...] = ()  # a host is listed once for each change of its IPv4 address

    def addresses(self, number: int, families: str = "46") -> tuple[str, ...]:
        """The addresses of host ``number`` with these IP versions: "4", "6" or "46"."""
        own_families = "6" if number in self.ipv6 else "4"
        if number in self.both:
            own_families = "46"
        by_family = {"4": self._ipv4(number)[0], "6": f"fd00::{number:x}"}
        return tuple(by_family[family] for family in own_families if family in families)

    def interfaces(self, number: int) -> list[Interface]:
        """The addresses of host ``number`` as it sees them, with their subnets."""
        return [
            ip_interface((without_site(ip), 64 if is_ipv6(ip) else self._ipv4(number)[1]))
            for ip in self.addresses(number)
        ]

    def _ipv4(self, number: int) -> tuple[str, int]:
        """The underlay address of host ``number``, and its prefix length.

        Behind NAT, the address ends in its site's number, as in "192.168.1.2@3", because sites may have the
        same subnet. Only the simulator sees that suffix, and ``without_site`` removes it.
        """
        for index, site in enumerate(self.sites, 1):
            if site.subnet and number in site.hosts:
                subnet = IPv4Network(site.subnet)
                # Each change of address moves a host past all hosts of its site, to an unused address.
                position = site.hosts.index(number) + len(site.hosts) * self.readdressed.count(number)
                address = subnet[2 + position]  # hosts begin at .2
                ip = f"{address}@{index}" if site.kind else str(address)
                return ip, subnet.prefixlen
        return ip_of(number), 8

    def target(self, number: int) -> str:
        """How other hosts dial host ``number``: by its address, or by its name if any host has IPv6."""
        return f"h{number}" if self.ipv6 or self.both else without_site(self._ipv4(number)[0])

    def paths(self, one: int, other: int) -> list[tuple[str, str]]:
        """The (source, destination) addresses from ``one`` to ``other``, for each common IP version."""
        by_family = ((self.addresses(one, family), self.addresses(other, family)) for family in "46")
        return [(source[0], target[0]) for source, target in by_family if source and target]

    def bootstrap(self, number: int) -> Bootstrap:
        """How host ``number`` receives its part of the address range."""
        if number in self.observers:
            return Observer()
        if self.seeds:
            return Seed(tuple(map(name_of, self.seeds)))
        return Consensus(self.quorum_of)


def name_of(number: int, life: int = 0) -> PeerName:
    """The peer ID of host ``number``. A host that loses its disk gets a new ID, with a higher ``life``."""
    return PeerName((life << _NUMBER_BITS) + number)


def host_of(name: PeerName) -> int:
    """The number of the host with this peer ID."""
    return int(name) & ((1 << _NUMBER_BITS) - 1)


def ip_of(number: int) -> str:
    """The IPv4 address of host ``number``."""
    return f"10.0.{number // 250}.{number % 250 + 1}"


def outside_of(site: int) -> str:
    """The outside address of the router of a site, counted from 1."""
    return f"198.51.{site // 250}.{site % 250 + 1}"
