"""With a password nothing readable leaves a host, relayed or not, data or control."""

import secrets
import select
import socket
import struct
import time
from collections.abc import Generator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.wiretap import Wiretap
from tulle.host.wireguard.device import is_available

pytestmark = pytest.mark.wireguard

PASSWORD = "swordfish-in-the-dark"


@pytest.fixture(scope="module")
def line(request: pytest.FixtureRequest) -> Generator[list[Host]]:
    """Three hosts of which the outer two reach each other over the middle only, and trust the wire."""
    with Lab(mode=getattr(request, "param", Mode.README)) as lab:
        lab.forks = False  # a test reads the daemons' command lines
        one, two, three = lab.make_hosts(3)
        lab.cut(one, three)
        trusting = ("--trusted-subnets", "10.99.0.0/24")
        two.begin_launch("--password", PASSWORD)
        one.begin_launch("--password", PASSWORD, *trusting, two)
        three.begin_launch("--password", PASSWORD, *trusting, two)
        for host in (one, two, three):
            host.wait_ready()
        lab.wait_connected([one, two])
        lab.wait_connected([two, three])
        yield [one, two, three]


@pytest.mark.smoke("core")
def test_nothing_readable_leaves_a_host(line: list[Host]) -> None:
    marker = secrets.token_hex(16)
    one, two, three = line
    with ExitStack() as stack:
        wires = [stack.enter_context(Wiretap(host, "eth0")) for host in line]
        here, there = one.container("a"), three.container("b")
        one.attach(here)
        inside = stack.enter_context(Wiretap(here, "tulle0"))
        theirs = three.attach(there).ip
        two.tulle("dns", "add", theirs, "-h", f"{marker}.tulle.internal")
        wait_until(lambda: one.knows(f"{marker}.tulle.internal"), what="a name that only gossip can tell")
        wait_until(lambda: here.pings(theirs), what="a ping over the relay")
        receiver = stack.enter_context(there.socket())
        receiver.bind(("", 7000))
        sender = stack.enter_context(here.socket())
        for size in (100, 1300, 9000):
            payload = (marker.encode() * 300)[:size]
            wait_until(lambda p=payload: sender.sendto(p, (str(theirs), 7000)) and receiver.recv(10_000) == p)
        wait_until(lambda: inside.heard(marker.encode()), what="the marker in clear where it is born")
    for wire in wires:
        assert any(_is_udp(frame, 6783) for frame in wire.frames)
        assert not wire.heard(marker.encode())
        assert not wire.heard(PASSWORD.encode())


def _is_udp(frame: bytes, port: int) -> bool:
    ethertype, protocol = frame[12:14], frame[23:24]
    return (ethertype, protocol) == (b"\x08\x00", b"\x11") and struct.unpack_from(">H", frame, 36)[0] == port


def test_status_shows_the_transport_and_why_no_better_one_is_used(line: list[Host]) -> None:
    one = line[0]
    transport = "wireguard" if is_available() else "sleeve"

    def transports() -> list[tuple[str, bool]]:
        found = [link for link in one.report()["Router"]["Connections"] if link["State"] == "established"]
        return [(link["Attrs"]["name"], link["Attrs"]["encrypted"]) for link in found]

    wait_until(lambda: transports() == [(transport, True)], what=f"{transport} carries the frames")
    text = one.view("connections")
    assert f"encrypted   {transport}" in text
    assert "must be encrypted" in text
    assert ("this host's kernel has no WireGuard" in text) is (transport == "sleeve")
    assert "does not use the fastest transport" not in one.tulle("status")


def test_trust_of_one_side_alone_changes_nothing(line: list[Host]) -> None:
    """The outer hosts trust the wire, the middle one does not."""
    for host in line:
        assert "unencrypted" not in host.view("connections")


def test_the_password_is_never_exposed(line: list[Host]) -> None:
    for host in line:
        said = [
            host.tulle("report"),
            host.tulle("status"),
            host.http("GET", "/metrics")[1],
            host.log.read_text(),
        ]
        said += [_command_line(pid) for pid in host.pids()]
        assert not [text for text in said if PASSWORD in text]


def test_local_users_get_no_secret(line: list[Host]) -> None:
    host = line[0]
    for file in (host.state / "host-key", host.state / "tulle.db", *host.state.glob("tulle.db-*")):
        assert file.stat().st_mode & 0o077 == 0, file
    with host.inside(lambda: socket.socket(socket.AF_UNIX)) as client, suppress(ConnectionError):
        client.settimeout(60)
        client.connect("\0tulle-daemon")
        client.sendall(b"GET /report HTTP/1.0\r\n\r\n")
        assert client.recv(100) == b""


