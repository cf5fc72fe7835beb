"""The nftables rules in a container for the redirect of its Docker ``ports`` (see ``port_redirect``).

Docker forwards published ports to the container's address on docker_gwbridge. These rules translate that
destination to the container's tulle address, and drop all other traffic from docker_gwbridge. All functions
must be called in a thread that is in the container.

``redirect.address`` is the container's address on docker_gwbridge, and ``redirect.gateway`` the host's
address there. A rule is a tuple of its chain, its comment and its expressions.
"""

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
    """Whether the rules exist. The table alone does not show that: a flushed table leaves all ports open."""
    with NftSocket() as kernel:
        return _FIRST_RULE in map(comment_of, kernel.rules(FAMILIES["ip"], TABLE))


def _inbound_rules(
    redirect: Redirect, subnet: IPv4Network, own: IPv4Address, ports: PortRanges
) -> Iterator[nft.Rule]:
    """Translate connections to ``ports`` to the tulle address ``own``, and drop everything else.

    Other containers in the ``subnet`` of docker_gwbridge, such as those of swarm overlays, may not connect at
    all, because they would bypass the allow rules. Docker stops them only if the bridge has
    ``enable_icc=false``.
    """
    to_published = match(field("ip", "daddr"), str(IPv4Address(redirect.address)))
    source = field("ip", "saddr")
    from_other_container = [
        match(source, prefix(subnet)),
        match(source, str(IPv4Address(redirect.gateway)), "!="),
    ]
    yield _PREROUTING.name, _FIRST_RULE, [to_published, *from_other_container, DROP]
    dnat = {"dnat": {"family": "ip", "addr": str(own)}}
    for protocol, first, last in ports:
        to_port = [match(meta("l4proto"), protocol), match(field("th", "dport"), {"range": [first, last]})]
        yield _PREROUTING.name, "Docker's ports", [to_published, *to_port, dnat]
    yield _PREROUTING.name, "other ports", [to_published, DROP]
    yield _PREROUTING.name, "other addresses and groups", [match(meta("iif"), redirect.gwbridge_if), DROP]


def write(redirect: Redirect, subnet: IPv4Network, endpoint: Endpoint, ports: PortRanges) -> None:
    """Replace the rules. ``subnet`` is the subnet of docker_gwbridge.

    As on a bridge network, clients on the host appear to come from the network's gateway address.
    """
    own = endpoint.addresses[0].ip
    rules = list(_inbound_rules(redirect, subnet, own, ports))
    if (host_address := endpoint.network.host_address) is not None:
        from_host = match(field("ip", "saddr"), str(IPv4Address(redirect.gateway)))
        snat = {"snat": {"family": "ip", "addr": str(host_address)}}
        rules.append((_INPUT.name, "local clients", [from_host, snat]))
    # Delete only an existing table: a deletion waits for an RCU grace period, which delays the container.
    removal = nft.removal(TABLE, "ip") if nft.exists(TABLE, "ip") else []
    contents = nft.contents(TABLE, [_PREROUTING, _INPUT], rules, family="ip")
    nft.apply_here([*removal, nft.table("add", TABLE, "ip"), *contents])


def remove() -> None:
    if nft.exists(TABLE, "ip"):
        nft.apply_here(nft.removal(TABLE, "ip"))
