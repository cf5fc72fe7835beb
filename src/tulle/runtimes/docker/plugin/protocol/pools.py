"""Converts between subnets and the address pools of Docker's IPAM protocol."""

import re
from ipaddress import IPv4Network

import msgspec

from tulle.errors import UserError
from tulle.networks.network import Network
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import PoolRequest

_ID = re.compile(r"[0-9a-f]{16}\Z")

SPACE = "TulleLocal"
"""The address space of our pools. Networks with Docker's own IPAM driver have another."""


class Pool(msgspec.Struct, frozen=True):
    """A subnet and the ``part`` of it for automatic addresses.

    ``isolated`` is the id of the isolated network; empty for a part of the shared network.
    """

    subnet: IPv4Network
    part: IPv4Network
    isolated: str = ""

    @property
    def ident(self) -> str:
        """The pool's id for Docker: ``SUBNET [PART [ISOLATED]]``."""
        if self.isolated:
            return f"{self.subnet} {self.part} {self.isolated}"
        return str(self.subnet) if self.part == self.subnet else f"{self.subnet} {self.part}"


def parse_pool(ident: str) -> Pool:
    """The pool with an id that ``Pool.ident`` returned. Raises UserError."""
    words = ident.split(" ")
    if len(words) > 3 or (len(words) == 3 and not _ID.match(words[2])):
        raise UserError(f"{ident[:60]!r} is not a pool of tulle")
    subnets = [plugin_messages.subnet(word) for word in words[:2]]
    isolated = words[2] if len(words) == 3 else ""
    return Pool(subnet=subnets[0], part=subnets[-1], isolated=isolated)  # by default, the part is the subnet


def choose_pool(
    request: PoolRequest,
    default: IPv4Network | None,
    whole: IPv4Network | None,
    creating: Network | None = None,
) -> Pool:
    """The pool for a request: the ``default`` subnet unless it names one. Raises UserError.

    ``whole``: the cluster's address range; None if address allocation is off. ``creating``: the isolated
    network that is being created in the engine.
    """
    if default is None or whole is None:
        raise UserError("address allocation is turned off here (--ipalloc-range is empty)")
    subnet = plugin_messages.subnet(request.pool) if request.pool else default
    if creating is not None and creating.range == subnet:
        return Pool(subnet, subnet, creating.id)
    if subnet.network_address.is_unspecified:  # such as 0.0.0.0/24, which asks for any subnet of that size
        raise UserError(
            f"--ipam-driver tulle cannot choose a subnet by size ({subnet}); give one inside {whole}"
        )
    if not subnet.subnet_of(whole):
        raise UserError(
            f"{subnet} is not inside {whole}, the range that all hosts share; choose a subnet inside, or"
            " launch the hosts with another --ipalloc-range"
        )
    part = plugin_messages.subnet(request.sub_pool) if request.sub_pool else subnet
    if not part.subnet_of(subnet):
        raise UserError(f"the --ip-range {part} is not inside the --subnet {subnet}")
    return Pool(subnet, part)
