"""The tables that a kernel needs to send WireGuard's messages through a kernel relay, or to be that relay.

The hosts that use a relay are its *clients*, and the relay gives each of them a *slot* number. A sender
writes its own slot and the receiver's slot into two reserved bytes of WireGuard's header. So the relay needs
one entry for each client, and none for each pair of clients.

WireGuard itself tells peers apart only by their endpoints, but all peers behind one relay have the relay's
address. So each of them gets its own *alias port* at that address. The alias port never appears on the wire.
"""

import msgspec

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.mesh.peername import PeerName

MAX_CLIENTS, MAX_PATHS = 127, 128
SLOTS = range(1, MAX_CLIENTS + 1)
FORWARDED = 128
"""The relay adds this to the sender's slot to mark a message as forwarded. Two hosts can be each other's
clients, so the source address does not tell whether a message is to be relayed or delivered."""
ALIAS_PORTS = range(1024 - MAX_PATHS, 1024)
"""The alias ports stay below 1024: a relay may also be the NAT router of other peers, whose real endpoints
are then its ports from 1024 on."""


class RelayedPath(msgspec.Struct, frozen=True, order=True, array_like=True):
    """This host reaches ``peer`` through ``relay``, whose endpoint is ``ip`` and ``port``."""

    peer: PeerName
    relay: PeerName
    ip: str
    port: int
    alias_port: int
    own_slot: int
    peer_slot: int

    @property
    def alias(self) -> UdpAddress:
        return UdpAddress(self.ip, self.alias_port)


class RelayClient(msgspec.Struct, frozen=True, order=True, array_like=True):
    """This host is a relay for ``peer``. The peer's endpoint is ``ip`` and ``port``, and it sends to our
    address ``local_ip``."""

    peer: PeerName
    slot: int
    ip: str
    port: int
    local_ip: str


class RelayTables(msgspec.Struct, frozen=True):
    """Both roles of one host: the ``paths`` that it uses as a client, and the ``clients`` that it relays
    for."""

    paths: frozenset[RelayedPath] = frozenset()
    clients: frozenset[RelayClient] = frozenset()
