"""Reads and changes WireGuard devices by generic netlink, as the `wg` command does."""

import errno
import socket
import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address

from tulle.datapath.wireguard import is_inside
from tulle.host.netlink.netlink_socket import ACK, DUMP, NESTED, NetlinkSocket, attribute, name_bytes
from tulle.host.netlink.notifications import attributes
from tulle.host.sockets.socket_addresses import pack, unpack
from tulle.networks.ipv6 import with_prefix

KEEP_ALIVE = 25
"""Seconds between packets that keep NAT mappings open, even without a daemon. VPN clients send their own."""

# From linux/netlink.h, linux/genetlink.h and linux/wireguard.h.
_GENERIC_NETLINK = 16
_COMMAND = struct.Struct("=BBH")  # the header of a message: command, version, padding
_CONTROLLER = 0x10  # the netlink family that looks up the number of other families
_GET_FAMILY, _FAMILY_ID, _FAMILY_NAME = 3, 1, 2  # its command, and two attributes
_GET_DEVICE, _SET_DEVICE = 0, 1  # WireGuard's commands
_IFNAME, _PRIVATE_KEY, _LISTEN_PORT, _PEERS = 2, 3, 6, 8  # the attributes of a device
_PEER_KEY, _PEER_FLAGS, _PEER_ENDPOINT, _PEER_KEEPALIVE, _PEER_ALLOWED = 1, 3, 4, 5, 9
_PEER_HANDSHAKE, _PEER_RECEIVED = 6, 7
_REMOVE_PEER, _REPLACE_ALLOWED = 1, 2  # values of ``_PEER_FLAGS``
_ALLOWED_FAMILY, _ALLOWED_ADDRESS, _ALLOWED_LENGTH = 1, 2, 3
_IPV4_SIZE = 16
"""The size of ``struct sockaddr_in``. The kernel refuses an IPv4 endpoint of any other size."""
_PEERS_PER_MESSAGE = 100
"""Peers in one message, which can have 64 KB."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A peer of a WireGuard device: another host or a VPN client."""

    key: bytes  # its public key
    address: str  # its only allowed IPv4 address; "" if its allowed addresses have another form
    endpoint: tuple[str, int] | None  # IP address and UDP port; None if unknown
    handshake: int = field(default=0, compare=False)  # an opaque value that changes with each handshake
    received: int = field(default=0, compare=False)  # bytes
    has_ipv6: bool = False  # whether the IPv6 address that is derived from ``address`` is allowed too

    @property
    def is_client(self) -> bool:
        """Whether it is a VPN client, with an address of a container network, instead of a host."""
        return bool(self.address) and not is_inside(self.address)


@dataclass(frozen=True, slots=True)
class Device:
    """The configuration of a device: private key, UDP port, and peers by their public keys."""

    private: bytes = field(repr=False)
    port: int
    peers: dict[bytes, Peer]


class WireguardSocket(NetlinkSocket):
    """A socket to the WireGuard of the calling thread's namespace. Blocking.

    Loads the module if necessary. Raises OSError with ENOENT if this kernel has none.
    """

    def __init__(self) -> None:
        super().__init__(_GENERIC_NETLINK)
        try:
            named = attribute(_FAMILY_NAME, name_bytes("wireguard"))
            responses = self._ask(_CONTROLLER, _GET_FAMILY, ACK, named)
            self._family = int.from_bytes(dict(responses[0])[_FAMILY_ID], "little")
        except BaseException:
            self._socket.close()
            raise

    def read(self, name: str) -> Device | None:
        """The device with this name; None if there is none, or if it is of another kind."""
        try:
            responses = self._ask(self._family, _GET_DEVICE, DUMP, attribute(_IFNAME, name_bytes(name)))
        except OSError as error:
            if error.errno in (errno.ENODEV, errno.EOPNOTSUPP):
                return None
            raise
        return _parse_device(responses)

    def configure(self, name: str, private: bytes, port: int) -> None:
        """Set the key and the UDP port of a device. Its peers stay."""
        body = attribute(_PRIVATE_KEY, private) + attribute(_LISTEN_PORT, port.to_bytes(2, "little"))
        self._set(name, body)

    def change_peers(self, name: str, wanted: Sequence[Peer], unwanted: Iterable[bytes]) -> None:
        """Remove the peers with ``unwanted`` keys, and then add or change the ``wanted`` peers.

        If a peer's ``endpoint`` is None, the kernel keeps the endpoint that it has.
        """
        entries = [
            attribute(_PEER_KEY, key) + attribute(_PEER_FLAGS, _REMOVE_PEER.to_bytes(4, "little"))
            for key in unwanted
        ]
        self._set_peers(name, [*entries, *map(_encode_peer, wanted)])

    def announce(self, name: str, hosts: Iterable[Peer]) -> None:
        """Set these peers, and make the kernel send each a packet.

        Turning its keepalives off and on does that.
        """
        entries = []
        for peer in hosts:
            entries += [
                attribute(_PEER_KEY, peer.key) + attribute(_PEER_KEEPALIVE, bytes(2)),
                _encode_peer(peer),
            ]
        self._set_peers(name, entries)

    def _set_peers(self, name: str, entries: Sequence[bytes]) -> None:
        for start in range(0, len(entries), _PEERS_PER_MESSAGE):
            listed = b"".join(
                attribute(NESTED, entry) for entry in entries[start : start + _PEERS_PER_MESSAGE]
            )
            self._set(name, attribute(_PEERS | NESTED, listed))

    def _set(self, name: str, body: bytes) -> None:
        self._ask(self._family, _SET_DEVICE, ACK, attribute(_IFNAME, name_bytes(name)) + body)

    def _ask(self, family: int, command: int, flags: int, body: bytes) -> list[list[tuple[int, bytes]]]:
        """The attributes of each message of the response."""
        responses = self.request(family, flags, _COMMAND.pack(command, 1, 0) + body)
        return [list(attributes(response[_COMMAND.size :])) for _, response in responses]


