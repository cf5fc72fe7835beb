"""Assigns the numbers that identify the notes in which hosts gossip their networks, addresses and routes
(``note_channel``). The numbers are on the wire, so they never change.

Each kind of note has a range of numbers. The position in that range says which networks or addresses the note
is about. Addresses are advertised in *blocks* of 256; a block's index is its first address divided by 256.
"""

from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from zlib import crc32

BLOCK_SIZE = 256
"""Number of addresses in one note."""

_BLOCKS_PER_NETWORK = 256
"""An isolated network is at most a /16."""

ROUTES = 0
"""The private subnets to which the host has routes."""

RUNNING = range(1, 257)
"""The networks with running containers, by the first byte of the network's ID."""

LEGACY_NAMES = 257
"""The networks on which Docker containers have an interface ``tulle0`` instead of ``eth0``."""

PROJECTS = range(512, 768)
"""The Compose projects, by a hash of the project's name."""

WITH_CONTAINERS = range(768, 1024)
"""The networks with containers in any state, by the first byte of the network's ID."""

WITH_IPV6 = range(1 << 16, 1 << 24)
"""The addresses of containers that also have IPv6. The number is the block's index, from 1.0.0.0 on."""

SHARED_ADDRESSES = range(1 << 24, 1 << 32)
"""The addresses on the shared network. The number is the block's first address plus the prefix length:
10.32.5.7/12 is in the note with the number of 10.32.5.12."""

ISOLATED_ADDRESSES = range(1 << 32, (1 << 32) + (1 << 24))
"""The addresses on isolated networks, by the first two bytes of the network's ID, and then by block."""

ADDRESSES = range(WITH_IPV6.start, ISOLATED_ADDRESSES.stop)
ALL = range(ISOLATED_ADDRESSES.stop)


def for_network(network_id: str, kind: range) -> int:
    """The number of the note that lists a network. ``kind`` is ``RUNNING`` or ``WITH_CONTAINERS``."""
    return kind[int(network_id[:2], 16)]


def for_project(project: str) -> int:
    return PROJECTS[crc32(project.encode()) % len(PROJECTS)]


def for_ipv6(address: IPv4Address) -> int:
    return int(address) // BLOCK_SIZE


def for_shared_address(address: IPv4Interface) -> int:
    block_start = int(address) - int(address) % BLOCK_SIZE
    return block_start + address.network.prefixlen


def block_of(number: int) -> int:
    """The index of the block that a note in ``SHARED_ADDRESSES`` is about."""
    return number // BLOCK_SIZE


def prefixlen_of(number: int) -> int:
    """The prefix length of the addresses of a note in ``SHARED_ADDRESSES``."""
    return number % BLOCK_SIZE


def for_isolated_address(network_id: str, address: IPv4Address) -> int:
    third_byte = (int(address) // BLOCK_SIZE) % _BLOCKS_PER_NETWORK  # the block's position in its /16
    return address_notes(network_id)[third_byte]


def first_address_of(number: int, subnet: IPv4Network) -> IPv4Address:
    """The first address of the block that a note is about. ``subnet`` is the note's isolated network."""
    surrounding = IPv4Network((subnet.network_address, 16), strict=False)
    third_byte = number % _BLOCKS_PER_NETWORK
    return surrounding[third_byte * BLOCK_SIZE]


def address_notes(network_id: str) -> range:
    """The note numbers for an isolated network's addresses: one for each block of its enclosing /16."""
    first = ISOLATED_ADDRESSES.start + int(network_id[:4], 16) * _BLOCKS_PER_NETWORK
    return range(first, first + _BLOCKS_PER_NETWORK)


def address_notes_containing(number: int) -> range:
    """The ``address_notes`` range that contains this number. For other kinds of note, the result is a range
    that belongs to no network.
    """
    first = number - number % _BLOCKS_PER_NETWORK
    return range(first, first + _BLOCKS_PER_NETWORK)
