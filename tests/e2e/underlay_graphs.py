"""Clusters in which only some hosts reach each other."""

import itertools
import socket
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Interface

from lab import Container, Host, Lab, wait_until

Link = tuple[int, int]
PORT = 6000


@dataclass
class Network:
    """The hosts, a container on each, and the links that are up."""

    lab: Lab
    hosts: list[Host]
    boxes: list[Container]
    addresses: list[IPv4Interface]

    def use(self, links: Iterable[Link], one_way: Iterable[Link] = ()) -> None:
        """From now on these pairs exchange packets; the first of each pair in ``one_way`` sends in vain."""
        whole = {*links, *((other, one) for one, other in links)} - set(one_way)
        pairs = itertools.permutations(range(1, len(self.hosts) + 1), 2)
        self.lab.switch.cut(
            (self.hosts[one - 1].address, self.hosts[other - 1].address)
            for one, other in pairs
            if (one, other) not in whole
        )

    def transport(self, one: int, other: int) -> str | None:
        """What takes frames from one host to another; None if the two have no established connection."""
        for line in self.hosts[one - 1].view("connections").splitlines():
            words = line.replace(" encrypted ", " ", 1).split()
            if words[2] == "established" and words[4].endswith(f"({self.hosts[other - 1].short})"):
                return words[3]
        return None

    def wait_for(self, links: Iterable[Link]) -> None:
        """Until these links are established at both ends."""
        for one, other in [*links, *((other, one) for one, other in links)]:
            wait_until(lambda one=one, other=other: self.transport(one, other), 90, f"{one} to {other}")  # type: ignore[misc]

    def box(self, number: int) -> Container:
        return self.boxes[number - 1]

    def ip(self, number: int) -> str:
        return str(self.addresses[number - 1].ip)


@contextmanager
def heard_everywhere(network: Network) -> Iterator[list[Counter[bytes]]]:
    """How often each container receives each datagram that is broadcast meanwhile."""
    heard: list[Counter[bytes]] = [Counter() for _ in network.boxes]
    ended = threading.Event()

    def listen(receiver: socket.socket, counter: Counter[bytes]) -> None:
        receiver.settimeout(0.2)
        while not ended.is_set():
            try:
                counter[receiver.recv(2000)] += 1
            except TimeoutError:
                continue

    receivers = [box.socket() for box in network.boxes]
    for receiver in receivers:
        receiver.bind(("", PORT))
    threads = [threading.Thread(target=listen, args=pair) for pair in zip(receivers, heard, strict=True)]
    for thread in threads:
        thread.start()
    try:
        yield heard
    finally:
        ended.set()
        for thread in threads:
            thread.join()
        for receiver in receivers:
            receiver.close()


class Broadcaster:
    """Sends numbered datagrams to everybody out of one container."""

    def __init__(self, network: Network, number: int) -> None:
        self._number = number
        self._target = str(network.addresses[number - 1].network.broadcast_address)
        self._socket = network.box(number).socket()
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        self.sent: list[bytes] = []

    def send(self) -> bytes:
        self.sent.append(b"%d:%d" % (self._number, len(self.sent)))
        self._socket.sendto(self.sent[-1], (self._target, PORT))
        return self.sent[-1]

    @contextmanager
    def going_on(self) -> Iterator[None]:
        """Meanwhile send fifty a second."""
        ended = threading.Event()

        def go_on() -> None:
            while not ended.wait(0.02):
                self.send()

        thread = threading.Thread(target=go_on)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def close(self) -> None:
        self._socket.close()


def all_pairs_talk(network: Network) -> bool:
    pairs = itertools.permutations(range(1, len(network.hosts) + 1), 2)
    return all(network.box(one).pings(network.ip(other)) for one, other in pairs)
