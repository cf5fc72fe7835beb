"""The traffic that the chains of other firewalls must accept. ``chain_policy`` places the rules."""

from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import NamedTuple

from tulle.host.firewall.marks import BRIDGED, FOR_HOST, OTHER_BRIDGE, PUBLISHED, ROUTED
from tulle.host.firewall.ruleset import FirewallConfig, Wanted

MARK = "tulle: "
"""The beginning of the comments of tulle's rules in chains of other processes."""
LAST = f"{MARK}published to "
"""The beginning of the comment of the rule that comes last."""
PODS = f"{MARK}pods: "
"""The same for the rules of a Kubernetes node. kube-proxy and policy controllers must see packets first."""


class Accept(NamedTuple):
    """An accept rule, for nftables or iptables. Its ``comment`` identifies it, also for other versions.

    ``negated``: it matches the packets that do not have the ``mark``.
    """

    comment: str
    incoming: str = ""
    outgoing: str = ""
    destination: IPv4Network | None = None
    mark: int | None = None
    negated: bool = False


@dataclass(frozen=True, slots=True)
class AcceptedTraffic:
    """Traffic within ``bridge``, to and from ``exposed`` networks, and if ``routed``, packets with a mark."""

    bridge: str
    exposed: tuple[IPv4Network, ...] = ()
    routed: bool = False
    has_pods: bool = False

    @classmethod
    def of(cls, config: FirewallConfig, wanted: Wanted) -> "AcceptedTraffic":
        """The traffic that tulle's own table accepts."""
        networks = {exposed.address.network for exposed in wanted.exposed}
        forwards = bool(wanted.routed.networks) or wanted.publishes or wanted.has_clients
        routed = config.gateway is not None and forwards
        return cls(config.bridge, tuple(sorted(networks)), routed, config.has_pods)

    def rules(self, hook: str, only_ipv6: bool = False) -> list[Accept]:
        """The rules for a chain with this netfilter hook."""
        if hook == "forward":
            return self._forward_rules(() if only_ipv6 else self.exposed)
        if hook == "prerouting":
            return [Accept(f"{MARK}bridged by {self.bridge}", mark=BRIDGED)]
        direction = "in" if hook == "input" else "out"
        return [Accept(f"{MARK}let {direction} for {self.bridge}", mark=FOR_HOST)]

    def _forward_rules(self, exposed: tuple[IPv4Network, ...]) -> list[Accept]:
        bridge = self.bridge
        if self.has_pods:
            return [Accept(f"{PODS}out", incoming=bridge), Accept(f"{PODS}in", outgoing=bridge)]
        rules = [Accept(f"{MARK}within {bridge}", incoming=bridge, outgoing=bridge)]
        if exposed:
            rules.append(Accept(f"{MARK}out of {bridge}", incoming=bridge, mark=OTHER_BRIDGE, negated=True))
        rules += [
            Accept(f"{MARK}into {subnet}", outgoing=bridge, destination=subnet, mark=PUBLISHED, negated=True)
            for subnet in exposed
        ]
        if self.routed:
            rules += [
                Accept(f"{MARK}routed from {bridge}", incoming=bridge, mark=ROUTED),
                Accept(f"{MARK}routed to {bridge}", outgoing=bridge, mark=ROUTED),
                Accept(f"{LAST}{bridge}", outgoing=bridge, mark=PUBLISHED),
            ]
        return rules
