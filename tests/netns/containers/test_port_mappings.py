"""The tables with the ports of a container."""

import asyncio
import json
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface

import pytest

from lab.namespace import Namespace
from netns.support import MAC, Run
from tulle.core.containers.port_mappings import PortMappings
from tulle.core.requests import Published
from tulle.host.containers.bridge import Bridge
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.veth import VethConfig
from tulle.host.firewall import published_ports
from tulle.host.firewall.table import Firewall, FirewallConfig
from tulle.host.firewall.tables import PUBLISHED, OwnTables
from tulle.host.netlink.conntrack import ConntrackEntry, forget_udp
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import encoder
from tulle.host.nftables.nfnetlink import NftSocket
from tulle.networks.endpoints import PODMAN, Container, Endpoint
from tulle.networks.network import SHARED
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend

WEB = Endpoint(
    Container("netns:web", "", "netns:web"),
    SHARED,
    (IPv4Interface("10.32.0.1/12"),),
    MAC,
    "eth0",
    "tl1",
    7,
    PODMAN,
    ipv6=True,
)


@pytest.mark.parametrize(("resolver", "families"), [(DEFAULT_RESOLVER, ["ip", "ip6"]), (None, ["ip"])])
def test_ports_are_published_where_replies_can_return(
    host: Namespace, run: Run, resolver: IPv4Address | None, families: list[str]
) -> None:
    """Over IPv6 only if the host is a gateway. Otherwise clients continue with IPv4 at once."""
    veths = Veths(VethConfig("tulle", "tulle0", resolver=resolver))
    veths.endpoints.put(WEB)
    published = PortMappings(veths, OwnTables())
    run(published.present(WEB, [Published(80, 8080)]))
    tables = [f"table {family} tulle-ports-tl1" for family in families]
    assert sorted(host.run("nft", "list", "tables").stdout.splitlines()) == sorted(tables)

    host.run("nft", "flush", "ruleset")
    again = PortMappings(veths, OwnTables())
    run(again.take_over({WEB.veth: [Published(80, 8080)]}))
    (difference,) = run(again.differences(True))
    run(difference.restore())
    assert run(again.differences(True)) == []
    own_tables = OwnTables()
    run(own_tables.start(takes_over=True))
    run(PortMappings(veths, own_tables).take_over({}))
    run(own_tables.owners_started())
    assert host.run("nft", "list", "tables").stdout == ""


@pytest.mark.parametrize("restart", [False, True])
def test_a_flushed_table_of_a_container_is_restored(host: Namespace, run: Run, restart: bool) -> None:
    veths = Veths(VethConfig("tulle", "tulle0", resolver=DEFAULT_RESOLVER))
    veths.endpoints.put(WEB)
    published = PortMappings(veths, OwnTables())
    run(published.present(WEB, [Published(80, 8080)]))
    if restart:
        published = PortMappings(veths, OwnTables())
        run(published.take_over({WEB.veth: [Published(80, 8080)]}))
    assert run(published.differences(True)) == []
    host.nft("flush chain ip6 tulle-ports-tl1 ports")
    assert run(published.differences(False)) == []
    (difference,) = run(published.differences(True))
    run(difference.restore())
    assert "dport 8080" in host.run("nft", "list", "table", "ip6", "tulle-ports-tl1").stdout


def test_no_ports_are_published_for_a_container_that_has_exited(host: Namespace, run: Run) -> None:
    """Its address may belong to another one soon, and clients of the ports would reach that."""
    veths = Veths(VethConfig("tulle", "tulle0"))
    veths.endpoints.put(WEB)
    published = PortMappings(veths, OwnTables())
    run(published.present(WEB, [Published(80, 8080)]))
    host.run("nft", "flush", "ruleset")
    (difference,) = run(published.differences(True))

    veths.endpoints.remove(WEB.veth)
    run(published.absent(WEB.veth))
    run(difference.restore())
    assert host.run("nft", "list", "tables").stdout == ""


def test_a_cancelled_start_leaves_no_ports(host: Namespace, run: Run) -> None:
    """Many ports, so that they are still being written."""
    veths = Veths(VethConfig("tulle", "tulle0"))
    veths.endpoints.put(WEB)
    published = PortMappings(veths, OwnTables())

    async def start_and_undo() -> None:
        start = asyncio.ensure_future(published.present(WEB, [Published(10_000, 20_000, range=300)]))
        await asyncio.sleep(0.01)
        start.cancel()
        await asyncio.wait({start})
        await published.absent(WEB.veth)
        await asyncio.get_running_loop().shutdown_default_executor()

    run(start_and_undo())
    assert host.run("nft", "list", "tables").stdout == ""