def _encode_allowed(address: IPv4Address | IPv6Address) -> bytes:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    return attribute(
        NESTED,
        attribute(_ALLOWED_FAMILY, family.to_bytes(2, "little"))
        + attribute(_ALLOWED_ADDRESS, address.packed)
        + attribute(_ALLOWED_LENGTH, bytes([address.max_prefixlen])),
    )


def _encode_peer(peer: Peer) -> bytes:
    ipv4 = IPv4Address(peer.address)
    allowed = _encode_allowed(ipv4) + (_encode_allowed(with_prefix(ipv4)) if peer.has_ipv6 else b"")
    encoded = (
        attribute(_PEER_KEY, peer.key)
        + attribute(_PEER_FLAGS, _REPLACE_ALLOWED.to_bytes(4, "little"))
        + attribute(_PEER_KEEPALIVE, (0 if peer.is_client else KEEP_ALIVE).to_bytes(2, "little"))
        + attribute(_PEER_ALLOWED | NESTED, allowed)
    )
    if peer.endpoint is None:
        return encoded
    if ":" in peer.endpoint[0]:
        where = pack(peer.endpoint, socket.AF_INET6)
    else:
        where = pack(peer.endpoint, socket.AF_INET)[:_IPV4_SIZE]
    return encoded + attribute(_PEER_ENDPOINT, where)


def _parse_device(messages: Iterable[Iterable[tuple[int, bytes]]]) -> Device:
    """Decode the messages of a device's dump.

    A peer that does not fit into one message continues in the next, with the rest of its allowed addresses.
    """
    private, port = bytes(32), 0
    peers: dict[bytes, dict[int, bytes]] = {}
    for message in map(dict, messages):
        private = message.get(_PRIVATE_KEY, private)
        port = int.from_bytes(message.get(_LISTEN_PORT, b""), "little") or port
        for _, content in attributes(message.get(_PEERS, b"")):
            part = dict(attributes(content))
            earlier = peers.get(part[_PEER_KEY], {})
            allowed = earlier.get(_PEER_ALLOWED, b"") + part.get(_PEER_ALLOWED, b"")
            peers[part[_PEER_KEY]] = earlier | part | {_PEER_ALLOWED: allowed}
    return Device(private, port, {key: _parse_peer(peer) for key, peer in peers.items()})


def _parse_allowed(content: bytes) -> tuple[str, bool]:
    """``address`` and ``has_ipv6`` of a ``Peer``, from its allowed addresses.

    tulle allows one IPv4 address, and perhaps the IPv6 address that ``with_prefix`` derives from it. Any
    other list gives ("", False).
    """
    entries = [dict(attributes(entry)) for _, entry in attributes(content)]
    allowed = {(ip_address(entry[_ALLOWED_ADDRESS]), entry[_ALLOWED_LENGTH][0]) for entry in entries}
    for address, length in allowed:
        if isinstance(address, IPv4Address) and length == 32:
            others = allowed - {(address, length)}
            if others <= {(with_prefix(address), 128)}:
                return str(address), bool(others)
    return "", False


def _parse_peer(found: dict[int, bytes]) -> Peer:
    address, has_ipv6 = _parse_allowed(found.get(_PEER_ALLOWED, b""))
    where = found.get(_PEER_ENDPOINT)
    endpoint = unpack(where) if where else None
    handshake, received = (
        int.from_bytes(found.get(counter, b""), "little") for counter in (_PEER_HANDSHAKE, _PEER_RECEIVED)
    )
    return Peer(found[_PEER_KEY], address, endpoint, handshake, received, has_ipv6)
