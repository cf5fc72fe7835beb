"""What the kernel counts of each sender and receiver."""

import socket
import threading
from collections import Counter

import pytest

from lab import Container, Lab
from lab.wait import wait_until
from netns.vxlan_lab import Links, Node, Postman, connect, full_mesh, make_nodes, transfer
from tulle.host.maps.traffic import ANY_GROUP, Pair, PairTraffic

pytestmark = pytest.mark.slow

AMOUNT = 3_000_000


def mac(number: int) -> bytes:
    """That of the container with this number."""
    return bytes.fromhex(f"0200000000{number:02x}")


def between(found: dict[Pair, PairTraffic], one: int, other: int) -> PairTraffic:
    return found[Pair(mac(one), mac(other))]


def new_traffic(node: Node, one: bytes, *others: bytes) -> dict[Pair, PairTraffic]:
    """With both directions between ``one`` and each other. A flow that is renewed during a reading is only
    in the next one."""
    found: dict[Pair, PairTraffic] = {}

    def is_complete() -> bool:
        for pair, traffic in node.path.new_traffic().items():
            found[pair] = traffic.plus(found.get(pair))
        return all(Pair(one, other) in found and Pair(other, one) in found for other in others)

    wait_until(is_complete, what="the pairs are counted")
    return found


@pytest.mark.parametrize("sleeves", [[], [(1, 2)]], ids=["tunnel", "sleeve"])
def test_both_hosts_count_what_their_containers_exchange(lab: Lab, sleeves: Links) -> None:
    nodes = make_nodes(lab, 2)
    connect(nodes, [(1, 2)], sleeves)
    containers = [node.container() for node in nodes]
    with Postman(nodes):
        assert containers[0].pings("10.1.0.2")
        for node in nodes:
            node.path.new_traffic()
        assert transfer(*containers, "10.1.0.2", AMOUNT) == AMOUNT
        for node in nodes:
            found = new_traffic(node, mac(1), mac(2))
            there, back = between(found, 1, 2), between(found, 2, 1)
            assert AMOUNT < there.size < AMOUNT * 1.2
            assert AMOUNT / 1400 < there.packets < AMOUNT / 1000
            assert 0 < back.size < AMOUNT / 5
            addresses = (b"\x0a\x01\x00\x01", b"\x0a\x01\x00\x02")
            assert (there.source_address, there.target_address) == addresses
            assert (back.source_address, back.target_address) == addresses[::-1]


def test_containers_of_one_host_and_the_host_itself(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    host = nodes[0].host
    one, neighbour, _ = nodes[0].container(), nodes[0].container(9), nodes[1].container()
    host.ip("address add 10.1.0.100/24 dev tulle")
    wait_until(lambda: one.pings("10.1.0.9") and one.pings("10.1.0.100"))
    wait_until(lambda: host.run("ping", "-c1", "-W1", "10.1.0.2", check=False).returncode == 0)
    nodes[0].path.new_traffic()
    assert transfer(one, neighbour, "10.1.0.9", AMOUNT) == AMOUNT
    found = new_traffic(nodes[0], mac(1), mac(9))
    assert AMOUNT < between(found, 1, 9).size < AMOUNT * 1.2
    assert between(found, 9, 1).size
    host.run("ping", "-c3", "-i0.1", "-s1000", "10.1.0.1")
    host.run("ping", "-c3", "-i0.1", "-s1000", "10.1.0.2")
    bridge = bytes.fromhex("020000000101")
    found = new_traffic(nodes[0], bridge, mac(1), mac(2))
    for pair in ((bridge, mac(1)), (mac(1), bridge), (bridge, mac(2)), (mac(2), bridge)):
        assert 3 * 1042 <= found[Pair(*pair)].size < 3 * 1042 + 300, pair


def test_no_frame_is_lost_or_counted_twice_when_there_are_many_pairs(lab: Lab) -> None:
    """They compete for the places in the per-CPU tables, while somebody reads."""
    (node,) = make_nodes(lab, 1)
    container = node.container()
    node.path.new_traffic()
    targets = [bytes.fromhex(f"0600{number:08x}") for number in range(1000)]
    rounds = 20

    def send() -> None:
        with raw_socket(container) as raw:
            for _ in range(rounds):
                for target in targets:
                    raw.send(target + mac(1) + b"\x88\xb6" + bytes(50))

    total = Counter[bytes]()
    sender = threading.Thread(target=send)
    sender.start()
    ended, found = False, {}
    while not ended or found:
        ended = not sender.is_alive()
        found = node.path.new_traffic()
        total.update({pair.target: traffic.packets for pair, traffic in found.items()})
    sender.join()
    assert {target: total[target] for target in targets} == dict.fromkeys(targets, rounds)


def test_broadcasts_are_one_pair_and_forgotten_pairs_do_no_harm(lab: Lab) -> None:
    (node,) = make_nodes(lab, 1)
    container = node.container()
    node.path.new_traffic()

    def broadcasts(expected: int) -> int:
        """How many are counted from now on; a busy kernel counts them a moment later."""
        counted = Counter[Pair]()

        def enough() -> bool:
            counted.update({pair: found.packets for pair, found in node.path.new_traffic().items()})
            return counted[Pair(mac(1), ANY_GROUP)] >= expected

        wait_until(enough, what=f"{expected} broadcasts")
        return counted[Pair(mac(1), ANY_GROUP)]

    with raw_socket(container) as raw:
        for target in (b"\xff" * 6, b"\x01\x00\x5e\x00\x00\x05"):
            raw.send(target + mac(1) + b"\x88\xb6" + bytes(50))
        assert broadcasts(2) == 2
        for number in range(20_000):  # more than there is room for
            raw.send(bytes.fromhex(f"0600{number:08x}") + mac(1) + b"\x88\xb6" + bytes(50))
        found = node.path.new_traffic()
        assert 4000 < len(found) < 10_000
        assert {traffic.packets for traffic in found.values()} == {1}
        raw.send(b"\xff" * 6 + mac(1) + b"\x88\xb6" + bytes(50))
        assert broadcasts(1) == 1


def test_the_next_daemon_counts_from_zero(lab: Lab) -> None:
    """Counters of metrics begin at zero with each daemon, so what was there before must not be added."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    containers = [node.container() for node in nodes]
    assert transfer(*containers, "10.1.0.2", AMOUNT) == AMOUNT
    nodes[0].path.close()
    nodes[0].reopen()
    found = nodes[0].path.new_traffic()
    assert sum(traffic.size for traffic in found.values()) < AMOUNT / 10
    assert containers[0].pings("10.1.0.2")
    assert between(new_traffic(nodes[0], mac(1), mac(2)), 1, 2).packets


def raw_socket(container: Container) -> socket.socket:
    made = container.socket(socket.AF_PACKET, socket.SOCK_RAW)
    made.bind(("tulle0", 0))
    return made
