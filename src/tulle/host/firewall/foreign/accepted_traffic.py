"""Builds the accept rules that other firewalls' chains need for tulle. ``chain_policy`` decides where they
go.

tulle's own table has already checked most of these packets, and has marked the packets that it accepts:
``FOR_HOST`` for the host itself, ``ROUTED`` for egress and its replies, ``PUBLISHED`` for published ports,
and ``BRIDGED`` between containers. So most rules only match a mark.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network

from tulle.datapath.wireguard import INSIDE
from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import collapsed
from tulle.host.firewall.foreign.foreign_rules import (
    COMMENT_PREFIX,
    Condition,
    Field,
    ForeignRule,
    Mark,
    Verdict,
    addresses,
)
from tulle.host.firewall.foreign.reverse_path import Source
from tulle.host.firewall.ruleset import FirewallConfig, Wanted
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.ipv6 import PREFIX


@dataclass(frozen=True, slots=True)
class AcceptedTraffic:
    """The kinds of traffic that tulle has on this host. The methods return the accept rules for them.

    Their ``hook`` and ``family`` describe the other firewall's base chain, such as "forward" and "ip6". The
    ``internal`` rules go to the start of that chain, and the ``external`` rules before a deny.
    """

    bridge: str
    exposed: tuple[IPv4Network, ...] = ()  # the subnets in which the host has an address (``daemon expose``)
    routed: bool = False  # the host forwards for containers: egress, published ports or VPN clients
    has_pods: bool = False  # this host is a Kubernetes node
    wireguard: str = ""  # the name of the WireGuard device, if there is one
    docker_ports: bool = False  # see ``after_docker_user``
    sources: tuple[Source, ...] = ()
    """The source subnets that need an exemption from other firewalls' reverse-path checks."""
    has_port_list: bool = False  # the administrator's allowlist decides who reaches the mesh port
    egress_lists: frozenset[str] = frozenset()  # the forward chains whose allowlists decide about egress

    @classmethod
    def of(cls, config: FirewallConfig, wanted: Wanted) -> AcceptedTraffic:
        """The traffic that tulle's own table accepts. ``config`` and ``wanted`` are that table's inputs."""
        networks = {exposed.address.network for exposed in wanted.exposed}
        has_egress = bool(wanted.routed.networks)
        forwards = has_egress or wanted.publishes or wanted.has_clients  # VPN clients
        can_be_gateway = config.gateway is not None
        routed = can_be_gateway and forwards
        exposed, sources = tuple(sorted(networks)), tuple(_sources(config, wanted))
        return cls(config.bridge, exposed, routed, config.has_pods, config.wireguard, sources=sources)

    def internal(self, hook: str, family: str) -> list[ForeignRule]:
        """The rules for packets that use only tulle's own interfaces, such as containers' DNS queries."""
        bridge = self.bridge
        if family == "bridge":
            field = Field.OUTGOING_BRIDGE if hook == "output" else Field.INCOMING_BRIDGE
            return [_accept(f"on {bridge}", Condition(field, (bridge,)))]
        if hook == "prerouting":
            return [_accept(f"bridged by {bridge}", _mark(marks.BRIDGED))]
        if hook == "forward":  # kube-proxy and policy controllers must see the packets of pods first
            return [] if self.has_pods else [_accept(f"within {bridge}", _from(bridge), _to(bridge))]
        links = filter(None, (bridge, self.wireguard))
        if hook == "input":
            return [_accept(f"from {link}", _from(link), _mark(marks.FOR_HOST)) for link in links]
        return [_accept(f"to {link}", _to(link), _mark(marks.FOR_HOST)) for link in links]

    def restored_marks(self) -> list[ForeignRule]:
        """The rules that go before a reverse-path check which looks up the route with the packet's mark.

        wg-quick copies the mark of each connection to its packets, so a packet from another machine can
        arrive at the check with ``ROUTED`` or ``PUBLISHED``. With these marks, the route back to that machine
        is the bridge, and the check fails. So these rules change the mark to ``AWAITS_ROUTING``, which is
        what ``Verdict.NONE`` means in tulle's rules.
        """
        if not self.routed or self.has_pods:
            return []
        # The pattern also matches the WireGuard device, whose name begins with the bridge's name.
        external = Condition(Field.INCOMING, (f"{self.bridge}*",), negated=True)
        return [
            ForeignRule((external, _mark(mark)), Verdict.NONE, comment=f"{COMMENT_PREFIX}restored mark")
            for mark in (marks.ROUTED, marks.PUBLISHED)
        ]

    def after_docker_user(self) -> list[ForeignRule]:
        """The rule that accepts packets for Docker's ``ports`` after the chain DOCKER-USER.

        Docker's own rule does not match them while ``docker_user`` has replaced their address.
        """
        return [_accept("Docker ports", _to(GWBRIDGE), _mark(marks.DOCKER_PORT))] if self.docker_ports else []

    def external(self, hook: str, family: str, chain: str) -> list[ForeignRule]:
        """The rules for packets from and to other machines. ``chain``: the full name of the base chain."""
        if family == "bridge" or hook == "prerouting" or (hook == "input" and self.has_port_list):
            return []
        if hook == "forward":
            exposed = () if family == "ip6" else self.exposed  # these are IPv4 subnets
            return self._forwarded(exposed, has_list=chain in self.egress_lists)
        direction = "in" if hook == "input" else "out"
        return [_accept(f"let {direction} for {self.bridge}", _mark(marks.FOR_HOST))]

    @property
    def published(self) -> ForeignRule:
        """The rule for external clients of published ports."""
        return _accept(f"published to {self.bridge}", _to(self.bridge), _mark(marks.PUBLISHED))

    def _forwarded(self, exposed: tuple[IPv4Network, ...], has_list: bool) -> list[ForeignRule]:
        """The rules for a forward chain. ``has_list``: this chain has an allowlist for egress.

        If any chain has such a list, tulle marks containers' requests ``LISTED_EGRESS`` instead of
        ``ROUTED``. Only the chains without a list accept that mark.
        """
        bridge, rules = self.bridge, []
        if self.has_pods:
            return [_accept("pods: out", _from(bridge)), _accept("pods: in", _to(bridge))]
        if self.egress_lists and not has_list:
            rules.append(_accept(f"egress from {bridge}", _from(bridge), _mark(marks.LISTED_EGRESS)))
        # An exposed host routes without marks. So these rules accept all packets, except those whose mark
        # leaves the decision to other rules: those of another bridge of this host, or the allowlist.
        if exposed:
            excepted = [marks.OTHER_BRIDGE, *([marks.LISTED_EGRESS] if has_list else ())]
            not_excepted = (_mark(mark, negated=True) for mark in excepted)
            rules.append(_accept(f"out of {bridge}", _from(bridge), *not_excepted))
        rules += [
            _accept(
                f"into {subnet}",
                _to(bridge),
                Condition(Field.DESTINATION, (addresses(subnet),)),
                _mark(marks.PUBLISHED, negated=True),
            )
            for subnet in exposed
        ]
        if self.routed:
            rules += [
                _accept(f"routed from {bridge}", _from(bridge), _mark(marks.ROUTED)),
                _accept(f"routed to {bridge}", _to(bridge), _mark(marks.ROUTED)),
                self.published,
            ]
        return rules


