"""Multicast on an underlay that has none: over relays, once to each listener, and nowhere else.

Four hosts in a line, so that all but neighbours talk through others. There is a password; the first two
hosts trust the wire between them, so that frames pass tunnels as well as the sleeve; the last is behind a
router that translates addresses: 1 = 2 ~ 3 ~ NAT ~ 4.
"""

import re
import socket
import sys
import threading
from collections.abc import Generator
from pathlib import Path

import pytest

from e2e.multicast_lab import PORT, TUNNEL, Line, Tap, listeners, numbered, received, send
from lab import Container, Host, Lab, Mode, receive_all, wait_until
from lab.nat import Kind, Nat

SERVICE = Path(__file__).parents[1] / "mdns_service.py"


def make_line(lab: Lab) -> Line:
    """Hosts that reach only the next ones, on a switch that drops all multicast."""
    lab.switch.rules("ip daddr 224.0.0.0/4 drop", "ip6 daddr ff00::/8 drop")
    router = Nat(lab, "home", 4, Kind.SYMMETRIC)
    hosts = [*lab.make_hosts(3), router.host("h4")]
    seen = [*(host.address for host in hosts[:3]), router.outside]
    apart = [(one, other) for one in range(4) for other in range(4) if abs(one - other) > 1]
    lab.switch.cut((seen[one], seen[other]) for one, other in apart)
    for host, before in zip(hosts, [None, *hosts], strict=False):
        trusted = {1: "10.99.0.2/32", 2: "10.99.0.1/32"}.get(host.number, "10.99.255.0/32")
        secrecy = ("--password", "secret", "--trusted-subnets", trusted)
        # Those that start at once may get containers before all have met.
        host.begin_launch(
            "--ipalloc-init", f"consensus={len(hosts)}", *secrecy, *([before] if before else [])
        )
    for host in hosts:
        host.wait_ready()
    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box).ip for host, box in zip(hosts, boxes, strict=True)]
    wait_until(lambda: all(boxes[0].pings(address) for address in addresses), 60, "the ends ping")
    expected = [["fastdp"], ["fastdp", "sleeve"], ["sleeve"] * 2]
    wait_until(
        lambda: [transports(host) for host in hosts[:3]] == expected, what="the best transports are used"
    )
    line = Line(lab, hosts, boxes)
    # What is lost while the mesh forms comes with the next round of gossip, half a minute later.
    wait_until(lambda: all(is_said(line, host) for host in hosts), 60, "everybody has said what it wants")
    wait_until(lambda: not any(map(is_new, boxes)), what="addresses on the link may be used")
    return line


def transports(host: Host) -> list[str]:
    """The transports of its connections that carry frames."""
    found = host.report()["Router"]["Connections"]
    return sorted(one["Attrs"]["name"] for one in found if one["State"] == "established")


def is_new(box: Container) -> bool:
    """Whether it still finds out if somebody has the address that it gave itself."""
    return "tentative" in box.run("ip", "-6", "address").stdout


def is_said(line: Line, host: Host) -> bool:
    return len(line.hosts) == len(host.report()["Router"]["MulticastInterests"])


@pytest.fixture(scope="module")
def line() -> Generator[Line]:
    with Lab(mode=Mode.ALWAYS_IPV6 | Mode.NO_WIREGUARD) as lab:
        yield make_line(lab)


def wait_listeners(line: Line, group: str, *numbers: int) -> None:
    """Until every host knows that exactly these listen."""
    wanted = {line.hosts[number - 1].short for number in numbers}
    wait_until(lambda: all(listeners(line, host, group) == wanted for host in line.hosts), 30, f"{wanted}")


@pytest.mark.parametrize("group", ["239.1.2.3", "239.0.0.7", "ff05::123"])
def test_each_listener_gets_each_datagram_once(line: Line, group: str) -> None:
    payloads = numbered(group)
    with line.boxes[1].join(group, PORT) as near, line.boxes[3].join(group, PORT) as far:
        for sender in (0, 2):
            wait_until(lambda: line.boxes[sender].reaches((group, PORT), near, far), 20, "both listen")  # noqa: B023
            send(line.boxes[sender], group, payloads)
            assert received(len(payloads), near, far) == [payloads, payloads]


