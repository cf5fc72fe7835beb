"""The kernel gets the same rules from tulle's encoder as from the `nft` command."""

import socket
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest

from lab.container import Container as Space
from lab.namespace import Namespace
from lab.saved_firewall import assert_loads_at_boot
from netns.support import MAC
from tulle.core.containers import port_mappings as published_ports
from tulle.core.requests import Published
from tulle.host.firewall import ruleset as rules
from tulle.host.firewall import tables
from tulle.host.firewall.default_gateway import EGRESS_SETS, NO_EGRESS_SETS, Gateway, Routed
from tulle.host.firewall.foreign import checkpoints
from tulle.host.firewall.published_ports import ANY, Forward, cluster_table, rules_of
from tulle.host.firewall.ruleset import Exposed, FirewallConfig, OtherHosts, Wanted, whole_table
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nft
from tulle.host.nftables.commands import as_json
from tulle.host.nftables.nfnetlink import NftSocket
from tulle.host.nftables.owned_table import OwnedTable
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import MAX_BACKENDS, Backend

IP_PKTINFO = 8
PLAIN = FirewallConfig("tulle", closed_ports=(8080,), resolver=DEFAULT_RESOLVER)
GATEWAY = replace(PLAIN, gateway=Gateway("tulle", MAC, DEFAULT_RESOLVER, IPv4Network("10.32.0.0/12")))
ALL_NETWORKS = [IPv4Network(text) for text in ("0.0.0.0/8", "10.40.1.0/24", "10.40.2.0/24", "240.0.0.0/4")]
NETWORKS = Routed.of(ALL_NETWORKS, [IPv4Network("10.40.2.0/25"), IPv4Network("255.0.0.0/8")])
EXPOSED = [Exposed(IPv4Interface(text)) for text in ("10.32.0.9/12", "10.99.0.9/24", "11.0.0.9/8")]
OTHERS = OtherHosts(frozenset({"10.0.0.1", "10.0.0.2", "fd00::1"}), frozenset({8080, 9090}))
PEERS = ["10.0.0.1", "192.0.2.1", "fd00::1"]
ADDRESSES = dict.fromkeys((4, 6), IPv4Address("10.32.0.1"))
PORTS = [
    Published(80, 8080, protocol="tcp,udp"),
    Published(80, 8081, "::1"),
    Published(80, 8082, "127.0.0.1", range=2),
    Published(20_000, 20_000, range=10_000, protocol="udp"),
]
REPLICAS = frozenset(Backend(IPv4Address("10.32.0.1") + number, 80 + number // 2) for number in range(3))
PORTS_OF_DNS = {str(DEFAULT_RESOLVER): 6753}
MODES = {
    "plain": (PLAIN, Wanted()),
    "gateway": (GATEWAY, Wanted(routed=NETWORKS, uplinks=("br0", "br1"), others=OTHERS)),
    "exposed": (GATEWAY, Wanted(EXPOSED, uplinks=("br0",), others=OTHERS)),
    "wireguard": (
        replace(GATEWAY, wireguard="tulle-wg", has_host_access=True),
        Wanted(EXPOSED, NETWORKS, drops_output=True),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_the_rules_are_those_that_nft_makes(
    host: Namespace, make_container: Callable[[], Space], mode: str
) -> None:
    config, wanted = MODES[mode]
    ipv4_only = frozenset(backend._replace(ipv4_only=True) for backend in REPLICAS)
    forwards = [Forward(Port("tcp", 443), REPLICAS, ANY[4])]
    forwards += [Forward(Port(protocol, 53), ipv4_only, ANY[4]) for protocol in ("tcp", "udp")]
    commands = [
        *whole_table(
            config,
            PEERS,
            replace(wanted, can_reject=True, can_clamp=True, can_rewrite=True, resolver_ports=PORTS_OF_DNS),
        ),
        *(
            command
            for version in checkpoints.FAMILIES
            for command in checkpoints.table(version, GATEWAY.gateway, NETWORKS, [EXPOSED[0].address.network])
        ),
        *(one for version in ADDRESSES for one in published_ports.commands("tl1", version, ADDRESSES, PORTS)),
        *cluster_table(
            [rule for forward in forwards for rule in rules_of(forward)], (), spares_listeners=True
        ),
    ]
    other = make_container()
    for space in (host, other):
        space.ip("link add tulle type bridge")
    host.inside(lambda: nft.apply_here(commands))
    text = as_json(commands).replace(', "dynamic"', "")  # nft 1.0.6 only infers this flag
    other.run("nft", "--json", "--file", "-", text=text)
    listed = [space.run("nft", "list", "ruleset").stdout for space in (host, other)]
    assert listed[0] == listed[1]
    assert "chain input" in listed[0]
    assert ("reject with icmpx no-route" in listed[0]) == (config.gateway is not None)
    assert_loads_at_boot(host)


MANY = Routed.of(
    *(
        [IPv4Network((f"10.{number >> 7}.{number % 128 * 2}.0", bits)) for number in range(4096)]
        for bits in (24, 26)
    )
)


MANY_HOSTS = [str(IPv4Address("192.168.0.0") + number) for number in range(5000)]


@pytest.mark.slow
@pytest.mark.parametrize("networks", [NETWORKS, MANY], ids=["few", "as many as there can be"])
def test_networks_are_read_as_they_were_written(host: Namespace, networks: Routed) -> None:
    others = OtherHosts(frozenset(MANY_HOSTS), OTHERS.ports)

    def write_and_read() -> Routed:
        own = OwnedTable(tables.MAIN)
        own.write(whole_table(GATEWAY, MANY_HOSTS, Wanted(routed=networks, others=others)))
        assert own.difference() == ""
        names = EGRESS_SETS["ip"], NO_EGRESS_SETS["ip"]
        return Routed(*(nft.parse_networks(tables.MAIN.members(name)) for name in names))

    assert host.inside(write_and_read) == networks


def test_sets_are_read_again_only_after_changes_of_others(
    host: Namespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, sets = OwnedTable(tables.MAIN), rules.PEERS
    host.inside(lambda: own.write(whole_table(PLAIN, PEERS, Wanted())))
    host.inside(lambda: own.change_addresses(sets, [IPv4Address("10.0.0.2")], []))
    with monkeypatch.context() as patched:
        patched.delattr(NftSocket, "members")
        assert host.inside(own.difference) == ""
    host.run("nft", "flush", "set", "inet", "tulle", sets[6])
    host.inside(lambda: own.change_addresses(sets, [IPv4Address("10.0.0.3")], []))
    assert host.inside(own.difference) == f"had other elements in the set {sets[6]}"


@pytest.mark.slow
def test_the_kernel_balances_over_the_largest_number_of_backends(host: Namespace) -> None:
    """The backends are loopback addresses, so one socket receives for all."""
    backends = frozenset(Backend(IPv4Address("127.1.0.1") + number, 8080) for number in range(MAX_BACKENDS))
    commands = cluster_table(rules_of(Forward(Port("udp", 80), backends, ANY[4])), (), spares_listeners=False)
    host.ip("link set lo up")
    host.inside(lambda: OwnedTable(tables.PUBLISHED).write(commands))

    def destinations() -> set[bytes]:
        reached = set()
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.setsockopt(socket.SOL_IP, IP_PKTINFO, 1)
            server.bind(("0.0.0.0", 8080))
            server.settimeout(30)
            for port in range(20_000, 24_000):
                with socket.socket(type=socket.SOCK_DGRAM) as client:
                    client.bind(("127.0.0.1", port))
                    client.sendto(b"x", ("127.0.0.1", 80))
                ((_, _, packet_info),) = server.recvmsg(1, 64)[1]
                reached.add(packet_info[-4:])
        return reached

    assert len(host.inside(destinations)) > 950, "4,000 flows miss 2 % of the backends by chance"
