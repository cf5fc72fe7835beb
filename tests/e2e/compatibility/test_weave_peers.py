"""Weave Net peers in a tulle cluster, played by the independent implementation in ``weave_peer``."""

import socket
from ipaddress import IPv4Network

import pytest

from e2e.weave_lab import THEIR_CONTAINER, answer_query, dialled, heard, weave_peer
from e2e.weave_peer import WeavePeer
from lab import Container, Host, Lab, Mode, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.mode(Mode.BARE)  # as with `weave launch`

PASSWORD = "correct horse battery"
MIGRATING = "--weave-net-peers", "allow"


def connection(host: Host) -> str:
    """What the host says of its connection to the Weave Net peer."""
    return "\n".join(line for line in host.view("connections").splitlines() if "original" in line)


@pytest.mark.parametrize(("password", "mtu"), [("", 1438), (PASSWORD, 1414)], ids=["plain", "encrypted"])
def test_a_weave_net_peer_joins_the_cluster(lab: Lab, password: str, mtu: int) -> None:
    ours, behind, theirs = lab.make_hosts(3)
    words = ("--password", password, *MIGRATING) if password else ()
    ours.launch("--ipalloc-init", "consensus=1", *words)
    behind.launch("--ipalloc-init", "consensus=1", *words, ours)
    lab.cut(behind, theirs)
    box, far = ours.container("box"), behind.container("far")
    address, far_address = ours.attach(box), behind.attach(far)
    with weave_peer(theirs, password) as peer:
        dialled(peer, theirs, ours)
        wait_until(lambda: peer.established, 10, "the heartbeats of both were heard")
        wait_until(lambda: f"mtu={mtu}" in connection(ours), 10, "the MTU was found")
        assert ("encrypted sleeve" if password else "established sleeve") in " ".join(
            connection(ours).split()
        )
        for control in ((2, b""), (3, mtu.to_bytes(2, "big"))):
            wait_until(lambda: control in peer.controls, what="what the peer has asked is answered")  # noqa: B023
        wait_until(lambda: box.pings(THEIR_CONTAINER), 10, "their container answers")
        assert peer.pings(address.ip, 1)
        wait_until(lambda: far.pings(THEIR_CONTAINER), 20, "the host behind reaches it over a relay")
        assert peer.pings(far_address.ip, 2)
        assert bytes.fromhex(behind.report()["Router"]["Name"].replace(":", "")) in peer.where.values()
        everybody_is_heard_once(peer, box, far, address.network)
        smaller_path(ours, theirs, box, mtu)
    with weave_peer(theirs, password) as again:
        dialled(again, theirs, ours)
        assert again.pings(address.ip, 3), "a peer that comes back is as good as new"


def test_frames_follow_a_restarted_router_to_its_new_short_id(lab: Lab) -> None:
    """The router's container sends nothing by itself, and ours has its MAC address already."""
    ours, theirs = lab.make_hosts(2)
    ours.launch("--ipalloc-init", "consensus=1", "--password", PASSWORD, *MIGRATING)
    box = ours.container("box")
    ours.attach(box)
    for short_id in (101, 202):
        with weave_peer(theirs, PASSWORD) as peer:
            peer.short_id = short_id
            mac = peer.container.mac.hex(":")
            box.run("ip", "neighbour", "replace", str(THEIR_CONTAINER), "lladdr", mac, "dev", "tulle0")
            dialled(peer, theirs, ours)
            wait_until(lambda: box.pings(THEIR_CONTAINER), 20, f"it answers with the short id {short_id}")
        wait_until(lambda: "established" not in connection(ours), what="the router has stopped")


