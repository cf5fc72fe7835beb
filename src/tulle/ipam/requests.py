"""The requests to the IP address allocator that may have to wait, for example for free space from a peer."""

from ipaddress import IPv4Interface, IPv4Network

import msgspec

from tulle.ipam.config import host_range
from tulle.ipam.ring import Range


class Allocate(msgspec.Struct, frozen=True):
    """Allocate any free address of the subnet for ``ident``."""

    ident: str
    subnet: IPv4Network

    def __str__(self) -> str:
        return f"allocating for {self.ident} in {self.subnet}"

    @property
    def wanted(self) -> Range:
        """Where the address may come from."""
        return host_range(self.subnet)


class AddressClaim(msgspec.Struct, frozen=True):
    """Claim this address for ``ident``. ``in_use``: the container had it before this daemon started.

    ``inherited``: another container on this host had it until now, so it is free even if the peer that owns
    its range cannot be asked.
    """

    ident: str
    interface: IPv4Interface
    in_use: bool = False
    inherited: bool = False

    def __str__(self) -> str:
        return f"claiming {self.interface} for {self.ident}"

    @property
    def wanted(self) -> Range:
        """The address as a range."""
        return Range(int(self.interface), int(self.interface) + 1)


class Prime(msgspec.Struct, frozen=True):
    """Wait until IPAM is bootstrapped, so that there is a ring."""


Request = Allocate | AddressClaim | Prime
