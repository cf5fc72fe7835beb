"""How routes and runtimes request DNS records, and how they learn of this host's DNS server."""

from ipaddress import IPv4Address

import msgspec


class NameRequest(msgspec.Struct, frozen=True):
    """DNS records to add or to remove.

    ``container`` is an id returned by ``Daemon.identify``, or ``EXTERNAL`` for addresses without a container.

    - When adding, ``hostname`` defaults to the container's own name, and ``addresses`` to all its addresses.
    - When removing, a missing value matches everything. At least one value is given.
    """

    container: str | None
    hostname: str | None
    addresses: tuple[IPv4Address, ...] = ()


class DnsService(msgspec.Struct, frozen=True):
    """The DNS server of this host, with its address for containers. ``domain`` ends with a dot."""

    domain: str
    address: IPv4Address
    port: int
