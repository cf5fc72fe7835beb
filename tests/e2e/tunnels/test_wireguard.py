"""With a password, frames are encrypted in the kernel where both hosts have WireGuard, and only leave so."""

import secrets

import pytest
from reported import saved_peers

from e2e.wireguard_lab import FULL_SIZE, PASSWORD, transports
from lab import Host, Lab, probe, wait_until
from lab.container import Container
from lab.nat import Kind, Nat
from lab.wiretap import Wiretap
from testlib.families import also_over_ipv6
from tulle.host.wireguard.device import is_available
from tulle.host.wireguard.netlink import Device, WireguardSocket
from tulle.node.nat_traversal.agreement import public_key

pytestmark = [
    pytest.mark.wireguard,
    pytest.mark.skipif(not is_available(), reason=f"{probe.KERNEL_LACKS} WireGuard"),
]


def key_of(host: Host) -> bytes:
    """The public key of its WireGuard device."""
    return public_key(_device(host).private)


def known_keys(host: Host) -> set[bytes]:
    """The keys of the hosts that its kernel exchanges packets with."""
    return set(_device(host).peers)


def _device(host: Host) -> Device:
    def read() -> Device | None:
        with WireguardSocket() as wireguard:
            return wireguard.read("tulle-wg")

    found = host.inside(read)
    assert found is not None, f"{host.short} has no device"
    return found


def speak(speaker: Container, address: object, marker: bytes) -> None:
    """Send packets that can be recognized on the wire, whether or not they arrive."""
    with speaker.socket() as sender:
        for _ in range(20):
            sender.sendto(marker * 10, (str(address), 7000))


@also_over_ipv6
def test_the_kernel_encrypts_frames(lab: Lab) -> None:
    one, two = hosts = lab.cluster(2, "--password", PASSWORD)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address = two.attach(there).ip
    for host in hosts:
        wait_until(lambda host=host: transports(host) == {"wireguard"}, 60, "WireGuard carries")  # type: ignore[misc]
    wait_until(lambda: here.pings(address, size=FULL_SIZE, whole=True), what="a ping of full size")
    assert f" mtu={1376 if one.address.version == 4 else 1358} path-mtu=1500 " in one.view("connections")


def fragmented(host: Host) -> int:
    """How many IPv4 packets the host has fragmented."""
    names, values = (line.split() for line in host.run("head", "-n2", "/proc/net/snmp").stdout.splitlines())
    return int(values[names.index("FragOKs")])


def test_status_gives_the_mtu_that_fits_the_underlay(lab: Lab) -> None:
    one, two = hosts = [lab.host(mtu=1450) for _ in range(2)]

    def launch(*options: str) -> None:
        one.begin_launch("--password", PASSWORD, *options)
        two.begin_launch("--password", PASSWORD, *options, one)
        for host in hosts:
            host.wait_ready()
        wait_until(lambda: transports(one) == transports(two) == {"wireguard"}, 60, "WireGuard is used")

    launch()
    assert " mtu=1326 path-mtu=1450 " in one.view("connections")
    assert "run `tulle set --mtu 1340` on all hosts" in one.view("status")

    for host in hosts:
        host.stop()
    launch("--mtu", "1340")
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    address, before = two.attach(there).ip, fragmented(one)
    wait_until(lambda: here.pings(address, size=1340 - 28, whole=True), what="a ping of full size")
    assert fragmented(one) == before
    assert " mtu=1340 path-mtu=1450 " in one.view("connections")
    assert "fragmented" not in one.view("status")


def test_a_new_daemon_recognizes_a_host_without_one(lab: Lab) -> None:
    """The tables of the earlier daemon have only its address inside WireGuard."""
    one, two = lab.cluster(2, "--password", PASSWORD)
    two.attach(two.container("db"), "--hostname", "db")
    wait_until(lambda: transports(one) == transports(two) == {"wireguard"} and saved_peers(one) == 1, 60)
    one.kill()
    two.kill()
    one.relaunch()
    wait_until(lambda: "does not run; its containers continue" in one.view("status"), 60)


