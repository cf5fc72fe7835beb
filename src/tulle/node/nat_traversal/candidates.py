"""Chooses the candidate addresses for NAT traversal: which of our addresses to announce, and which of a
peer's to try.

This host sends some packets to each address that a peer announces. So the number of addresses is limited, and
these are never used:

- Multicast, broadcast, loopback and link-local addresses.
- Container addresses.
- Addresses in the subnet of one of our tunnel interfaces, such as a VPN.

Our floating addresses, which may move to another host as with keepalived, are not announced.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.mesh.peer_addresses import is_ipv6
from tulle.networks.ipv6 import PREFIX
from tulle.node.nat_traversal.path_offers import Candidate, Origin
from tulle.node.reach import Interface, Reach

_BROADCAST = IPv4Address("255.255.255.255")
MAX_LOCAL = 4
"""How many addresses of our interfaces are announced, for each IP version."""
MAX_SEEN = 4
"""How many of the addresses at which peers see us are announced, for each IP version."""


class LocalAddresses:
    """This host's addresses, from its interfaces and as other peers see them from outside a NAT.

    ``port``: the mesh port. ``overlay``: the containers' address range, if known.
    """

    def __init__(self, port: int, overlay: IPv4Network | None) -> None:
        self._port = port
        self._overlay = overlay
        self._local: tuple[Interface, ...] = ()  # our usable addresses with their subnets, floating or not
        self._tunnels: tuple[Interface, ...] = ()  # the addresses of our tunnel interfaces, with subnets
        self._floating: frozenset[str] = frozenset()
        self._seen: tuple[UdpAddress, ...] = ()  # as peers see us

    def set_local(self, interfaces: Mapping[Interface, Reach]) -> bool:
        """Set our addresses, the most useful first. Returns whether ``candidates`` has changed."""
        before = self.candidates()
        self._tunnels = tuple(address for address, reach in interfaces.items() if reach is Reach.TUNNEL)
        self._floating = frozenset(str(at.ip) for at, reach in interfaces.items() if reach is Reach.FLOATING)
        self._local = tuple(interface for interface in interfaces if self._is_usable(interface.ip))
        return self.candidates() != before

    def set_seen(self, endpoints: Iterable[UdpAddress]) -> bool:
        """Set the addresses at which other peers see us. Returns whether ``candidates`` has changed."""
        seen = tuple(sorted(set(endpoints)))
        if seen == self._seen:
            return False
        before = self.candidates()
        self._seen = seen
        return self.candidates() != before

    def candidates(self) -> tuple[Candidate, ...]:
        """The addresses to announce to a peer."""
        local = self._choose([UdpAddress(str(address.ip), self._port) for address in self._local], MAX_LOCAL)
        outside = [at for at in self._seen if self._is_usable(ip_address(at.ip)) and at not in local]
        seen = self._choose(outside, MAX_SEEN)
        return (
            *(Candidate(Origin.LOCAL, endpoint) for endpoint in local),
            *(Candidate(Origin.SEEN, endpoint) for endpoint in seen),
        )

    def valid_candidates(self, announced: Sequence[Candidate]) -> tuple[Candidate, ...]:
        """The addresses to try, of those that a peer has announced."""
        return tuple(dict.fromkeys(candidate for candidate in announced if self._may_try(candidate.endpoint)))

    def _may_try(self, endpoint: UdpAddress) -> bool:
        """It must have an IP version that we announce, and not be our own or our broadcast address."""
        ip = ip_address(endpoint.ip)
        ours = any(ip in (address.ip, address.network.broadcast_address) for address in self._local)
        own_versions = {6 if is_ipv6(own.endpoint.ip) else 4 for own in self.candidates()}
        return endpoint.port != 0 and ip.version in own_versions and self._is_usable(ip) and not ours

    def _is_usable(self, ip: IPv4Address | IPv6Address) -> bool:
        """Whether this is the address of a single host outside of the overlay network and of tunnels.

        It may be reserved: some clouds use 240.0.0.0/4.
        """
        no_single_host = ip.is_multicast or ip.is_loopback or ip.is_link_local or ip == _BROADCAST
        is_unspecified = int(ip) < (1 << 24)  # 0.0.0.0/8
        # ``PREFIX`` has the IPv6 addresses of containers.
        of_container = ip in PREFIX or (self._overlay is not None and ip in self._overlay)
        in_tunnel = any(ip in address.network for address in self._tunnels)
        return not (no_single_host or is_unspecified or of_container or in_tunnel)

    def _choose(self, endpoints: Sequence[UdpAddress], limit: int) -> list[UdpAddress]:
        """The first endpoints of each IP version, without floating addresses."""
        fixed = [at for at in endpoints if at.ip not in self._floating]
        ipv4, ipv6 = [at for at in fixed if not is_ipv6(at.ip)], [at for at in fixed if is_ipv6(at.ip)]
        return ipv4[:limit] + ipv6[:limit]
