"""tulle's nftables table: what containers and unauthenticated hosts reach, and its repair after a flush."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from ipaddress import IPv4Interface

import pytest

from lab import receive_all, wait_until
from lab.container import PATIENCE
from lab.container import Container as Space
from lab.namespace import Namespace
from netns.support import Run, summed, wait_for_links
from tulle.errors import UserError
from tulle.host.containers.bridge import Bridge
from tulle.host.containers.expose import Exposure
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nfnetlink
from tulle.host.reconcile.reconciler import Reconciler

CONFIG = FirewallConfig("tulle", closed_ports=(8080,), resolver=DEFAULT_RESOLVER)
HERE = IPv4Interface("10.32.0.9/12")
RESOLVER = str(DEFAULT_RESOLVER)
BRIEF = 0.3
"""Seconds to wait for what must not arrive."""


@pytest.fixture
def stranger(host: Namespace, make_container: Callable[[], Space]) -> Space:
    """A machine on the host's underlay: 192.168.7.1 is the host, 192.168.7.2 the machine."""
    made = make_container()
    host.ip(f"link add wire type veth peer name wire netns {made.name}")
    host.ip("link set wire up", "addr add 192.168.7.1/24 dev wire", "addr add fd07::1/64 dev wire nodad")
    made.ip("link set wire up", "addr add 192.168.7.2/24 dev wire", "addr add fd07::2/64 dev wire nodad")
    return made


@pytest.fixture
def inside(host: Namespace, run: Run, container: Space, wiring: VethConfig) -> Space:
    """A container, attached to the host."""
    run(attach(run(find_container(container.reference)), [IPv4Interface("10.32.0.1/12")], wiring))
    wait_for_links(host, container)
    return container


def guarded(run: Run, during: Callable[[Firewall], Awaitable[None]] | None = None) -> Firewall:
    """Start the firewall, do something, and leave the table in place."""

    async def scenario() -> Firewall:
        firewall = Firewall(CONFIG)
        await firewall.start()
        if during:
            await during(firewall)
        await firewall.stop()
        return firewall

    return run(scenario())


def expose(run: Run, bridge: Bridge, address: IPv4Interface = HERE, masquerade: bool = True) -> None:
    async def work(firewall: Firewall) -> None:
        await Exposure(bridge, firewall).expose(address, masquerade)

    guarded(run, work)