def test_frames_leave_encrypted_or_not_at_all(lab: Lab) -> None:
    """Whatever happens to the daemon, to the device and to routes; the host in the middle relays."""
    one, two, three = lab.make_hosts(3)
    lab.cut(one, three)
    two.begin_launch("--password", PASSWORD)
    one.begin_launch("--password", PASSWORD, two)
    three.begin_launch("--password", PASSWORD, two)
    for host in (one, two, three):
        host.wait_ready()
    lab.wait_connected([one, two])
    lab.wait_connected([two, three])
    here, near, far = one.container("a"), two.container("b"), three.container("c")
    one.attach(here)
    addresses = [two.attach(near).ip, three.attach(far).ip]
    marker = secrets.token_hex(16).encode()
    with Wiretap(one, "eth0") as wire, Wiretap(here, "tulle0") as inside:
        wait_until(lambda: all(transports(host) == {"wireguard"} for host in (one, two, three)))
        wait_until(lambda: all(here.pings(address) for address in addresses), what="pings across")
        assert all(here.pings(address, size=FULL_SIZE, whole=True) for address in addresses)
        assert "encrypted   wireguard" in one.view("connections")

        stream = here.ping_stream(addresses[0], lab.directory / "ping.log")
        wait_until(lambda: stream.replies > 5)
        one.kill()
        speak(here, addresses[0], marker)
        answers = stream.replies
        wait_until(lambda: stream.replies > answers + 20)
        one.relaunch()
        lab.wait_connected([one, two])
        wait_until(lambda: transports(one) == {"wireguard"})
        sent, answered = stream.stop()
        assert answered >= sent - 1, "the kernel goes on without the daemon, and with the next one"

        one.run("ip", "link", "delete", "tulle-wg")
        speak(here, addresses[0], marker)
        wait_until(lambda: one.run("ip", "link", "show", "tulle-wg"), what="a device that is back")
        wait_until(lambda: transports(one) == {"wireguard"})
        wait_until(lambda: all(here.pings(address) for address in addresses), what="pings through it")

        one.kill()
        one.ip(f"route add default via {two.address}", "route flush table 6784")
        one.nft("flush ruleset")
        speak(here, addresses[0], marker)
        one.run("ip", "link", "delete", "tulle-wg")
        speak(here, addresses[0], marker)
        one.run("ip", "route", "add", "240.0.0.0/4", "via", str(two.address), "metric", "1")
        one.run("ip", "route", "add", "240.0.0.0/6", "via", str(two.address), "metric", "1")
        one.run("ip", "route", "add", "244.0.0.0/6", "via", str(two.address), "metric", "1")
        speak(here, addresses[0], marker)
        assert not here.pings(addresses[0], wait=1)
        wait_until(lambda: inside.heard(marker), what="the marker in clear where it is born")
        assert not wire.heard(marker)


def test_hosts_behind_nat_talk_directly(lab: Lab) -> None:
    """Through the kernel, so it does not matter whether a daemon runs; one that cannot takes the sleeve."""
    hub = lab.host("hub")
    left, right = (
        Nat(lab, f"home{number}", number, Kind.PORT_RESTRICTED).host(name)
        for number, name in enumerate(("left", "right"), 1)
    )
    hub.begin_launch("--password", PASSWORD, "--no-fastdp")
    for host in (left, right):
        host.begin_launch("--password", PASSWORD, hub)
    for host in (hub, left, right):
        host.wait_ready()
    boxes = [host.container("box") for host in (hub, left, right)]
    addresses = [host.attach(box).ip for host, box in zip((hub, left, right), boxes, strict=True)]
    wait_until(lambda: " direct      encrypted   wireguard " in left.view("connections"), 90)
    wait_until(lambda: " direct      encrypted   wireguard " in right.view("connections"), 90)
    assert transports(left) == {"sleeve"}
    wait_until(lambda: boxes[1].pings(addresses[0]), what="an answer through the sleeve")
    stream = boxes[1].ping_stream(addresses[2], lab.directory / "ping.log")
    wait_until(lambda: stream.replies > 5)
    right.kill()
    answers = stream.replies
    wait_until(lambda: stream.replies > answers + 100, what="answers without a daemon at the other end")
    right.relaunch()
    wait_until(lambda: " direct      encrypted   wireguard " in right.view("connections"), 90)
    answers = stream.replies
    wait_until(lambda: stream.replies > answers + 20)
    sent, answered = stream.stop()
    assert answered >= sent - 1


def test_a_new_password_interrupts_nothing_and_a_revoked_key_leaves_every_kernel(lab: Lab) -> None:
    hosts = one, two, three = lab.cluster(3, "--password", PASSWORD)
    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box).ip for host, box in zip(hosts, boxes, strict=True)]
    wait_until(lambda: all(transports(host) == {"wireguard"} for host in hosts), 60)
    wait_until(lambda: all(boxes[0].pings(address) for address in addresses[1:]), what="pings across")
    gone = key_of(three)
    assert gone in known_keys(one) & known_keys(two)

    stream = boxes[0].ping_stream(addresses[1], lab.directory / "ping.log")
    wait_until(lambda: stream.replies > 5)
    one.tulle("cluster", "rotate")
    two.tulle("host", "revoke", three.short)
    wait_until(lambda: gone not in known_keys(one) | known_keys(two), what="kernels without the revoked key")
    assert not boxes[2].pings(addresses[1], wait=1)
    answers = stream.replies
    wait_until(lambda: stream.replies > answers + 20)
    sent, answered = stream.stop()
    assert answered >= sent - 1
    assert transports(one) == transports(two) == {"wireguard"}


def test_a_rebooted_host_reaches_a_host_without_a_daemon(lab: Lab) -> None:
    one, two, three = hosts = lab.cluster(3, "--password", PASSWORD)
    served = three.container("db")
    address = three.attach(served).ip
    for host in hosts:
        wait_until(lambda: transports(host) == {"wireguard"})  # noqa: B023
        wait_until(lambda: saved_peers(host) == 2, what="it has saved where the others are")  # noqa: B023
    three.kill()
    one.reboot()
    wait_until(lambda: one.short not in two.view("peers"), what="the others have noticed")
    one.relaunch()
    client = one.container("client")
    own = one.attach(client).ip
    wait_until(lambda: client.pings(address), 60, "the rebooted host reaches it")
    assert served.pings(own)