def test_hosts_without_listeners_get_nothing(line: Line) -> None:
    four, six = "239.5.5.5", "ff0e::55"
    payloads = numbered("nothing")
    with (
        line.boxes[1].join(four, PORT) as by_four,
        line.boxes[1].join(six, PORT) as by_six,
        Tap(line.hosts[2]) as third,
        Tap(line.hosts[3]) as fourth,
    ):

        def reaches_only(group: str, listener: socket.socket) -> bool:
            """Everybody gets everything until the hosts have told each other who listens."""
            assert line.boxes[0].reaches((group, PORT), listener)
            return not third.frames(b"listening?") + fourth.frames(b"listening?")

        for group, listener in ((four, by_four), (six, by_six)):
            wait_until(lambda: reaches_only(group, listener), what="only the listener's host")  # noqa: B023
            send(line.boxes[0], group, payloads)
        assert received(len(payloads), by_four, by_six) == [payloads, payloads]
        assert (third.frames(b"nothing"), fourth.frames(b"nothing")) == (0, 0)
    with Tap(line.hosts[1]) as second:
        wait_until(lambda: not send(line.boxes[0], four, payloads) and not second.frames(b"nothing"))
    assert all(host.report()["Router"]["Counters"]["pruned"] >= len(payloads) for host in line.hosts[:2])


@pytest.mark.parametrize("group", ["239.6.6.6", "239.6.6.7", "239.6.6.8"])
def test_every_join_reaches_a_sender_behind_relays(line: Line, group: str) -> None:
    """``tests/unit/node/test_multicast.py`` checks the delay, with a virtual clock."""
    with line.boxes[0].multicast_sender() as sender, line.boxes[3].join(group, PORT) as listener:
        listener.settimeout(0.02)
        wait_until(lambda: hears(sender, listener, group), what="the first datagram")


def hears(sender: socket.socket, listener: socket.socket, group: str) -> bool:
    sender.sendto(b"now", (group, PORT))
    try:
        return bool(listener.recv(100))
    except TimeoutError:
        return False


@pytest.mark.parametrize("group", ["224.0.0.77", "ff02::77"])
def test_link_local_groups_go_to_every_host(line: Line, group: str) -> None:
    with Tap(line.hosts[3]) as fourth:
        send(line.boxes[0], group, numbered("link", 3))
        assert fourth.frames(b"link-", 3) == 3


def test_each_bridge_queries_its_own_containers_only(line: Line) -> None:
    """Reports and questions of one host would fill the tables of the others, and silence their bridges."""

    def from_other_hosts() -> set[str]:
        shown = line.hosts[3].run("bridge", "mdb", "show").stdout
        return {entry for entry in shown.splitlines() if TUNNEL in entry}

    # Until a host has said what it wants, it gets all multicast, such as the reports of a new bridge.
    from_the_start = from_other_hosts()
    with line.boxes[0].join("239.7.7.7", PORT), line.boxes[0].join("ff05::777", PORT):
        wait_listeners(line, "239.7.7.7", 1)
        wait_listeners(line, "ff05::777", 1)
        assert from_other_hosts() <= from_the_start
    wait_until(lambda: line.hosts[0].report()["Router"]["Counters"]["queries_kept"] > 0, 40)


def test_a_service_is_found_across_hosts_by_multicast_dns(line: Line) -> None:
    """With a real stack, which knows nothing of tulle: one end of the line announces, the other one looks."""
    address = line.boxes[0].addresses()[0].ip
    announcing = line.boxes[0].start(sys.executable, SERVICE, "announce", str(address))
    try:
        here = line.boxes[3].addresses()[0].ip
        found = line.boxes[3].run(sys.executable, SERVICE, "find", str(here)).stdout
        assert found.split() == ["web._http._tcp.local.", str(address), "8080"]
    finally:
        announcing.kill()
        announcing.wait()


# IPv6 needs multicast to find neighbours.


def link_local(box: Container) -> str:
    """Its address on the link, which it has by itself, as others on the link write it."""
    shown = box.run(
        "ip", "-6", "-o", "address", "show", "dev", "tulle0", "scope", "link", "-tentative"
    ).stdout
    found = re.search(r"inet6 (fe80:\S+)/", shown)
    assert found, shown
    return found[1]


def test_link_local_addresses_work_by_themselves(line: Line) -> None:
    first, last = line.boxes[0], line.boxes[3]
    there = wait_until(lambda: link_local(last), what="the address is found to be nobody else's")
    wait_until(lambda: first.pings(f"{there}%tulle0"), what="the ends ping")
    assert first.pings(f"{there}%tulle0", size=1376 - 48, whole=True)
    assert first.pings(f"{there}%tulle0", size=10_000)


