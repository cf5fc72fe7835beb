"""Sends, receives and captures numbered multicast datagrams."""

import socket
from collections.abc import Iterable
from dataclasses import dataclass

from lab import Container, Host, Lab, receive_all

PORT = 5000
TUNNEL = "tulle-vx"
EVERYTHING = 3
"""The protocol under which a packet socket gets all frames."""


@dataclass
class Line:
    """The hosts and a container on each."""

    lab: Lab
    hosts: list[Host]
    boxes: list[Container]


def listeners(line: Line, host: Host, group: str) -> set[str]:
    """The names of the hosts that, according to this host, listen to a group."""
    router = host.report()["Router"]
    names = {peer["Name"]: peer["NickName"] for peer in router["Peers"]}
    return {names[one["Peer"]] for one in router["MulticastInterests"] if group in one["Groups"]}


class Tap:
    """All frames that come out of the tunnel of a host."""

    def __init__(self, host: Host) -> None:
        self._socket = host.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(EVERYTHING))
        self._socket.bind((TUNNEL, EVERYTHING))

    def __enter__(self) -> Tap:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def frames(self, payload: bytes, expected: int = 0) -> int:
        """How many of them had this in them, until there are the expected ones and it is quiet."""

        def found(frames: list[bytes]) -> int:
            return sum(payload in frame for frame in frames)

        return found(receive_all([self._socket], quiet=0.3, enough=lambda heard: found(heard) >= expected)[0])


def send(box: Container, group: str, payloads: Iterable[bytes]) -> None:
    with box.multicast_sender(ipv6=":" in group) as sender:
        for payload in payloads:
            sender.sendto(payload, (group, PORT))


def numbered(word: str, count: int = 30) -> list[bytes]:
    return [f"{word}-{number:03}".encode() for number in range(count)]


def received(count: int, *listeners: socket.socket) -> list[list[bytes]]:
    """What each of them hears, sorted: so many datagrams, and what comes besides."""
    heard = receive_all(listeners, quiet=0.3, enough=lambda payloads: len(payloads) >= count)
    return [sorted(payloads) for payloads in heard]