def hears(
    server: Namespace, client: Namespace, address: str, port: int, source: str = "", wait: float = PATIENCE
) -> bool:
    """Whether a datagram from one reaches a socket of the other."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with server.socket(family) as listening, client.socket(family) as sending:
        listening.bind((address, port))
        listening.settimeout(wait)
        sending.bind((source, 0))
        sending.sendto(b"hello", (address, port))
        try:
            return listening.recv(100) == b"hello"
        except TimeoutError:
            return False


def accepts(server: Namespace, client: Namespace, address: str, port: int, wait: float = PATIENCE) -> bool:
    """Whether a TCP connection comes about."""
    with (
        server.socket(kind=socket.SOCK_STREAM) as listening,
        client.socket(kind=socket.SOCK_STREAM) as calling,
    ):
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind((address, port))
        listening.listen()
        calling.settimeout(wait)
        try:
            calling.connect((address, port))
        except TimeoutError:
            return False
        return True


def test_containers_do_not_reach_our_own_ports(
    host: Namespace, run: Run, bridge: Bridge, inside: Space
) -> None:
    expose(run, bridge)
    for port in (6783, 6784, 8080):
        assert not accepts(host, inside, str(HERE.ip), port, wait=BRIEF), port
        assert not hears(host, inside, str(HERE.ip), port, wait=BRIEF), port
    assert accepts(host, inside, str(HERE.ip), 80)
    assert hears(host, inside, str(HERE.ip), 5000)


def test_containers_reach_names_and_ping_of_the_resolver_and_nothing_else(
    host: Namespace, run: Run, inside: Space
) -> None:
    guarded(run)
    assert hears(host, inside, RESOLVER, 53)
    assert accepts(host, inside, RESOLVER, 53)
    assert inside.pings(RESOLVER)
    assert not hears(host, inside, RESOLVER, 5000, wait=BRIEF)
    assert not accepts(host, inside, RESOLVER, 22, wait=BRIEF)


@pytest.mark.parametrize(
    "default", ["policy drop", "ct state established accept\nreject with icmpx admin-prohibited"]
)
def test_firewalls_that_drop_by_default_accept_dns_and_peers(
    host: Namespace, run: Run, inside: Space, stranger: Space, default: str
) -> None:
    """As ufw and firewalld do it."""

    async def with_peer(firewall: Firewall) -> None:
        await firewall.set_peers(["192.168.7.2"])

    host.nft(f"table inet others {{\nchain input {{\ntype filter hook input priority 10\n{default}\n}}\n}}")
    assert not hears(host, inside, RESOLVER, 53, wait=BRIEF)
    guarded(run, with_peer)
    assert hears(host, inside, RESOLVER, 53)
    assert accepts(host, inside, RESOLVER, 53)
    assert accepts(host, stranger, "192.168.7.1", 6783)
    assert hears(host, stranger, "192.168.7.1", 6784)
    assert not hears(host, stranger, "192.168.7.1", 5000, wait=BRIEF)


@pytest.mark.slow
@pytest.mark.parametrize("check", [0, 2])
def test_only_an_exposed_host_receives_container_broadcasts(
    host: Namespace, run: Run, bridge: Bridge, inside: Space, stranger: Space, check: int
) -> None:
    """Nor what they send to an address that it has elsewhere, whatever it makes of their own."""
    host.run("sysctl", "-qw", f"net.ipv4.conf.all.rp_filter={check}", "net.ipv4.conf.tulle.rp_filter=0")
    host.ip("route add default via 192.168.7.2")
    inside.ip(f"route add 192.168.7.1 via {RESOLVER} dev tulle0 onlink")

    def heard(count: int) -> set[str]:
        with host.socket() as listening, inside.socket() as sending:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"tulle")
            listening.bind(("0.0.0.0", 7777))
            sending.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sending.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"tulle0")
            for address in ("224.0.0.1", "255.255.255.255", "192.168.7.1"):
                sending.sendto(address.encode(), (address, 7777))
            (found,) = receive_all([listening], quiet=0.3, enough=lambda data: len(data) >= count)
            return {data.decode() for data in found}

    guarded(run)
    assert heard(0) == set()
    expose(run, bridge)
    assert heard(3) == {"224.0.0.1", "255.255.255.255", "192.168.7.1"}


def test_only_an_exposed_host_forwards_container_traffic(
    host: Namespace, run: Run, bridge: Bridge, inside: Space, stranger: Space
) -> None:
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.rp_filter=0")
    host.run("sysctl", "-qw", "net.ipv4.conf.tulle.rp_filter=0")
    inside.ip(f"route add 192.168.7.2 via {RESOLVER} dev tulle0 onlink")
    guarded(run)
    assert not hears(stranger, inside, "192.168.7.2", 5000, wait=BRIEF)
    expose(run, bridge)
    assert hears(stranger, inside, "192.168.7.2", 5000)


def test_containers_do_not_reach_the_host_over_ipv6(host: Namespace, run: Run, inside: Space) -> None:
    host.ip("addr add fd08::1/64 dev tulle nodad")
    inside.ip("addr add fd08::2/64 dev tulle0 nodad")
    guarded(run)
    assert inside.pings("fd08::1")
    assert not hears(host, inside, "fd08::1", 5000, wait=BRIEF)


def test_routers_among_containers_do_not_reach_the_host(host: Namespace, run: Run, inside: Space) -> None:
    """Not even a process of its own that listens for them."""
    guarded(run)
    inside.ip("addr add fe80::7/64 dev tulle0 nodad")
    advert = bytes([134, 0, 0, 0, 64, 0, 0x07, 0x08]) + bytes(8)
    solicitation = bytes([133]) + bytes(7)
    with (
        host.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as listening,
        inside.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as forging,
    ):
        forging.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        forging.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, inside.index)

        def heard() -> set[int]:
            for message in (advert, solicitation):
                forging.sendto(message, ("ff02::1", 0))
            return {data[0] for data in receive_all([listening], quiet=0.2)[0]}

        wait_until(lambda: 133 in heard())
        assert 134 not in heard()
    assert "default" not in host.run("ip", "-6", "route").stdout


def test_redirects_do_not_reach_the_host(host: Namespace, run: Run, bridge: Bridge, inside: Space) -> None:
    """Exposed or not: its own routes are none of the containers' business."""
    redirect, timestamp = (summed(bytes([kind, 0, 0, 0]) + bytes(24), 2) for kind in (5, 14))
    for prepare in (lambda: guarded(run), lambda: expose(run, bridge)):
        prepare()
        with (
            host.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as listening,
            inside.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as forging,
        ):
            for message in (redirect, timestamp):
                forging.sendto(message, (RESOLVER, 0))
            (found,) = receive_all([listening], quiet=0.3, enough=bool)
            assert {data[20] for data in found} == {14}


def test_a_guarded_bridge_does_not_reach_our_ports_either(
    host: Namespace, run: Run, make_container: Callable[[], Space]
) -> None:
    other = make_container()
    host.ip("link add docker0 type bridge", "link set docker0 up", "addr add 172.17.0.1/16 dev docker0")
    host.ip(f"link add d1 type veth peer name d1 netns {other.name}", "link set d1 up master docker0")
    other.ip("link set d1 up", "addr add 172.17.0.2/16 dev d1")
    guarded(run)
    assert not accepts(host, other, "172.17.0.1", 6783, wait=BRIEF)
    assert accepts(host, other, "172.17.0.1", 80)


