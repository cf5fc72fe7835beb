"""How WireGuard peers are written to the kernel, and read back."""

import pytest

from tulle.host.netlink.netlink_socket import NESTED, attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.wireguard.netlink import (
    _PEER_ALLOWED,
    _PEER_KEY,
    _PEERS,
    Peer,
    _encode_peer,
    _parse_device,
    _parse_peer,
)


@pytest.mark.parametrize("ip", ["192.0.2.7", "2001:db8::7", "fe80::7%lo"])
def test_endpoints_read_back(ip: str) -> None:
    peer = Peer(bytes(range(32)), "240.1.2.3", (ip, 6783))
    assert _parse_peer(dict(attributes(_encode_peer(peer)))) == peer


@pytest.mark.parametrize("in_first_message", [0, 1, 2])
def test_a_peer_continues_in_the_next_message(in_first_message: int) -> None:
    """The kernel repeats only its key there, with the allowed addresses that did not fit."""
    client = Peer(bytes(range(32)), "10.32.0.7", ("192.0.2.7", 6783), has_ipv6=True)
    whole = dict(attributes(_encode_peer(client)))
    allowed = [attribute(NESTED, entry) for _, entry in attributes(whole[_PEER_ALLOWED])]
    parts = [
        whole | {_PEER_ALLOWED: b"".join(allowed[:in_first_message])},
        {_PEER_KEY: client.key, _PEER_ALLOWED: b"".join(allowed[in_first_message:])},
    ]
    encoded = [b"".join(attribute(kind, value) for kind, value in part.items()) for part in parts]
    device = _parse_device([[(_PEERS, attribute(NESTED, part))] for part in encoded])
    assert device.peers == {client.key: client}
