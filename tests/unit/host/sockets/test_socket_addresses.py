"""Sockets that serve both families, and one on hosts that have no other."""

import socket
from contextlib import closing

import pytest

from tulle.host.sockets.socket_addresses import bound_socket, for_socket, from_socket, pack, unpack


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_one_socket_receives_both_families(address: str) -> None:
    with closing(bound_socket(socket.SOCK_DGRAM, "", 0)) as ours:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as theirs:
            theirs.sendto(b"there", (address, ours.getsockname()[1]))
            data, name = ours.recvfrom(10)
            assert (data, from_socket(name)) == (b"there", (address, theirs.getsockname()[1]))
            theirs.settimeout(10)
            ours.sendto(b"back", for_socket(from_socket(name), ours.family))
            assert theirs.recv(10) == b"back"


def test_without_ipv6_there_is_a_socket_for_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with closing(bound_socket(socket.SOCK_STREAM, "", 0)) as ours:
        assert ours.family == socket.AF_INET
        with socket.create_connection(("127.0.0.1", ours.getsockname()[1])):
            assert ours.accept()[0].close() is None


@pytest.mark.parametrize(
    ("address", "family"),
    [
        (("192.0.2.7", 6783), socket.AF_INET),
        (("192.0.2.7", 6783), socket.AF_INET6),
        (("2001:db8::7", 6783), socket.AF_INET6),
        (("fe80::7%lo", 6783), socket.AF_INET6),
        (("::ffff:0:102:304", 6783), socket.AF_INET6),
    ],
)
def test_names_read_back(address: tuple[str, int], family: int) -> None:
    assert unpack(pack(address, family)) == address
    assert from_socket(for_socket(address, family)) == address
