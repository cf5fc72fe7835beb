"""Starts ``weave_peer``, an independent implementation of Weave Net's protocol, and reads what it saw."""

import socket
from collections.abc import Generator
from contextlib import contextmanager
from ipaddress import IPv4Address

import pytest

from e2e.weave_peer import WeavePeer
from lab import Host

THEIR_CONTAINER = IPv4Address("10.47.0.99")


@contextmanager
def weave_peer(
    place: Host, password: str = "", overlays: str = "sleeve", trusts: bool = False, number: int = 1
) -> Generator[WeavePeer]:
    """A peer on a host; its container has the address 10.47.0.99, or that of another number."""
    container = THEIR_CONTAINER + number - 1
    peer = WeavePeer(number, place.socket(), container, password.encode(), overlays, trusts=trusts)
    try:
        yield peer
    finally:
        peer.close()


def dialled(peer: WeavePeer, place: Host, target: Host) -> None:
    peer.dial(place.socket(kind=socket.SOCK_STREAM), target.address)
    peer.start()


def answer_query(place: Host, listening: socket.socket, password: str) -> None:
    """Play Weave Net for a new host that asks for the cluster's options."""
    with weave_peer(place, password) as peer, pytest.raises(ConnectionError):  # a query only reads
        peer.accept(listening)


def heard(peer: WeavePeer, word: bytes) -> int:
    return sum(word in frame for frame in peer.container.heard)
