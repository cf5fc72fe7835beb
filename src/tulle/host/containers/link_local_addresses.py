"""Keeps a container from using its IPv4 link-local addresses (``link_local_ips``) as its default source.

Docker adds them as a /16 (``linkLocalMask`` in moby 28's libnetwork/endpoint.go), which contains the default
gateway 169.254.53.53. The kernel prefers a source address in the gateway's subnet (``inet_select_addr``), so
DNS queries and outbound connections would come from an address that the host cannot reply to. Each address
therefore becomes a /32, and a route to the /16 keeps other containers' link-local addresses reachable.
"""

from ipaddress import IPv4Address, IPv4Interface

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Request, Rtnl
from tulle.networks.endpoints import Endpoint


def narrow(rtnl: Rtnl, index: int, endpoint: Endpoint, gateway: IPv4Address) -> list[Request]:
    """The netlink requests that turn the link-local addresses of a container's interface into /32.

    Each /32 is added before its /16 is deleted, so processes can bind the address at any time.
    """
    present = rtnl.ipv4_addresses(index)
    wide = [
        address for address in present if gateway in address.network and address not in endpoint.addresses
    ]
    if not wide:
        return []
    route = netlink.on_link_route(index, wide[0].network, yielding=True)
    return [
        *(netlink.add_address(index, IPv4Interface(address.ip)) for address in wide),
        netlink.extend_route(route, source=str(wide[0].ip)),
        *(netlink.delete_subnet_address(index, address) for address in reversed(wide)),
    ]