def _sources(config: FirewallConfig, wanted: Wanted) -> Iterator[Source]:
    """The sources for which reverse-path rules need an exception. Pods need none: a node has a route to them.
    VPN clients have addresses of container networks, but arrive through WireGuard."""
    if config.wireguard:
        yield Source(config.wireguard, INSIDE, is_tunnel=True)  # the hosts' addresses inside WireGuard
    if config.gateway is None or config.has_pods:
        return
    container_range = [] if config.gateway.inside is None else [config.gateway.inside]
    subnets = collapsed(wanted.routed.networks.union(container_range))
    vpn_link = config.wireguard if wanted.has_clients else ""
    for link in filter(None, (config.bridge, vpn_link)):
        yield from (Source(link, subnet) for subnet in subnets)
        yield Source(link, PREFIX)  # the containers' IPv6 addresses


def _accept(comment: str, *conditions: Condition) -> ForeignRule:
    return ForeignRule(conditions, Verdict.ACCEPT, comment=COMMENT_PREFIX + comment)


def _from(interface: str) -> Condition:
    return Condition(Field.INCOMING, (interface,))


def _to(interface: str) -> Condition:
    return Condition(Field.OUTGOING, (interface,))


def _mark(value: int, negated: bool = False) -> Condition:
    return Condition(Field.MARK, (Mark(value, marks.MASK),), negated)