def test_only_peers_reach_the_tunnel_port(host: Namespace, run: Run, stranger: Space) -> None:
    async def with_peers(firewall: Firewall) -> None:
        await firewall.set_peers(["192.168.7.2", "fd07::2"])

    async def with_others(firewall: Firewall) -> None:
        await firewall.set_peers(["192.168.7.3"])

    guarded(run)
    assert not hears(host, stranger, "192.168.7.1", 6784, wait=BRIEF)
    assert not hears(host, stranger, "fd07::1", 6784, wait=BRIEF)
    assert hears(host, stranger, "192.168.7.1", 6783)
    guarded(run, with_peers)
    assert hears(host, stranger, "192.168.7.1", 6784)
    assert hears(host, stranger, "fd07::1", 6784)
    guarded(run, with_others)
    assert not hears(host, stranger, "192.168.7.1", 6784, wait=BRIEF)
    assert not hears(host, stranger, "fd07::1", 6784, wait=BRIEF)


def test_local_users_do_not_reach_the_tunnel_port(host: Namespace, run: Run) -> None:
    guarded(run)
    assert not hears(host, host, "127.0.0.1", 6784, wait=BRIEF)
    assert hears(host, host, "127.0.0.1", 8080)


def test_peers_of_an_earlier_daemon_stay_accepted(host: Namespace, run: Run, stranger: Space) -> None:
    async def with_peer(firewall: Firewall) -> None:
        await firewall.set_peers(["192.168.7.2"])

    guarded(run, with_peer)
    guarded(run)
    assert hears(host, stranger, "192.168.7.1", 6784)


def test_loopback_addresses_are_not_accepted_from_outside(host: Namespace, run: Run, stranger: Space) -> None:
    """Even where a careless setting would route them in."""
    host.run("sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1", "net.ipv4.conf.wire.route_localnet=1")
    stranger.run("sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1", "net.ipv4.conf.wire.route_localnet=1")
    stranger.ip("addr del 127.0.0.1/8 dev lo", "route add 127.0.0.0/8 via 192.168.7.1 dev wire")

    def reaches(port: int, wait: float = PATIENCE) -> bool:
        return hears(host, stranger, "127.0.0.1", port, source="192.168.7.2", wait=wait)

    assert reaches(8080)
    guarded(run)
    assert not reaches(8080, wait=BRIEF)
    assert reaches(5000)


def test_containers_do_not_reach_the_loopback_of_the_host(
    host: Namespace, run: Run, bridge: Bridge, inside: Space
) -> None:
    """Published ports need a setting that routes such addresses between the host and its bridge."""
    expose(run, bridge)
    host.run("sysctl", "-qw", f"net.ipv4.conf.{bridge.name}.route_localnet=1")
    inside.run("sysctl", "-qw", "net.ipv4.conf.tulle0.route_localnet=1")
    inside.ip("addr del 127.0.0.1/8 dev lo", f"route add 127.0.0.0/8 via {HERE.ip} dev tulle0")
    host.nft("flush chain inet tulle spoofed")
    assert hears(host, inside, "127.0.0.1", 5000, source="10.32.0.1")
    guarded(run)
    assert not hears(host, inside, "127.0.0.1", 5000, source="10.32.0.1", wait=BRIEF)


FLUSHES = {
    "flush ruleset": "flush ruleset",
    "delete table": "delete table inet tulle",
    "flush table": "flush table inet tulle",
    "flush chain": "flush chain inet tulle input",
    "flush set": "flush set inet tulle peers4",
}


@pytest.mark.slow
@pytest.mark.parametrize("script", FLUSHES.values(), ids=FLUSHES.keys())
def test_a_flush_is_noticed_and_undone(
    host: Namespace, run: Run, script: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        await firewall.set_peers(["192.168.7.2"])
        before = host.run("nft", "list", "ruleset").stdout
        reconciler = Reconciler([firewall])
        assert not await reconciler.check()
        reconciler.start()
        host.nft(script)
        await asyncio.to_thread(wait_until, lambda: "restored what" in caplog.text)
        await reconciler.stop()
        assert host.run("nft", "list", "ruleset").stdout == before
        await firewall.stop()

    run(scenario())
    assert "the nftables table inet tulle (" in caplog.text


def test_other_tables_are_left_alone(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        host.nft("add table inet other; add chain inet other c; delete table inet other")
        await firewall.set_peers(["192.168.7.2"])
        await firewall.set_peers([])
        assert not await firewall.differences(True)
        await firewall.stop()

    run(scenario())


def test_a_change_of_peers_over_a_flushed_table_recreates_it(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        host.nft("flush ruleset")
        await firewall.set_peers(["192.168.7.2"])
        assert not await firewall.differences(True)
        await firewall.stop()

    run(scenario())


def test_removal_leaves_nothing_and_may_be_repeated(host: Namespace, run: Run) -> None:
    firewall = guarded(run)
    run(firewall.remove())
    run(firewall.remove())
    assert host.run("nft", "list", "ruleset").stdout == ""


def test_a_kernel_without_nftables_is_reported(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nfnetlink, "NETFILTER", 31)  # no kernel has this family
    with pytest.raises(UserError, match="is nf_tables in this kernel"):
        guarded(run)
