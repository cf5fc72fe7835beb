"""The events that ``Mesh.collect`` returns.

The caller carries out Dial, CloseLink, Writable and Resolve; the other events only report a change.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NewType

import msgspec

from tulle.events import Log as Log
from tulle.mesh.peer_addresses import Address as Address
from tulle.mesh.peername import PeerName

LinkId = NewType("LinkId", int)
"""The number of a TCP connection. The caller assigns it and never uses it again; it is not sent to other
hosts.
"""


class Planned(StrEnum):
    """The reasons for closing a connection that do not indicate a failure. All other reasons are plain
    text."""

    DUPLICATE = "there is another connection to the same peer"
    IDLE = "idle"  # the link is not needed; this text is part of the protocol


class Dial(msgspec.Struct, frozen=True):
    """Connect to ``target``, then call ``Mesh.dialled`` or ``Mesh.dial_failed``.

    An earlier attempt at this address that is still in progress is abandoned.
    """

    target: Address


class Resolve(msgspec.Struct, frozen=True):
    """Resolve ``host``, then call ``Mesh.resolved``, without addresses if that failed."""

    host: str


@dataclass(frozen=True, slots=True)
class CloseLink:
    """Close this connection, which the mesh has already removed.

    ``final_message`` contains bytes that tell the other end the reason. The caller tries for a moment to send
    the data that is still queued, and then these bytes. If it is None, the caller closes the connection
    immediately.
    """

    link: LinkId
    reason: str
    final_message: bytes | None = field(default=None, compare=False, repr=False)


class Writable(msgspec.Struct, frozen=True):
    """``Mesh.pull`` has data for this connection."""

    link: LinkId


@dataclass(frozen=True, slots=True)
class LinkUp:
    """There is a new link to ``peer``; its transports can start.

    - ``conn_uid``: an id of the connection that both ends know.
    - ``transports``: the transports that both ends support; control messages refer to them by index.
    - ``session_key``: the secret of this connection, None without a password.
    - ``both_trusted``: both ends trust each other's subnet, so frames need no encryption.
    - ``native``: the peer runs tulle, and its kernel answers echo requests.
    - ``remote_port``: the peer's mesh port if the link is ``outbound``.
    - ``translated``: there is a NAT between the two hosts.
    - ``mesh_port``: the mesh port that the peer announced, if any.
    """

    link: LinkId
    peer: PeerName
    remote_ip: str
    local_ip: str
    outbound: bool
    conn_uid: int
    transports: tuple[str, ...]
    session_key: bytes | None = field(repr=False)
    both_trusted: bool
    native: bool = False
    remote_port: int = 0
    translated: bool = False
    mesh_port: int | None = None


class LinkDown(msgspec.Struct, frozen=True):
    link: LinkId
    peer: PeerName
    reason: str


class TransportControl(msgspec.Struct, frozen=True):
    """A message from the other end's transport; ``transport`` is a valid index into ``LinkUp.transports``."""

    link: LinkId
    transport: int
    tag: int
    payload: bytes


class TopologyChanged(msgspec.Struct, frozen=True):
    """Peers, connections or routes changed. Several changes cause one event."""


class PeersGone(msgspec.Struct, frozen=True):
    """These peers are unreachable and were removed from the topology."""

    names: tuple[PeerName, ...]


class ShortIdChanged(msgspec.Struct, frozen=True):
    """We have a new short id, because a peer with a lower peer ID owns our previous short id."""

    short_id: int


class IsClone(msgspec.Struct, frozen=True):
    """This machine is a clone: another running machine has its peer ID, and takes precedence.

    ``witness`` is the IP address of the host that says so. That host could lie, so it passes on the other
    machine's ``proof``: how often the host's state has moved to another machine, signed with the host key
    (``mesh.moves``). The proof is not verified yet, and is empty if that machine has none.
    """

    witness: str
    proof: str = ""


class HostAddresses(msgspec.Struct, frozen=True):
    """A host's entry in the address book. Each tuple has the latest addresses first.

    - ``announced``: the addresses that the host lists as its own. The first one is in ``subnet``.
    - ``dialled``: the addresses at which other hosts have connected to it.
    - ``guessed``: the source addresses of its connections, combined with our own mesh port.
    """

    announced: tuple[Address, ...] = ()
    subnet: str = ""
    dialled: tuple[Address, ...] = ()
    guessed: tuple[Address, ...] = ()


class AddressBookChanged(msgspec.Struct, frozen=True):
    """The entries to store for the next start; see ``MeshConfig.address_book``."""

    entries: Mapping[PeerName, HostAddresses]


class KnownPeersChanged(msgspec.Struct, frozen=True):
    """The addresses to store for the next start; see ``MeshConfig.known_peers``."""

    peers: Mapping[PeerName, Address]


MeshEvent = (
    Dial
    | Resolve
    | CloseLink
    | Writable
    | LinkUp
    | LinkDown
    | TransportControl
    | TopologyChanged
    | PeersGone
    | ShortIdChanged
    | IsClone
    | KnownPeersChanged
    | AddressBookChanged
    | Log
)
