"""The nftables rules that give connections to Docker's ``ports`` the container's tulle address, and drop all
other traffic from docker_gwbridge (``port_redirect``). The calling thread is in the container."""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network

from tulle.host.containers.port_redirect_plan import Redirect
from tulle.host.containers.reply_exemptions import TABLE
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import DROP, field, match, meta, prefix
from tulle.host.nftables.nfnetlink import FAMILIES, NftSocket, comment_of
from tulle.networks.endpoints import Endpoint
from tulle.networks.port_ranges import PortRanges

_PREROUTING = nft.Chain("prerouting", "prerouting", "nat", -90)
"""After the container's own NAT rules, because a connection is translated only once."""
_INPUT = nft.Chain("input", "input", "nat", 110)
_FIRST_RULE = "other containers"
"""The comment that ``exist`` looks for."""


def exist() -> bool:
    """A flushed table still exists, and leaves all ports open."""
    with NftSocket() as kernel:
        return _FIRST_RULE in map(comment_of, kernel.rules(FAMILIES["ip"], TABLE))


def _inbound_rules(
    redirect: Redirect, subnet: IPv4Network, own: IPv4Address, ports: PortRanges
) -> Iterator[nft.Rule]:
    """No allow rule applies on docker_gwbridge, so only the host may connect there, and only to ``ports``.

    Without Docker's ``enable_icc=false``, the containers of swarm overlays in that ``subnet`` could too.
    """
    to_published = match(field("ip", "daddr"), str(IPv4Address(redirect.address)))
    source = field("ip", "saddr")
    from_neighbour = [match(source, prefix(subnet)), match(source, str(IPv4Address(redirect.gateway)), "!=")]
    yield _PREROUTING.name, _FIRST_RULE, [to_published, *from_neighbour, DROP]
    dnat = {"dnat": {"family": "ip", "addr": str(own)}}
    for protocol, first, last in ports:
        to_port = [match(meta("l4proto"), protocol), match(field("th", "dport"), {"range": [first, last]})]
        yield _PREROUTING.name, "Docker's ports", [to_published, *to_port, dnat]
    yield _PREROUTING.name, "other ports", [to_published, DROP]
    yield _PREROUTING.name, "other addresses and groups", [match(meta("iif"), redirect.gwbridge_if), DROP]


def write(redirect: Redirect, subnet: IPv4Network, endpoint: Endpoint, ports: PortRanges) -> None:
    """Let sockets see only the tulle address, and local clients as the network's gateway, as on a bridge."""
    own = endpoint.addresses[0].ip
    rules = list(_inbound_rules(redirect, subnet, own, ports))
    if (host_address := endpoint.network.host_address) is not None:
        from_host = match(field("ip", "saddr"), str(IPv4Address(redirect.gateway)))
        snat = {"snat": {"family": "ip", "addr": str(host_address)}}
        rules.append((_INPUT.name, "local clients", [from_host, snat]))
    # After a deletion, the kernel waits for an RCU grace period, and with it the container's start.
    removal = nft.removal(TABLE, "ip") if nft.exists(TABLE, "ip") else []
    contents = nft.contents(TABLE, [_PREROUTING, _INPUT], rules, family="ip")
    nft.apply_here([*removal, nft.table("add", TABLE, "ip"), *contents])


def remove() -> None:
    if nft.exists(TABLE, "ip"):
        nft.apply_here(nft.removal(TABLE, "ip"))
