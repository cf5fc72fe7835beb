"""The host as the gateway of containers over IPv6: the same networks have egress as over IPv4."""

import errno
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network, ip_address

import pytest

from lab import wait_until
from lab.container import Container as Space
from lab.namespace import Namespace
from netns.support import MAC, Run, setting
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, Wiring, attach
from tulle.host.firewall.default_gateway import Gateway, Routed
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.arp import announcement
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER, RESOLVER_6
from tulle.host.reconcile.objects import restore
from tulle.networks.endpoints import CNI

CONFIG = FirewallConfig(
    "tulle",
    resolver=DEFAULT_RESOLVER,
    gateway=Gateway("tulle", MAC, DEFAULT_RESOLVER, IPv4Network("10.32.0.0/12")),
)
ADDRESSES = {"front": "10.32.0.1/16", "back": "10.40.1.1/24", "inner": "10.40.2.1/24"}
FRONT, BACK, INNER = (IPv4Interface(one).network for one in ADDRESSES.values())
ROUTED = Routed.of([FRONT, BACK], [INNER])
HERE, OUTSIDE = "2001:db8:7::1", "2001:db8:7::2"
PORT = 5000
IPV6_RECVERR = 25
AT_ONCE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES)
"""The errors after which programs try the next address."""
OTHERS = """
table ip6 filter { chain FORWARD { type filter hook forward priority filter; policy drop; }; }
table inet firewalld { chain filter_PREROUTING { type filter hook prerouting priority filter + 10;
    icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept;
    meta nfproto ipv6 fib saddr . mark . iif oif missing drop; }; }
"""
"""Rules like those of Docker and firewalld: the latter expects the sources of packets on one interface
only."""

Boxes = dict[str, Space]


@pytest.fixture
def boxes(run: Run, host: Namespace, wiring: VethConfig, make_container: Callable[[], Space]) -> Boxes:
    """Containers on three networks; and outside, a machine beside the host. Only IPv6 reaches it."""
    made = {}
    config, routed = replace(wiring, ipv6=True), Wiring(engine=CNI)
    for name, address in ADDRESSES.items():
        made[name] = make_container()
        run(attach(run(find_container(made[name].reference)), [IPv4Interface(address)], config, routed))
    made["outside"] = make_container()
    host.ip(f"link add wire type veth peer name wire netns {made['outside'].name}")
    host.ip("link set wire up", f"address add {HERE}/64 dev wire nodad")
    made["outside"].ip("link set wire up", f"address add {OUTSIDE}/64 dev wire nodad")
    host.nft(OTHERS)
    return made


def serve(run: Run, routed: Routed = ROUTED) -> None:
    """Be the gateway, and leave all in place."""

    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        await firewall.set_routed(routed)
        await firewall.stop()
        restore([Forwarding("tulle")])

    run(scenario())


@contextmanager
def listening(server: Namespace) -> Iterator[socket.socket]:
    """A server for connections over IPv6."""
    with server.socket(socket.AF_INET6, socket.SOCK_STREAM) as made:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(("", PORT))
        made.listen()
        yield made


def seen_source(client: Namespace, server: Namespace, address: str) -> str:
    """Connect to a server: the client's address as the server sees it."""
    with listening(server) as there, client.socket(socket.AF_INET6, socket.SOCK_STREAM) as sending:
        sending.connect((address, PORT))
        incoming, peer = there.accept()
        incoming.close()
        return str(peer[0])


def error_of(client: Namespace, address: str, wait: float = 20) -> int:
    """The error of a connection."""
    with client.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as sending:
        sending.settimeout(wait)
        return sending.connect_ex((address, PORT))


def test_egress_is_masqueraded_and_nothing_gets_in(run: Run, boxes: Boxes) -> None:
    serve(run)
    for name in ("front", "back"):
        assert seen_source(boxes[name], boxes["outside"], OUTSIDE) == HERE
    boxes["outside"].ip(f"route add fd74:756c:6c65::/96 via {HERE}")
    assert not boxes["outside"].pings("fd74:756c:6c65::10.32.0.1", wait=1)


@pytest.mark.slow
def test_other_networks_are_refused_immediately(run: Run, host: Namespace, boxes: Boxes) -> None:
    host.run("sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
    host.nft("delete table inet firewalld")  # drops packets of these networks before the host can answer
    serve(run, Routed())
    assert error_of(boxes["front"], OUTSIDE) in AT_ONCE
    serve(run)
    assert error_of(boxes["inner"], OUTSIDE) in AT_ONCE
    boxes["inner"].ip("address add 2001:db8:7::9/128 dev tulle0 nodad")  # not one of tulle's
    assert not boxes["inner"].pings(OUTSIDE, wait=1)


@pytest.mark.slow
def test_replies_to_the_host_give_no_egress(run: Run, boxes: Boxes) -> None:
    """Containers may tell their host their MAC address, but nobody outside of an internal network."""
    serve(run)
    outside, to_bridge = ip_address(OUTSIDE), bytes.fromhex(MAC.replace(":", ""))
    arriving = socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x86DD)
    with boxes["outside"].socket(*arriving) as wire, boxes["inner"].socket(*arriving) as out:
        out.bind(("tulle0", 0))
        frame = announcement(ip_address("2001:db8:9::9"), "02:00:00:00:00:07")
        out.send(to_bridge + frame[6:38] + outside.packed + frame[54:])
        assert seen_source(boxes["front"], boxes["outside"], OUTSIDE) == HERE
        while (received := wire.recv(2000))[20] != socket.IPPROTO_TCP:
            assert received[22:38] != frame[22:38]