def test_published_ports_follow_the_address_of_a_container(host: Namespace, run: Run) -> None:
    """As after `tulle join`: the former address may belong to a container of another host."""
    veths = Veths(VethConfig("tulle", "tulle0"))
    veths.endpoints.put(WEB)
    published = PortMappings(veths, OwnTables())
    run(published.present(WEB, [Published(80, 8080)]))
    veths.endpoints.put(replace(WEB, addresses=(IPv4Interface("10.32.0.9/12"),)))
    (difference,) = run(published.differences(True))
    run(difference.restore())
    rules = host.run("nft", "list", "ruleset").stdout
    assert "10.32.0.9:80" in rules
    assert "10.32.0.1" not in rules


def send_to_closed_ports(host: Namespace, *veths: int) -> None:
    host.ip("link set lo up")
    host.nft("table ip others { chain out { type filter hook output priority 0; ct state new accept; }; }")
    with host.socket() as client:
        for port in veths:
            client.sendto(b"hello", ("127.0.0.1", port))


def tracked() -> list[int]:
    """The ports of the connections that the kernel knows."""
    found: list[int] = []

    def note(one: ConntrackEntry) -> bool:
        found.append(one.original.port)
        return False

    forget_udp(note)
    return found


def test_a_udp_client_that_came_before_the_container_is_forgotten(host: Namespace, run: Run) -> None:
    """So its next packet reaches the container."""
    send_to_closed_ports(host, 8080, 8081)
    veths = Veths(VethConfig("tulle", "tulle0"))
    run(PortMappings(veths, OwnTables()).present(WEB, [Published(80, 8080, protocol="udp")]))
    assert host.inside(tracked) == [8081]


def test_connections_may_end_while_they_are_forgotten(host: Namespace) -> None:
    def ends_first(one: ConntrackEntry) -> bool:
        forget_udp(lambda other: other == one)
        return True

    send_to_closed_ports(host, 8080, 8081)
    host.inside(lambda: forget_udp(ends_first))
    assert host.inside(tracked) == []


