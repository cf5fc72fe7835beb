"""Decides which settings tulle needs in a firewalld that protects its nftables table
(``NftablesTableOwner=yes``).

tulle cannot add accept rules to such a table, so it changes firewalld's configuration instead:

- tulle's interfaces join the zone ``trusted``. tulle's own table filters what arrives on them.
- Rich rules open tulle's ports in the default zone, unless the administrator may have restricted them.

``plan`` returns these changes, and ``firewalld_api`` makes them. They affect only the runtime configuration,
so the reconciler repeats them after firewalld reloads.

Rules appear in two forms. ``Settings`` has the text of rich rules, as firewalld's API lists them. A
``PortRule`` is a rule in firewalld's nftables table (``ProtectedTable``) that matches destination ports.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import NamedTuple

from tulle.host.firewall.foreign.nft_rules import chain_name
from tulle.host.firewall.foreign.protected_tables import (
    PortRule,
    ProtectedTable,
    includes,
    interfaces_of,
    ports_of_chain,
)
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.nftables.nfnetlink import FAMILIES

TABLE = FAMILIES["inet"], "firewalld"
TRUSTED = "trusted"
OWN_RULE = 'rule priority="26783" '
"""The beginning of tulle's rich rules. The priority identifies them, and puts them last in their zone."""


class Zone(NamedTuple):
    """The runtime settings of a zone."""

    target: str = "default"  # firewalld's verdict for packets that match no rule
    interfaces: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    rules: tuple[str, ...] = ()  # its rich rules


@dataclass(frozen=True, slots=True)
class Settings:
    """firewalld's runtime settings, as far as they concern tulle."""

    default: str  # the name of the default zone
    zones: Mapping[str, Zone]  # the default zone and the other active zones
    policy_rules: tuple[str, ...] = ()  # the rich rules of the policies for traffic to this host
    local: Collection[str | IPv4Network | IPv6Network] = ()
    """The names and subnets of the bridges for this host's containers and virtual machines."""
    egress_zones: Collection[str] = ()  # the destination zones of all active policies


class Change(NamedTuple):
    """A D-Bus call that adds an interface or a rich rule to a zone, or removes it."""

    method: str
    zone: str
    value: str


class Plan(NamedTuple):
    """The ``changes`` that firewalld needs.

    ``obstacle``: if the mesh port is closed and tulle must not open it, the reason; otherwise "".
    """

    changes: list[Change]
    obstacle: str = ""


def plan(settings: Settings, table: ProtectedTable, config: FirewallConfig) -> Plan:
    """Decide what to change in firewalld. The administrator's decisions take precedence:

    - An interface that already has a zone stays there.
    - A port that already has a rule is left alone.
    - No port is opened if a rule is specifically for one of tulle's ports, or if firewalld treats some
      senders differently from others. The administrator then chooses which hosts may connect.
    """
    in_a_zone = {interface for zone in settings.zones.values() for interface in zone.interfaces}
    changes = [Change("addInterface", TRUSTED, name) for name in _interfaces(config) if name not in in_a_zone]
    ports = _ports(config)
    admin_rules = _administrator_rules(settings, table, config)
    # ``closed`` are tulle's ports that no rule of the administrator covers.
    closed = [port for port in ports if not any(rule.matches(*port) for rule in admin_rules)]
    if settings.zones[settings.default].target == "ACCEPT":
        closed = []
    restriction = _restriction(settings, config)
    if any(_is_for_tulle(rule, config) for rule in admin_rules):
        restriction = "firewalld has rules for only some of tulle's ports"
    accepts = [f"{OWN_RULE}{_accept(*port)}" for port in closed]
    # ``wanted`` and ``actual`` are pairs of a zone and one of tulle's rich rules.
    wanted = [] if restriction else [(settings.default, rule) for rule in accepts]
    actual = own_rules(settings)
    changes += [Change("addRichRule", *rule) for rule in wanted if rule not in actual]
    changes += [Change("removeRichRule", *rule) for rule in actual if rule not in wanted]
    is_mesh_port_closed = any(number == config.port for number, _ in closed)
    return Plan(changes, obstacle=restriction if is_mesh_port_closed else "")


def _ports(config: FirewallConfig) -> list[tuple[int, str]]:
    """The ports of the mesh, the sleeve and the kernel's tunnels."""
    return [(config.port, "tcp"), (config.port, "udp"), (config.port + 1, "udp")]


def _accept(port: int, protocol: str) -> str:
    return f'port port="{port}" protocol="{protocol}" accept'