def test_addresses_that_containers_give_themselves_work(line: Line) -> None:
    first, last = line.boxes[0], line.boxes[3]
    for number, box in ((1, first), (4, last)):
        box.ip(f"address add fd00:7::{number}/64 dev tulle0")
    wait_until(lambda: first.pings("fd00:7::4"), what="the ends ping")
    assert transfer(first, last, "fd00:7::4", 3_000_000) == 3_000_000


def send_all(sending: socket.socket, amount: int) -> None:
    sending.sendall(bytes(amount))
    sending.shutdown(socket.SHUT_WR)


def transfer(sender: Container, receiver: Container, address: str, amount: int) -> int:
    """Send so many bytes by TCP; how many arrived."""
    with (
        receiver.socket(socket.AF_INET6, socket.SOCK_STREAM) as listening,
        sender.socket(socket.AF_INET6, socket.SOCK_STREAM) as sending,
    ):
        listening.bind(("::", PORT))
        listening.listen()
        listening.settimeout(60)
        sending.settimeout(60)
        sending.connect((address, PORT))
        incoming, _ = listening.accept()
        incoming.settimeout(60)
        work = threading.Thread(target=send_all, args=(sending, amount))
        work.start()
        got = 0
        with incoming:
            while data := incoming.recv(1 << 20):
                got += len(data)
        work.join()
        return got


def test_an_address_that_another_host_s_container_has_is_noticed(line: Line) -> None:
    """Neighbour discovery reaches those whose addresses it is about, wherever they are."""
    first, last = line.boxes[0], line.boxes[3]
    first.ip("address add fd00:8::1/64 dev tulle0")
    state = ("ip", "-6", "address", "show", "to", "fd00:8::1")
    wait_until(lambda: "tentative" not in first.run(*state).stdout)
    # By default there is one probe, and its reply has a second to pass the daemons of three hosts.
    last.run("sysctl", "-qw", "net.ipv6.conf.tulle0.dad_transmits=60")
    last.ip("address add fd00:8::1/64 dev tulle0")
    wait_until(lambda: "dadfailed" in last.run(*state).stdout)
    last.run("sysctl", "-qw", "net.ipv6.conf.tulle0.dad_transmits=1")


def test_routers_are_not_advertised_across_hosts(line: Line) -> None:
    first, last = line.boxes[0], line.boxes[3]
    wait_until(lambda: link_local(first))
    advert = bytes([134, 0, 0, 0, 64, 0, 0x07, 0x08]) + bytes(8)
    with (
        first.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as forging,
        last.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as listening,
        line.hosts[0].socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as host,
    ):
        forging.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        forging.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, first.index)
        for message in (advert, bytes([133]) + bytes(7)):
            forging.sendto(message, ("ff02::1", 0))
        heard = receive_all([listening, host], 0.3, lambda messages: any(data[0] == 133 for data in messages))
        far, near = ({data[0] for data in messages} for messages in heard)
    assert 133 in far
    assert 133 in near
    assert 134 not in far | near
    assert line.hosts[0].report()["Router"]["Counters"]["drop_router_advert"] > 0


def test_leaves_are_known_soon_after_a_container_has_sent_a_membership_query(line: Line) -> None:
    """Bridges that heard it would take it for a multicast router's, and leave it to that to notice leaves."""
    group, general_query = "239.8.8.7", bytes.fromhex("1164ee9b00000000")
    with line.boxes[2].socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IGMP) as asking:
        asking.sendto(general_query, ("224.0.0.1", 0))
    with line.boxes[3].join(group, PORT):
        wait_listeners(line, group, 4)
    wait_listeners(line, group)


def test_a_host_without_its_daemon_misses_nothing(line: Line) -> None:
    """Nobody tells the others what is joined there, so they send everything. The last test: it stays dead."""
    group = "239.8.8.8"
    with line.boxes[1].join(group, PORT) as before:
        wait_until(lambda: line.boxes[0].reaches((group, PORT), before), what="the group is known")
        line.hosts[0].kill()
        with line.boxes[0].join(group, PORT) as listener:
            wait_until(
                lambda: line.boxes[2].reaches((group, PORT), listener), 30, "the others send everything there"
            )
        wait_until(lambda: line.boxes[0].reaches((group, PORT), before), what="its own frames leave")
