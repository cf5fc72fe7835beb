"""The messages of ``tulle cluster encrypt``, which turns on encryption in an unauthenticated cluster.

The *initiator*, on which the user runs the command, first asks for the hosts' keys (``READY_RPC``).
It then sends each other host an ``OFFER`` with the state of the encrypted cluster. Each host replies with an
``ANSWER``: "", or why it does not accept the offer. ``BEGIN`` then tells the hosts to use that state.

Unlike RPCs (``core.node.rpc``), these three messages change what hosts do. In the code's names, "lock" stands
for ``cluster encrypt``.
"""

import asyncio
from typing import Any

import msgspec

from tulle.core.node.rpc import Subject
from tulle.instant import Instant
from tulle.membership.cluster_conversion import Conversion
from tulle.mesh.channel import OnlyUnicasts, Unicast
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.peername import PeerName

OFFER, ANSWER, BEGIN = range(3)

_FORMAT = 1


class Initiator(msgspec.Struct, frozen=True, array_like=True):
    """The request of both RPCs: the caller's peer ID and host key. ``trusted_subnets``: see ``Offer``."""

    name: int
    key: bytes
    trusted_subnets: str = ""


class Ready(msgspec.Struct, frozen=True):
    """A host's reply to ``READY_RPC``: its key, and the neighbours that its encrypted frames cannot reach."""

    key: bytes
    blocked: list[str]


KEY_RPC = Subject("host-key", Initiator, bytes)
"""Asks for only the key. Hosts collect keys in advance, so that a host may be off later (``peer_keys``)."""
READY_RPC = Subject("lock-ready", Initiator, Ready, timeout=8.0)


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """The state of the encrypted cluster. Within ``trusted_subnets``, traffic stays unencrypted."""

    conversion: Conversion
    trusted_subnets: str


class _Message(msgspec.Struct, frozen=True, array_like=True):
    """``kind`` is OFFER, ANSWER or BEGIN. ``number`` identifies the attempt to encrypt the cluster."""

    kind: int
    number: int
    body: Any = None


class Received(msgspec.Struct, frozen=True):
    """A message of the host ``peer``."""

    peer: PeerName
    kind: int
    number: int
    body: Any


class LockChannel(OnlyUnicasts):
    """Sends these messages as unicasts of the channel "tulle-lock", and queues the received ones."""

    name = "tulle-lock"

    def __init__(self) -> None:
        super().__init__()
        self.messages: asyncio.Queue[Received] = asyncio.Queue()

    def send(self, peer: PeerName, kind: int, number: int, body: object = None) -> None:
        """Send a message, over any number of hops."""
        self.outbox.append(Unicast(peer, pack(_FORMAT, _Message(kind, number, body))))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Decode a message of the host ``src``, and queue it. Raises BadMessage."""
        message: _Message | None = unpack(
            payload, _FORMAT, _Message, "a message about encrypting the cluster"
        )
        if message is not None:  # None: a later version's format
            self.messages.put_nowait(Received(src, message.kind, message.number, message.body))
