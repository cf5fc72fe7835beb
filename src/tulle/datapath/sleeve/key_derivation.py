"""Derives the keys and indexes of a sleeve path.

An *index* is a 64-bit number at the start of each datagram that identifies the path and direction. Both ends
compute keys and indexes from what they share: their link's number ``conn_uid``, and its session key if the
cluster has a password. So the path needs no handshake, and is ready at the same time as the link.
"""

from tulle import hkdf
from tulle.datapath.sleeve.commands import Keys, NativePath
from tulle.datapath.transport import Neighbour
from tulle.mesh.peername import PeerName, name_bytes

_PURPOSE = b"tulle sleeve 1"
_INDEX_SIZE = 8
_KEY_SIZE = 32


def link_path(near: Neighbour) -> NativePath:
    """The path for a link. The end that opened the connection is the initiator ("leader" in the labels).

    ``near.secret`` is a flag: frames between the two hosts must be encrypted.
    """
    secret = near.conn_uid.to_bytes(8, "big") + (near.session_key or b"")
    return native_path(near.peer, secret, is_initiator=near.outbound, encrypted=near.secret)


def native_path(peer: PeerName, secret: bytes, is_initiator: bool, encrypted: bool) -> NativePath:
    """A path to a peer. Both ends have the same ``secret``, and exactly one is the initiator."""
    ours, theirs = (b"leader", b"follower") if is_initiator else (b"follower", b"leader")
    return NativePath(
        peer=peer,
        send_index=_index(secret, ours),
        receive_index=_index(secret, theirs),
        keys=Keys(_key(secret, ours), _key(secret, theirs)) if encrypted else None,
    )


def session_secret(common: bytes, sender: PeerName, session: int) -> bytes:
    """The secret for a session of relayed frames.

    ``session`` is a random number that ``sender`` has chosen; ``common`` is the secret that both ends share.
    """
    return _derive(common, b"session of " + name_bytes(sender) + session.to_bytes(8, "big"), _KEY_SIZE)


def _index(secret: bytes, sender: bytes) -> int:
    return int.from_bytes(_derive(secret, b"index of the " + sender, _INDEX_SIZE), "big")


def _key(secret: bytes, sender: bytes) -> bytes:
    return _derive(secret, b"key of the " + sender, _KEY_SIZE)


def _derive(secret: bytes, what: bytes, size: int) -> bytes:
    return hkdf.expand(hkdf.extract(b"", secret), _PURPOSE + b" " + what, size)
