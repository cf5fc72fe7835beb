"""A cluster in which few hosts reach each other, not all by the same transport, and what happens as it
changes.

Eight hosts, two rings that share a side:

    1 - 2 - 3 - 4 - 5
    |           |   |
    8 - - - - - 7 - 6

Where the tunnel's ports are blocked frames go by the sleeve. Each test leaves the underlay as it found it.
"""

import time
from collections.abc import Generator, Iterable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from e2e.underlay_graphs import Broadcaster, Link, Network, all_pairs_talk, heard_everywhere
from lab import Lab, Mode, wait_until
from netns.vxlan_lab import transfer

LINKS: list[Link] = [(1, 2), (2, 3), (3, 4), (4, 5), (5, 6), (6, 7), (4, 7), (7, 8), (1, 8)]
SLEEVES: list[Link] = [(2, 3), (4, 5), (7, 8)]
"""Links on which UDP 6784 is blocked."""


def neighbours(number: int) -> list[int]:
    """The hosts that this one has a link to."""
    return [other for link in LINKS if number in link for other in link if other != number]


@pytest.fixture(scope="module")
def network() -> Generator[Network]:
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:  # relays between plain VXLAN and the sleeve
        hosts = lab.make_hosts(8)
        made = Network(lab, hosts, [], [])
        made.use(LINKS)
        address = {number: hosts[number - 1].address for number in range(1, 9)}
        lab.switch.rules(
            *(
                f"ip saddr {address[one]} ip daddr {address[other]} udp dport 6784 drop"
                for pair in SLEEVES
                for one, other in (pair, pair[::-1])
            )
        )
        for some in (hosts[::2], hosts[1::2]):  # all at once would keep a small machine busy for long
            for host in some:
                known = [hosts[number - 1] for number in neighbours(host.number)]
                host.begin_launch("--ipalloc-init", f"consensus={len(hosts)}", *known)
            for host in some:
                host.wait_ready()
        for host in hosts:
            made.boxes.append(host.container("box"))
            made.addresses.append(host.attach(made.boxes[-1]))
        made.wait_for(LINKS)
        yield made


def drops(network: Network, counter: str) -> int:
    return sum(host.report()["Router"]["Counters"][counter] for host in network.hosts)


def nothing_circles(network: Network) -> bool:
    """Whether no packet uses up its hops for a while. Some may, until all hosts have heard of a change."""
    before = drops(network, "drop_hops")
    time.sleep(0.5)
    return drops(network, "drop_hops") == before


def each_hears_each_once(network: Network, frames: int = 10) -> bool:
    """Whether nothing was lost, as can happen on a busy machine; nothing may come twice in any case."""
    with ExitStack() as stack:
        senders = [
            stack.enter_context(closing(Broadcaster(network, number)))
            for number in range(1, len(network.hosts) + 1)
        ]
        heard = stack.enter_context(heard_everywhere(network))
        sent = {sender.send() for _ in range(frames) for sender in senders}
        with suppress(AssertionError):
            wait_until(lambda: all(one.keys() == sent for one in heard), 5)
    assert {times for one in heard for times in one.values()} == {1}
    return all(one.keys() == sent for one in heard)


def test_all_pairs_communicate_over_the_available_transports(network: Network) -> None:
    wait_until(lambda: all_pairs_talk(network), 60, "all pairs ping")
    for link in LINKS:
        wanted = "sleeve" if link in SLEEVES else "fastdp"
        wait_until(lambda link=link, wanted=wanted: network.transport(*link) == wanted)  # type: ignore[misc]
    amount = 5_000_000
    assert transfer(network.box(1), network.box(5), network.ip(5), amount) == amount
    wait_until(lambda: network.box(2).pings(network.ip(6), size=10_000), what="a ping in many pieces")


def test_broadcasts_come_exactly_once_to_every_host(network: Network) -> None:
    assert any(each_hears_each_once(network) for _ in range(5)), "everybody hears everything"


def ride_out(network: Network, links: Iterable[Link], one_way: Iterable[Link], log: Path) -> None:
    """Change the underlay under a stream of pings from host 1 to host 4, until they are answered again."""
    stream = network.box(1).ping_stream(network.ip(4), log)
    wait_until(lambda: stream.replies > 3)
    network.use(links, one_way)
    before = stream.replies
    wait_until(lambda: stream.replies > before + 20, 60, "the way around")
    stream.stop()


@pytest.mark.parametrize(
    ("lost", "one_way"),
    [([(1, 2)], []), ([(2, 3)], []), ([], [(3, 4)]), ([(7, 8)], [(5, 4)])],
    ids=["a tunnel", "a sleeve", "one way", "one of each"],
)
def test_failures_are_routed_around_without_duplicates(
    network: Network, lost: list[Link], one_way: list[Link], tmp_path: Path
) -> None:
    """Broadcasts go on all the time. Some are lost; none may come twice, while routes change or later."""
    sender = Broadcaster(network, 1)
    with heard_everywhere(network) as heard, sender.going_on():

        def all_hear() -> None:
            mark = len(sender.sent)
            wait_until(lambda: all(one.keys() & set(sender.sent[mark:]) for one in heard), 60, "all hear")
            wait_until(lambda: nothing_circles(network), what="no packet goes in circles")

        ride_out(network, [link for link in LINKS if link not in lost], one_way, tmp_path / "ping.log")
        all_hear()
        wait_until(lambda: all_pairs_talk(network), 60, "all pairs ping")
        network.use(LINKS)
        network.wait_for(LINKS)
        all_hear()
    assert [max(one.values()) for one in heard] == [1] * 8
    sender.close()
