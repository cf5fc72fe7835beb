"""Removes the DNS redirection of version 0.1, which was on the host instead of inside the containers."""

from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.host.reconcile.routing_rules import RoutingRules, Rule


def remove_dns_redirect(bridge: str) -> None:
    """Remove the table and the routing rule that a killed daemon has left. Blocking."""
    nft.apply_here(nft.removal(f"{bridge}-docker-dns", "ip"))
    with Rtnl() as rtnl:
        RoutingRules((Rule(None, mark=0x74756C),), 0).remove(rtnl)