def test_a_kernel_that_cannot_look_for_sockets(
    host: Namespace, run: Run, bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(encoder._WITHOUT_DATA, "unknown", "unknown")
    monkeypatch.setattr(published_ports, "HAS_SOCKET", {"unknown": None})
    published = published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
    run(published.publish({Port("tcp", 80): frozenset({Backend(IPv4Address("10.32.0.1"), 80)})}, {}))
    assert "10.32.0.1:80" in host.run("nft", "list", "ruleset").stdout


def test_ports_of_all_hosts_that_end_during_a_repair_do_not_return(
    host: Namespace, run: Run, bridge: Bridge
) -> None:
    async def work() -> None:
        published = published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
        await published.publish({Port("tcp", 80): frozenset({Backend(IPv4Address("10.32.0.1"), 80)})}, {})
        await asyncio.to_thread(PUBLISHED.remove)
        (difference,) = await published.differences(True)
        await asyncio.gather(published.publish({}, {}), difference.restore())

    run(work())
    assert PUBLISHED.name not in host.run("nft", "list", "tables").stdout


def replicas(count: int) -> frozenset[Backend]:
    return frozenset(Backend(IPv4Address("10.32.0.1") + number, 80) for number in range(count))


def rules_of_ports(host: Namespace) -> dict[int, str]:
    """By their handles."""
    listed = json.loads(host.run("nft", "--json", "list", "table", "inet", PUBLISHED.name).stdout)
    rules = [one["rule"] for one in listed["nftables"] if "comment" in one.get("rule", ())]
    return {one["handle"]: f"{one['comment']} {one['expr']}" for one in rules}


@pytest.mark.parametrize("damaged", [False, True])
def test_a_change_replaces_only_the_rules_of_its_ports(
    host: Namespace, run: Run, bridge: Bridge, damaged: bool
) -> None:
    """Unless another process has changed the table: that must not become the state to keep."""
    stays, grows, ends, begins = (Port("tcp", number) for number in (8, 80, 81, 82))
    published, fresh = (
        published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
        for _ in range(2)
    )
    run(published.publish(dict.fromkeys((stays, grows, ends), replicas(2)), {}))
    before = rules_of_ports(host)
    kept = {handle: rule for handle, rule in before.items() if rule.startswith("port 8/")}
    if damaged:
        host.nft(f"replace rule inet {PUBLISHED.name} ports handle {min(kept)} counter")
    wanted = {stays: replicas(2), grows: replicas(3), begins: replicas(1)}
    run(published.publish(wanted, {}))
    after = rules_of_ports(host)
    assert damaged or {handle: after[handle] for handle in after.keys() & before.keys()} == kept
    assert run(published.differences(True)) == []
    run(fresh.publish(wanted, {}))
    assert sorted(after.values()) == sorted(rules_of_ports(host).values())


def test_many_ports_of_the_same_backends_need_few_rules(host: Namespace, run: Run, bridge: Bridge) -> None:
    published = published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
    for count in (2, 3):
        run(published.publish({Port("tcp", number): replicas(count) for number in range(2000, 3024)}, {}))
        assert len(rules_of_ports(host)) == 3
    assert "10.32.0.3" in host.run("nft", "list", "ruleset").stdout


def test_a_new_daemon_knows_which_ports_it_has_adopted(run: Run, bridge: Bridge) -> None:
    old, new = (
        published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
        for _ in range(2)
    )
    run(old.publish({Port("tcp", 80): replicas(1)}, {}))
    run(new.start())
    assert [new.has_adopted(Port(one, 80)) for one in ("tcp", "udp")] == [True, False]


def test_a_new_daemon_keeps_the_rules_that_are_right(host: Namespace, run: Run, bridge: Bridge) -> None:
    stays, grows, ends, damaged = (Port("tcp", number) for number in (8, 80, 81, 82))
    old, new, fresh = (
        published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
        for _ in range(3)
    )
    run(old.publish(dict.fromkeys((stays, grows, ends, damaged), replicas(2)), {}))
    before = rules_of_ports(host)
    handle = min(handle for handle, rule in before.items() if rule.startswith("port 82/"))
    host.nft(f"replace rule inet {PUBLISHED.name} ports handle {handle} drop")
    wanted = {stays: replicas(2), grows: replicas(3), damaged: replicas(2)}
    run(new.start())
    run(new.publish(wanted, {}))
    after = rules_of_ports(host)
    assert [after[handle][:7] for handle in after.keys() & before.keys()] == ["port 8/"] * 3
    assert run(new.differences(True)) == []

    def listed() -> list[str]:
        return sorted(host.run("nft", "list", "table", "inet", PUBLISHED.name).stdout.splitlines())

    adopted = listed()
    run(fresh.publish(wanted, {}))
    assert adopted == listed()


@pytest.mark.slow
def test_a_change_does_not_read_the_table(
    host: Namespace, run: Run, bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even while ports become a group, and leave it. The later comparison finds what was expected."""
    published, fresh = (
        published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
        for _ in range(2)
    )
    wanted = {Port("tcp", number): replicas(2) for number in range(published_ports.MIN_GROUP - 1)}
    run(published.publish(wanted, {}))
    with monkeypatch.context() as patched:
        patched.delattr(NftSocket, "rules")
        for count in (2, 3, 1):
            wanted = wanted | {Port("tcp", 80): replicas(count)}
            run(published.publish(wanted, {}))
    host.nft("add table inet other")
    assert run(published.differences(True)) == []
    changed = sorted(rules_of_ports(host).values())
    run(fresh.publish(wanted, {}))
    assert changed == sorted(rules_of_ports(host).values())


def test_the_neighbours_return_after_the_bridge_was_down(host: Namespace, run: Run, bridge: Bridge) -> None:
    published = published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
    run(published.publish({Port("tcp", 80): replicas(1)}, {IPv4Address("10.32.0.1"): MAC}))
    assert run(published.differences(True)) == []
    host.ip(f"link set {bridge.name} down", f"link set {bridge.name} up")
    (difference,) = run(published.differences(True))
    run(difference.restore())
    assert f"10.32.0.1 dev {bridge.name} lladdr {MAC} PERMANENT" in host.run("ip", "neighbour").stdout


def test_a_new_daemon_removes_the_neighbours_of_former_backends(
    host: Namespace, run: Run, bridge: Bridge
) -> None:
    host.ip(f"neighbour add 10.9.9.9 dev {bridge.name} lladdr 02:00:00:00:00:09")
    for numbers in ((1, 2), (2, 3)):
        published = published_ports.PublishedPortsTable(Firewall(FirewallConfig(bridge.name)), bridge.name)
        run(published.start())
        neighbours = {IPv4Address(f"10.5.0.{number}"): f"76:6e:00:07:00:0{number}" for number in numbers}
        run(published.publish({Port("tcp", 80): replicas(1)}, neighbours))
    entries = json.loads(host.run("ip", "--json", "neighbour", "show", "nud", "permanent").stdout)
    assert {entry["lladdr"][-2:] for entry in entries} == {"02", "03", "09"}


def test_udp_flows_end_with_their_port(host: Namespace, run: Run) -> None:
    """A client that keeps sending would reach the next container with that address."""
    host.ip("link set lo up", "link add lan up type veth", "address add 10.32.0.9/12 dev lan")
    published = PortMappings(Veths(VethConfig("tulle", "tulle0")), OwnTables())
    run(published.present(WEB, [Published(80, 8080, protocol="udp")]))
    with host.socket() as client:
        client.sendto(b"hello", ("10.32.0.9", 8080))
    assert host.inside(tracked) == [8080]
    run(published.absent(WEB.veth))
    assert host.inside(tracked) == []
