"""What tulle's tables open, with unusual settings and after a change that the kernel has refused."""

import errno
from ipaddress import IPv4Address, IPv4Network
from unittest.mock import patch

import pytest

from lab.namespace import Namespace
from lab.reach import ANSWERED, Echo, attempt, is_allowed
from netns.gateway_lab import CONFIG, Boxes, boxes, serve
from netns.hardening_lab import BACKEND, HERE
from netns.support import Run
from tulle.errors import UserError
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.firewall.other_bridges import route_to_other_bridges
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.host.firewall.resolver_port import FOR_HOST
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nft
from tulle.host.nftables.owned_table import OwnedTable
from tulle.host.reconcile.reconciler import Reconciler
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend

__all__ = ["boxes"]
pytestmark = pytest.mark.slow


@pytest.mark.gate
def test_the_usual_port_of_the_api_stays_behind_a_default_deny(
    host: Namespace, run: Run, boxes: Boxes
) -> None:
    """VXLAN has the same number, 6784, over UDP."""
    host.run("iptables-nft", "-P", "INPUT", "DROP")
    firewall = Firewall(CONFIG)

    async def start() -> None:
        await firewall.start()
        await firewall.stop()

    run(start())
    with Echo(host, 6783, 6784):
        assert is_allowed(boxes["outside"], HERE, 6783)
        assert attempt(boxes["outside"], HERE, 6784) != ANSWERED


@pytest.mark.parametrize("by_caller", [False, True])
def test_a_refused_change_is_repeated(host: Namespace, run: Run, by_caller: bool) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        refusing = patch.object(OwnedTable, "write", side_effect=OSError(errno.ENOMEM, "no memory"))
        with refusing, pytest.raises(UserError):
            await firewall.set_publishes(True)
        await (firewall.set_publishes(True) if by_caller else Reconciler([firewall]).check())
        await firewall.stop()

    run(scenario())
    assert "external clients" in host.run("nft", "list", "table", "inet", "tulle").stdout


@pytest.mark.parametrize("case", ["all IPv4 addresses", "a port without rules"])
def test_ports_are_published(run: Run, boxes: Boxes, case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def publish(firewall: Firewall) -> None:
        addresses = [IPv4Network("0.0.0.0/0")] if case == "all IPv4 addresses" else []
        table = PublishedPortsTable(firewall, "tulle", addresses)
        backends = frozenset({Backend(BACKEND, 80, ipv4_only=True)})
        ports = {Port("tcp", 8080): backends}
        if case == "a port without rules":
            monkeypatch.setattr(nft, "can_reject", lambda: False)
            await table.publish({**ports, Port("tcp", 8081, address="fd00::1"): backends}, {})
        await table.publish(ports, {})

    serve(run, during=publish)
    with Echo(boxes["back"], 80):
        assert is_allowed(boxes["outside"], HERE, 8080)


@pytest.mark.gate
@pytest.mark.parametrize(
    ("name", "port", "route", "is_uplink"),
    [
        ("br0", "eno1", "default nexthop via 172.18.0.2 nexthop via 172.18.0.3", True),
        ("br0", "eno1", "10.8.0.0/24 via 172.18.0.2", True),
        ("br-vpn", "veth0", "10.8.0.0/24 via 172.18.0.2", False),
        ("br-0123456789ab", "eno1", "10.8.0.0/24 via 172.18.0.2", False),
        ("virbr0", "eno1", "default via 172.18.0.2", True),
    ],
)
def test_which_bridges_are_uplinks(
    host: Namespace, name: str, port: str, route: str, is_uplink: bool
) -> None:
    """tulle accepts all egress to an uplink, so a route to a VPN container must not make its network one."""
    host.ip(f"link add {name} up type bridge", f"link add {port} master {name} type veth peer name far")
    host.ip(f"address add 172.18.0.1/24 dev {name}", f"route add {route}")
    assert host.inside(lambda: route_to_other_bridges("tulle")) == ((name,) if is_uplink else ())


def test_a_bogon_rule_blocks_the_hosts_queries_to_the_bridge_address(host: Namespace) -> None:
    """systemd-resolved then gets the loopback address."""
    host.run("sh", "-c", "iptables-nft -t mangle -A PREROUTING -s 169.254.0.0/16 -j DROP")
    firewalls = OtherFirewalls("tulle")
    host.inside(firewalls.read)
    assert "ip mangle PREROUTING" in firewalls.obstacles.to_local_server(DEFAULT_RESOLVER, 53)
    assert not firewalls.obstacles.to_local_server(IPv4Address(FOR_HOST), 53)