def _administrator_rules(settings: Settings, table: ProtectedTable, config: FirewallConfig) -> list[PortRule]:
    """The administrator's rules that match a destination port, and apply to packets from other hosts.

    The default zone's drop and log rules are left out. Otherwise a ban of one address would count as a rule
    for the port, and tulle would leave the port closed for all hosts. The bans still apply, because they
    precede tulle's rules.
    """
    zones = settings.default, *_external_zones(settings, config)
    # firewalld keeps the input rules of a zone in the chains filter_IN_ZONE_allow, _deny, _log, _post etc.
    chains = tuple(f"filter_IN_{name}_" for name in (*zones, "policy"))
    own = Counter(  # tulle's rich rules, as they appear in firewalld's nftables table
        PortRule(f"filter_IN_{zone}_post", protocol, (range(port, port + 1),))
        for zone, rule in own_rules(settings)
        for port, protocol in _ports(config)
        if rule.endswith(_accept(port, protocol))
    )
    ignored = f"filter_IN_{settings.default}_deny", f"filter_IN_{settings.default}_log"
    rules = Counter(table.ports) - own  # counted, so an equal rule of the administrator remains
    return [rule for rule in rules if rule.chain.startswith(chains) and rule.chain not in ignored]


def _is_for_tulle(rule: PortRule, config: FirewallConfig) -> bool:
    """Whether a rule specifies tulle's ports, and not a range that happens to contain them."""
    own = range(config.port, config.port + 2)  # the mesh port and the VXLAN port
    return any(own.start <= span.start and span.stop <= own.stop for span in rule.ports)


def _external_zones(settings: Settings, config: FirewallConfig) -> list[str]:
    """The zones besides the default zone that apply to some other machines."""
    local = [*settings.local, *_interfaces(config)]
    return [
        name
        for name, zone in settings.zones.items()
        if name != settings.default
        and not all(_is_local(sender, local) for sender in (*zone.interfaces, *zone.sources))
    ]


def _interfaces(config: FirewallConfig) -> list[str]:
    return list(filter(None, (config.bridge, config.wireguard)))


def own_rules(settings: Settings) -> list[tuple[str, str]]:
    """tulle's rich rules, each with its zone."""
    return [
        (name, rule)
        for name, zone in settings.zones.items()
        for rule in zone.rules
        if rule.startswith(OWN_RULE)
    ]


def _restriction(settings: Settings, config: FirewallConfig) -> str:
    """How an administrator has restricted who may connect to this host; "" if not at all."""
    default = settings.zones[settings.default]
    if default.target != "default":  # the zone has another verdict than firewalld's default, such as DROP
        return f"the default zone {settings.default} refuses connections"
    if zones := _external_zones(settings, config):
        return f"the zone {zones[0]} is in use"
    if any(map(_accepts_a_source, (*default.rules, *settings.policy_rules))):
        return "a rich rule accepts certain sources"
    return ""


def _is_local(sender: str, local: Iterable[str | IPv4Network | IPv6Network]) -> bool:
    """Whether an interface or a source of a zone stands for containers or virtual machines of this host."""
    try:
        return ip_network(sender, strict=False) in local
    except ValueError:
        return sender in local


def _accepts_a_source(rule: str) -> bool:
    """Whether a rich rule accepts some sources at any port."""
    words = set(rule.split())
    return {"source", "accept"} <= words and not words & {"port", "service", "icmp-type"}


def rejects_forwarding(settings: Settings, bridge: str) -> str:
    """Check whether firewalld rejects forwarding to the bridge because no policy covers the bridge's zone.

    Returns that zone if so, and otherwise "".

    Only a policy permits forwarding between zones. A new policy needs a reload, which would discard the
    runtime settings of the administrator and of other software, so tulle creates none.
    """
    zone = next((name for name, zone in settings.zones.items() if bridge in zone.interfaces), TRUSTED)
    is_accepted = zone == settings.default or settings.zones[settings.default].target == "ACCEPT"
    return "" if is_accepted or zone in settings.egress_zones else zone


def rejects_containers(bridge: str, default_denies: Collection[str]) -> bool:
    """Whether the bridge has no zone, and the default zone rejects connections to this host.

    This can happen if firewalld's table is unprotected. tulle then leaves the zones alone, and its accept
    rules do not cover containers' connections to the host's services.

    ``default_denies``: the input chains of all tables that drop the packets which no rule accepts. Blocking.
    Raises OSError.
    """
    has_zone = includes(interfaces_of(*TABLE), bridge)
    return not has_zone and chain_name(*TABLE, "filter_INPUT") in default_denies


def strict_forward_ports() -> list[range] | None:
    """With StrictForwardPorts=yes, the only ports whose DNAT firewalld accepts; otherwise None.

    Blocking. Raises OSError.
    """
    return ports_of_chain(*TABLE, "filter_FORWARD_dnat")
