"""VPN clients: laptops and phones that join a container network through plain WireGuard, without running
tulle."""

import re
from functools import cached_property
from hashlib import blake2b
from ipaddress import IPv4Interface

import msgspec

from tulle.errors import UserError
from tulle.membership.host_key import HostKey, verify
from tulle.networks.address_arguments import parse_interface
from tulle.networks.container_reference import CLIENT

KEY_SIZE = 32
_CONTEXT = b"tulle client 1"
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\Z")
_NETWORK_ID = re.compile(r"([0-9a-f]{16})?\Z")


class Client(msgspec.Struct, frozen=True, tag="client", array_like=True, order=True, dict=True):
    """The cluster setting that admits one VPN client.

    The client with the public WireGuard key ``key`` has ``address``, which includes its prefix length.

    ``network``: the id of an isolated network, "" for the shared network. ``hosts``: the peer IDs of its
    VPN endpoints. ``added_by``: the host key of the host that allocated the address and signed all fields.
    The signature ties the client to that host, so a compromised host cannot add a client that outlasts the
    host's revocation.
    """

    name: str
    key: bytes
    address: str
    network: str
    hosts: tuple[int, ...]
    added_by: bytes = b""
    signature: bytes = b""

    @cached_property
    def interface(self) -> IPv4Interface:
        return IPv4Interface(self.address)

    @property
    def holder(self) -> str:
        """The ID under which its address and DNS name are registered, in place of a container id."""
        return holder_of(self.key)

    def signed(self, by: HostKey) -> Client:
        """A copy of this setting that is added and signed by the host with this key."""
        added = msgspec.structs.replace(self, added_by=by.public)
        return msgspec.structs.replace(added, signature=by.sign(_CONTEXT, added._content()))

    def digest(self, size: int) -> bytes:
        """Its id among the cluster settings: a hash of the signed fields. If the id could be chosen
        freely, an attacker could replay a removed client under a new id.
        """
        return blake2b(self._content(), digest_size=size).digest()

    def check(self) -> None:
        """Raise UserError if a field or the signature is invalid."""
        check_client_name(self.name)
        parse_interface(self.address)
        if len(self.key) != KEY_SIZE or not _NETWORK_ID.match(self.network):
            raise UserError("a client needs a WireGuard public key, and the id of a network")
        if not verify(self.added_by, _CONTEXT, self._content(), self.signature):
            raise UserError(f"the signature for the client {self.name} is wrong")

    def _content(self) -> bytes:
        return msgspec.msgpack.encode(msgspec.structs.replace(self, signature=b""))


def holder_of(key: bytes) -> str:
    """The ID under which the address and DNS name of the client with this public key are registered."""
    return CLIENT + key[:12].hex()


def check_client_name(name: str) -> None:
    """Raise UserError unless the name is a single DNS label."""
    if not _NAME.match(name):
        raise UserError(
            f"{name[:70]!r} cannot be the name of a client: use up to 63 small letters, digits and '-', like"
            " anna-phone"
        )
