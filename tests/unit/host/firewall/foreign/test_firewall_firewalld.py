"""What tulle asks of firewalld, and what it leaves to an administrator."""

from ipaddress import IPv4Network

import pytest

from tulle.host.firewall.foreign.firewalld import Change, Settings, Zone, plan, rejects_forwarding
from tulle.host.firewall.foreign.protected_tables import PortRule, ProtectedTable
from tulle.host.firewall.ruleset import FirewallConfig

CONFIG = FirewallConfig("tulle", wireguard="tulle-wg")
PORTS = (6783, "tcp"), (6783, "udp"), (6784, "udp")
RULES = tuple(f'rule priority="26783" port port="{port}" protocol="{kind}" accept' for port, kind in PORTS)
OWN_PORTS = [PortRule("filter_IN_public_post", kind, (range(port, port + 1),)) for port, kind in PORTS]
TRUSTED = Zone("ACCEPT", ("tulle", "tulle-wg"))
LOCAL = "docker0", IPv4Network("10.88.0.0/16")
FROM_OFFICE = 'rule family="ipv4" source address="10.0.0.0/24"'


def opened(first: int, last: int, protocol: str, zone: str = "public") -> PortRule:
    return PortRule(f"filter_IN_{zone}_allow", protocol, (range(first, last + 1),))


def table(*rules: PortRule) -> ProtectedTable:
    return ProtectedTable(frozenset(), (opened(22, 22, "tcp"), *rules), ())


def test_as_installed_it_gets_the_interfaces_and_the_ports_once() -> None:
    assert plan(Settings("public", {"public": Zone()}), table(), CONFIG) == (
        [
            *(Change("addInterface", "trusted", name) for name in TRUSTED.interfaces),
            *(Change("addRichRule", "public", rule) for rule in RULES),
        ],
        "",
    )
    after = Settings("public", {"public": Zone(rules=RULES), "trusted": TRUSTED})
    assert plan(after, table(*OWN_PORTS), CONFIG) == ([], "")


def test_a_rule_of_an_administrator_for_one_port_replaces_all_of_tulle() -> None:
    settings = Settings("public", {"public": Zone(rules=RULES), "trusted": TRUSTED})
    removals = [Change("removeRichRule", "public", rule) for rule in RULES]
    assert plan(settings, table(*OWN_PORTS, opened(6783, 6783, "tcp")), CONFIG) == (
        removals,
        "firewalld has rules for only some of tulle's ports",
    )


def test_an_interface_stays_in_its_zone() -> None:
    settings = Settings("public", {"public": Zone(), "work": Zone(interfaces=TRUSTED.interfaces)})
    assert {change.method for change in plan(settings, table(), CONFIG).changes} == {"addRichRule"}


@pytest.mark.parametrize(
    ("zones", "opens"),
    [
        ({"public": Zone(interfaces=("eth0",))}, True),
        ({"docker": Zone("ACCEPT", ("docker0",))}, True),
        ({"trusted": TRUSTED._replace(sources=("10.88.0.0/16",))}, True),
        ({"public": Zone(rules=(f"{FROM_OFFICE} reject", f'{FROM_OFFICE} service name="ssh" accept'))}, True),
        ({"public": Zone("DROP")}, False),
        ({"public": Zone(rules=(f"{FROM_OFFICE} accept",))}, False),
        ({"trusted": TRUSTED._replace(sources=("10.0.0.0/24",))}, False),
        ({"trusted": TRUSTED._replace(sources=("ipset:hosts",))}, False),
        ({"internal": Zone(interfaces=("eth1",))}, False),
    ],
)
def test_the_ports_stay_closed_where_senders_are_restricted(zones: dict[str, Zone], opens: bool) -> None:
    settings = Settings("public", {"public": Zone(), "trusted": TRUSTED, **zones}, local=LOCAL)
    changes, obstacle = plan(settings, table(), CONFIG)
    assert (bool(changes), bool(obstacle)) == (opens, not opens)
    assert plan(settings, table(opened(6783, 6783, "tcp"), opened(6783, 6784, "udp")), CONFIG) == ([], ""), (
        "the remedy ends the report"
    )


@pytest.mark.parametrize(
    ("rule", "added"),
    [
        (opened(5000, 7000, "udp"), RULES[:1]),
        (opened(5000, 7000, "tcp"), RULES[1:]),
        (opened(5000, 7000, "other"), RULES),
        (opened(5000, 7000, "tcp", "docker"), RULES),
        (opened(6783, 6783, "tcp", "unused"), RULES),
    ],
)
def test_a_rule_for_another_protocol_or_zone_closes_no_port(rule: PortRule, added: tuple[str, ...]) -> None:
    zones = {"public": Zone(), "trusted": TRUSTED, "docker": Zone("ACCEPT", ("docker0",))}
    changes, obstacle = plan(Settings("public", zones, local=LOCAL), table(rule), CONFIG)
    assert (tuple(change.value for change in changes), obstacle) == (added, "")


def test_forwarding_to_the_bridge_needs_a_policy() -> None:
    zones = {"public": Zone(), "trusted": TRUSTED}
    assert rejects_forwarding(Settings("public", zones, egress_zones={"docker"}), "tulle") == "trusted"
    assert not rejects_forwarding(Settings("public", zones, egress_zones={"trusted"}), "tulle")
    assert not rejects_forwarding(Settings("trusted", zones), "tulle")


@pytest.mark.parametrize("ports", [range(6783, 6784), range(1 << 16)])
def test_a_ban_does_not_close_the_ports_for_other_hosts(ports: range) -> None:
    """fail2ban's rich rules have a port or all ports."""
    settings = Settings("public", {"public": Zone(rules=RULES), "trusted": TRUSTED})
    ban = [PortRule(f"filter_IN_public_{chain}", "tcp", (ports,)) for chain in ("log", "deny")]
    assert plan(settings, table(*OWN_PORTS, *ban), CONFIG) == ([], "")