def _command_line(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:
        return ""


@pytest.mark.parametrize("line", [Mode.NO_WIREGUARD], ids=["sleeve"], indirect=True)
def test_datagrams_that_were_recorded_forged_or_cut_short_change_nothing(line: list[Host]) -> None:
    one, two, three = line
    here, there = one.container("c"), three.container("d")
    one.attach(here)
    theirs = three.attach(there).ip
    wait_until(lambda: here.pings(theirs), what="a ping over the relay")
    recorded: list[bytes] = []
    while len(recorded) < 10:  # on a busy machine several frames travel in one datagram
        with Wiretap(one, "eth0") as wire:
            assert here.pings(theirs, count=5, size=1000)
        recorded += [frame[42:] for frame in wire.frames if _is_udp(frame, 6783)]
    before = two.report()["Router"]
    with three.socket() as stranger:
        for payload in recorded[:20]:
            flipped = payload[:-1] + bytes((payload[-1] ^ 1,))
            for forged in (payload, flipped, payload[:-3], payload[:9], payload + b"x", payload[::-1]):
                stranger.sendto(forged, (str(two.address), 6783))
        assert here.pings(theirs, count=5)
        assert not select.select([stranger], [], [], 0)[0], "they get no response"

    def dropped(counter: str) -> int:
        return int(two.report()["Router"]["Counters"][counter]) - int(before["Counters"][counter])

    for counter in ("sleeve_dropped", "sleeve_strangers"):
        wait_until(lambda: dropped(counter) >= 20, what=f"they are counted as {counter}")  # noqa: B023
    links = two.report()["Router"]["Connections"]
    assert [link["Address"] for link in links] == [link["Address"] for link in before["Connections"]]
    assert all(link["State"] == "established" for link in links)


def test_a_revoked_host_exchanges_nothing_more(lab: Lab) -> None:
    """Also not by the tunnels of before, which kernels go on using when a daemon ends."""
    trusting = ("--trusted-subnets", "10.99.0.0/24")
    one, two, outcast = lab.cluster(3, "--password", PASSWORD, *trusting)
    boxes = [host.container("box") for host in (one, two, outcast)]
    addresses = [host.attach(box).ip for host, box in zip((one, two, outcast), boxes, strict=True)]
    wait_until(lambda: all(boxes[0].pings(address) for address in addresses[1:]), what="pings across")
    stream = boxes[0].ping_stream(addresses[2], lab.directory / "ping.log")
    wait_until(lambda: stream.replies > 3)
    one.stop()
    one.relaunch()
    lab.wait_connected([one, two, outcast])
    sent, answered = stream.stop()
    assert answered >= sent - 1, "a restart changes nothing"
    one.stop()
    assert f"can be reached: {one.short}\n" in two.tulle("host", "revoke", outcast.short)
    one.relaunch()
    lab.wait_connected([one, two])
    wait_until(lambda: boxes[0].pings(addresses[1]), what="a ping between the others")
    wait_until(lambda: not boxes[0].pings(addresses[2], wait=1), what="the end of the tunnel to the outcast")
    assert not boxes[2].pings(addresses[1], wait=1)


def test_refused_commands_say_that_a_host_is_revoked(lab: Lab) -> None:
    """The usual advice, a plain ``cluster leave``, fails on such a host."""
    one, outcast = lab.cluster(2)
    outcast.attach(outcast.container("box"))
    wait_until(lambda: outcast.short in one.owners())
    assert f"{outcast.short} is revoked" in one.tulle("host", "revoke", outcast.short)
    wait_until(lambda: "It is expelled" in str(one.refuses("host", "rm", outcast.short)))
    wait_until(lambda: "cluster leave --force" in str(outcast.refuses("join", one.address)), 60)


@pytest.mark.gate
def test_no_third_host_reads_unicast_for_a_host_that_is_down_or_removed(lab: Lab) -> None:
    marker = secrets.token_bytes(16)
    one, two, three = lab.cluster(3, "--password", PASSWORD, "--no-fastdp")
    sender = one.container("app")
    one.attach(sender)
    address = three.attach(three.container("db")).ip
    wait_until(lambda: sender.pings(address), what="a ping")
    with Wiretap(two, "tulle-tap") as tap, sender.socket() as udp:

        def send_for_three_seconds() -> None:
            for _ in range(60):
                udp.sendto(marker, (str(address), 7777))
                time.sleep(0.05)

        three.stop()
        send_for_three_seconds()
        assert not tap.heard(marker), "relayed without the key"
        one.tulle("host", "revoke", three.short)
        send_for_three_seconds()
        assert not tap.heard(marker), "flooded without the route"