@pytest.mark.slow
def test_no_traffic_is_routed_between_networks(run: Run, boxes: Boxes) -> None:
    serve(run)
    assert not boxes["front"].pings("fd74:756c:6c65::10.40.1.1", wait=1)
    boxes["outside"].ip("address add fd74:756c:6c65::10.40.3.1/128 dev lo")
    assert not boxes["front"].pings("fd74:756c:6c65::10.40.3.1", wait=1)


@pytest.mark.slow
def test_the_hosts_services_are_open_to_those_who_reach_them_over_ipv4(
    run: Run, host: Namespace, boxes: Boxes
) -> None:
    host.ip(f"route add default via {OUTSIDE}")
    serve(run)
    assert seen_source(boxes["front"], host, HERE) == "fd74:756c:6c65::a20:1"
    with listening(host):
        assert error_of(boxes["inner"], HERE, wait=0.5) == errno.EAGAIN
        assert error_of(boxes["front"], str(RESOLVER_6), wait=0.5) == errno.EAGAIN


def test_processes_learn_immediately_that_a_host_lacks_an_ip_version(
    run: Run, host: Namespace, boxes: Boxes
) -> None:
    """They have default routes for both, and try the next address of a name."""
    serve(run)
    boxes["front"].run("sysctl", "-qw", "net.ipv4.tcp_syn_retries=1")
    for address in ["198.51.100.1", "2001:db8:99::1"] * 20:
        assert error_of(boxes["front"], address) == errno.ECONNREFUSED
    said = boxes["front"].run("ping", "-c1", "-w9", "2001:db8:99::1", check=False).stdout
    assert "No route" in said
    boxes["outside"].ip("address add 2001:db8:99::1/128 dev lo")
    host.ip(f"route add default via {OUTSIDE}")
    assert seen_source(boxes["front"], boxes["outside"], "2001:db8:99::1") == HERE


@pytest.mark.slow
@pytest.mark.parametrize("br_netfilter", [0, 1])
def test_a_flow_without_a_route_gets_an_error_and_works_when_the_route_returns(
    run: Run, host: Namespace, boxes: Boxes, br_netfilter: int
) -> None:
    for family in ("ip", "ip6"):
        host.run("sysctl", "-qew", f"net.bridge.bridge-nf-call-{family}tables={br_netfilter}")
    host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.all.src_valid_mark=1")
    host.nft("table inet ufw { chain input { type filter hook input priority 0; policy drop; }; }")
    host.nft("add rule inet ufw input meta l4proto ipv6-icmp accept")
    serve(run)
    far = "2001:db8:99::1"
    assert {error_of(boxes["front"], address) for address in ("198.51.100.1", far)} == {errno.ECONNREFUSED}
    boxes["outside"].ip(f"address add {far}/128 dev lo")
    with boxes["front"].socket(socket.AF_INET6) as client, boxes["outside"].socket(socket.AF_INET6) as server:
        server.bind(("", PORT))
        client.setsockopt(socket.IPPROTO_IPV6, IPV6_RECVERR, 1)
        client.connect((far, PORT))
        client.send(b"early")
        with pytest.raises(OSError, match="Network is unreachable"):
            client.recv(10)
        host.ip(f"route add default via {OUTSIDE}")
        client.settimeout(None)
        client.send(b"late")
        assert server.recv(10) == b"late"


def advertise(router: Namespace) -> None:
    """Send a router advertisement with a prefix, as a router does every few minutes."""
    index = router.inside(lambda: socket.if_nametoindex("wire"))
    prefix = struct.pack("!BBBBIII", 3, 4, 64, 0xC0, 3600, 3600, 0) + socket.inet_pton(
        socket.AF_INET6, "2001:db8:8::"
    )
    message = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0) + prefix
    with router.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sending:
        sending.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sending.sendto(message, ("ff02::1", 0, 0, index))


def test_the_host_keeps_the_default_route_that_a_router_advertises(
    run: Run, host: Namespace, boxes: Boxes
) -> None:
    router, shown = boxes["outside"], ("ip", "-6", "route", "show", "default")

    def has_route() -> bool:
        return "proto ra" in host.run(*shown).stdout

    def advertised() -> bool:
        advertise(router)
        return has_route()

    router.run("sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
    wait_until(advertised, what="the host has a default route")
    host.ip("link add other type bridge")
    assert setting(host, "ipv6/conf/all/forwarding") == "0"
    serve(run)
    assert setting(host, "ipv6/conf/all/forwarding") == "1"
    assert has_route()
    router.ip("address add 2001:db8:99::1/128 dev lo", "route add 2001:db8:8::/64 dev wire")
    assert seen_source(boxes["front"], router, "2001:db8:99::1").startswith("2001:db8:")
    host.run("ip", "-6", "route", "delete", "default")
    wait_until(advertised, what="the host accepts further advertisements")
    host.ip("link add new type bridge")
    for name in ("wire", "other", "new"):
        assert setting(host, f"ipv6/conf/{name}/forwarding") == "0"
        assert setting(host, f"ipv6/conf/{name}/accept_ra") == "1"
