"""MAC addresses that contain the number of a network.

On an isolated network, a container's MAC address consists of 76:6e, the two bytes of the network number, and
the last two bytes of the container's IPv4 address. The host-side veth accepts only frames with that source
address, so every host on a frame's path can tell its network. All other MAC addresses belong to the shared
network, number 0.

On the shared network, the MAC addresses that tulle generates begin with 76:6f, so that hosts can recognize
them.
"""

import re
from ipaddress import IPv4Address
from typing import NewType

NetworkNumber = NewType("NetworkNumber", int)
"""16 bits."""

SHARED = NetworkNumber(0)
"""The number of the shared network, which also includes hosts with Weave Net."""

PREFIX = b"\x76\x6e"

SHARED_PREFIX = b"\x76\x6f"

MIN_PREFIX_LENGTH = 16
"""A network's subnet is at most a /16, because a MAC address has only two bytes of the IPv4 address."""


def mac_bytes(text: str) -> bytes:
    return bytes.fromhex(text.replace(":", ""))


def isolated_mac(network: NetworkNumber, address: IPv4Address) -> str:
    return (PREFIX + network.to_bytes(2, "big") + address.packed[2:]).hex(":")


def shared_mac(random_bytes: bytes) -> str:
    """A MAC address on the shared network, from four random bytes."""
    return (SHARED_PREFIX + random_bytes[:4]).hex(":")


def could_be_dockers(mac: str) -> bool:
    """Whether Docker may have generated this MAC address.

    From version 28 on, it may generate any locally administered unicast address (``CreateEndpoint`` in moby
    28's bridge driver calls ``GenerateRandomMAC``).
    """
    return bool(re.fullmatch(r"[0-9a-f][26ae](:[0-9a-f]{2}){5}", mac.lower()))


def network_of(mac: str) -> NetworkNumber:
    """The number of the network to which a MAC address belongs."""
    raw = mac_bytes(mac)
    return NetworkNumber(int.from_bytes(raw[2:4], "big")) if raw.startswith(PREFIX) else SHARED