def everybody_is_heard_once(peer: WeavePeer, box: Container, far: Container, network: IPv4Network) -> None:
    """Broadcasts of our containers, near and behind a relay, reach the Weave Net peer once each."""
    for container, word in ((box, b"from near"), (far, b"from far")):
        with container.socket() as out:
            out.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            out.sendto(word, (str(network.broadcast_address), 6000))
        wait_until(lambda word=word: heard(peer, word) > 0, 5, "the broadcast is heard")
    assert [heard(peer, word) for word in (b"from near", b"from far")] == [1, 1]


def smaller_path(ours: Host, theirs: Host, box: Container, mtu: int) -> None:
    """The path MTU drops: packets with DF get an ICMP error, and the rest goes in fragments."""
    for host in (ours, theirs):
        host.ip("link set eth0 mtu 1300")
    wait_until(lambda: f"mtu={mtu - 200}" in connection(ours), 10, "the smaller MTU was found")
    box.run("ping", "-M", "dont", "-c", "1", "-w", "60", "-s", "1272", str(THEIR_CONTAINER), timeout=90)
    command = ("ping", "-M", "do", "-c", "1", "-w", "60", "-s", "1272", str(THEIR_CONTAINER))
    assert f"mtu = {mtu - 200}" in box.run(*command, check=False).stdout


def test_a_trusted_weave_net_peer_falls_back_to_the_sleeve(lab: Lab) -> None:
    ours, theirs = lab.make_hosts(2)
    listening = theirs.socket(kind=socket.SOCK_STREAM)
    listening.bind(("", 6783))
    listening.listen()
    trust = ("--password", PASSWORD, "--trusted-subnets", "10.99.0.0/24")
    ours.begin_launch("--ipalloc-init", "consensus=1", *trust, theirs)
    answer_query(theirs, listening, PASSWORD)  # which allows the handshake, without an option
    ours.wait_ready()
    box = ours.container("box")
    ours.attach(box)
    with listening, weave_peer(theirs, PASSWORD, "fastdp sleeve", trusts=True) as peer:
        peer.accept(listening)
        peer.start()
        assert peer.index == 1
        wait_until(lambda: "mtu=1438" in connection(ours), 10, "sleeve carries the frames, in the clear")
        assert "unencrypted sleeve" in " ".join(connection(ours).split())
        assert box.pings(THEIR_CONTAINER)


def test_tulle_relays_between_two_weave_net_peers(lab: Lab) -> None:
    left, ours, right = lab.make_hosts(3)
    lab.cut(left, right)
    ours.launch("--ipalloc-init", "consensus=1", "--password", PASSWORD, *MIGRATING)
    with weave_peer(left, PASSWORD) as one, weave_peer(right, PASSWORD, number=2) as two:
        dialled(one, left, ours)
        dialled(two, right, ours)
        assert one.pings(two.container.ip, 1)
        assert two.pings(one.container.ip, 2)
        assert one.where[two.container.mac] == two.name, "a relay does not change where a frame is from"


@pytest.mark.gate
@pytest.mark.mode(Mode.README)
def test_a_new_cluster_refuses_weave_nets_handshake(lab: Lab) -> None:
    first, second, theirs = lab.make_hosts(3)
    first.tulle("init")
    second.tulle(*first.tulle("host", "invite").split()[1:])
    password = (first.state / "password").read_text().strip()
    for host in (first, second):
        with weave_peer(theirs, password) as peer, pytest.raises(ConnectionError):
            dialled(peer, theirs, host)
        assert "`tulle set --weave-net-peers allow`" in str(host.report()["Router"]["Refused"])

    assert str(Code.WEAVE_PEER_REFUSED) not in str(first.report()["Problems"])
    for _ in range(2):
        with weave_peer(theirs, password) as peer, pytest.raises(ConnectionError):
            dialled(peer, theirs, first)
    assert str(theirs.address) in provoked(Code.WEAVE_PEER_REFUSED, first.report())

    first.tulle("daemon", "stop")
    first.launch(*MIGRATING)
    with weave_peer(theirs, password) as peer:
        dialled(peer, theirs, first)
        wait_until(lambda: peer.established, what="the option admits it")
