"""Derives the keys of a direct path, so that the hosts that relay the key exchange cannot compute them.

Each end makes a key pair (X25519) and sends the public key over the mesh. The path's keys are derived (HKDF
with SHA-256, RFC 5869) from the X25519 result, both public keys, both peer IDs, and a *proof*. The proof is a
secret that follows from the host keys of both ends. So a relay that forwards the public keys can neither
compute the path's keys nor impersonate an end. An unauthenticated cluster has no host keys, and so no proof.
"""

from hashlib import sha256

import msgspec
from nacl.bindings import crypto_scalarmult, crypto_scalarmult_base
from nacl.exceptions import CryptoError

from tulle import hkdf
from tulle.datapath.sleeve.commands import NativePath
from tulle.datapath.sleeve.key_derivation import native_path
from tulle.errors import BadMessage
from tulle.mesh.peername import PeerName, name_bytes

_DIRECT_PATH = b"tulle shortcut 1"


class End(msgspec.Struct, frozen=True):
    """The peer ID and public key (32 bytes) of one end."""

    name: PeerName
    key: bytes


def public_key(private: bytes) -> bytes:
    """The public key for a private key; both have 32 bytes."""
    return crypto_scalarmult_base(private)


def common_secret(private: bytes, me: End, other: End, proof: bytes | None, purpose: bytes) -> bytes:
    """The secret (32 bytes) that both ends compute. ``private`` is the private key for ``me.key``.

    ``purpose`` is a constant label, so that different uses of the same keys get unrelated secrets. If
    ``proof`` is None, this function does not authenticate the other end.

    Raises BadMessage for an invalid public key, with which an attacker could compute the secret.
    """
    try:
        shared = crypto_scalarmult(private, other.key)
    except CryptoError:
        raise BadMessage("the peer offered a public key that gives no security") from None
    low, high = sorted((me, other), key=lambda end: end.name)  # both ends must hash in the same order
    context = purpose + name_bytes(low.name) + name_bytes(high.name) + low.key + high.key
    salt = sha256(purpose + (proof or b"")).digest()
    return hkdf.expand(hkdf.extract(salt, shared), context)


def agree(private: bytes, me: End, other: End, proof: bytes | None) -> NativePath:
    """The keys and framing for our end of the direct path, which is unencrypted without a ``proof``.

    Raises BadMessage for an invalid key.
    """
    secret = common_secret(private, me, other, proof, _DIRECT_PATH)
    return native_path(other.name, secret, is_initiator=me.name < other.name, encrypted=proof is not None)
