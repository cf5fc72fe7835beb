"""Asks a host of a cluster for its options, before this host joins that cluster.

The query is a handshake with this host's credentials, if any, and a throwaway key. The other host sends its
features (key-value pairs), admits nobody, and closes the connection.
"""

import random
import socket
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from tulle.config.options import ALLOW, ALWAYS
from tulle.errors import UserError
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import SEED_SIZE, HostKey
from tulle.membership.invitation import Invitation
from tulle.mesh.links.handshake import OPTIONS, QUERY
from tulle.mesh.peer_addresses import parse_target
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Features
from tulle.mesh.wire_protocol.weave.session import WeaveSession

_CONNECT_TIMEOUT, _PEER_TIMEOUT = 2.0, 5.0
"""Seconds for the TCP handshake, and for each further step."""
OMITTED = {"container_ipv6": ALWAYS, "weave_net_peers": ALLOW}
"""The values that releases up to 0.16 leave out when they announce or store their options."""


class Answer(NamedTuple):
    """What a host has sent: all ``features`` of its handshake, and the cluster's ``options`` among them.

    ``options`` has text values by field of ``LaunchOptions``, and may lack the fields with default values. It
    is None for Weave Net.
    """

    options: dict[str, str] | None
    features: Mapping[str, str]


def ask(peer: str, port: int, password: bytes | None, invitation: Invitation | None) -> Answer:
    """Ask the host at the address ``peer``. ``port`` applies if the address has no port. Blocking.

    Raises BadMessage if the host refuses, OSError if it cannot be reached, and UserError if its options
    cannot be read.
    """
    rng, target = random.SystemRandom(), parse_target(peer)
    query = {QUERY: "1"}
    session: HostKeySession | WeaveSession
    if password is None and invitation is None:  # an unauthenticated cluster uses Weave Net's handshake
        session = WeaveSession(outbound=True, features=query, password=None, private_key=rng.randbytes(32))
    else:
        name, key = PeerName(rng.randrange(1, 1 << 48)), HostKey.from_seed(rng.randbytes(SEED_SIZE))
        throwaway_host = ThisHost(key, name, nickname="", password=password, invitation=invitation)
        members = MembersChannel(throwaway_host, rng)  # its gatekeeper gives the handshake our credentials
        session = HostKeySession(
            outbound=True,
            features=query,
            members=members.gatekeeper,
            private_key=rng.randbytes(32),
            name=name,
        )
    with socket.create_connection((target.host, target.port or port), _CONNECT_TIMEOUT) as connection:
        connection.settimeout(_PEER_TIMEOUT)
        connection.sendall(session.start())
        while data := connection.recv(1 << 16):
            for item in session.receive(data):
                if isinstance(item, Features):
                    return Answer(options_in(item.values.get(OPTIONS, "")), item.values)
            connection.sendall(session.data_to_send())
    raise ConnectionError("the connection was closed")  # the host may be busy with many joining hosts


def options_in(text: str) -> dict[str, str] | None:
    """The options in a handshake; None for Weave Net, which sends none. Raises UserError."""
    if not text:
        return None
    try:
        return OMITTED | msgspec.json.decode(text, type=dict[str, str])
    except msgspec.MsgspecError as error:
        raise UserError(f"the options of the cluster cannot be read: {error}") from None
