"""Validates the IP and MAC addresses that users choose in a container engine, as with ``--ip``.

Some addresses cannot be chosen, because they *follow* from the IPv4 address: tulle derives them from it. A
container's IPv6 address is a fixed prefix and its IPv4 address. On an isolated network, its MAC address is
derived from the network and its IPv4 address.

A request for exactly such a derived address is accepted, because it need not come from a user. After
``podman network reload``, Podman requests all addresses that a container had, as if a user had chosen them
(``reloadContainerNetwork`` in Podman 5.8's libpod/networking_common.go).
"""

import re
from collections.abc import Collection, Sequence
from ipaddress import IPv4Network

from tulle.errors import UserError
from tulle.networks.address_arguments import AddressSpec, ManualAddress, parse_interface, parse_ip
from tulle.networks.ipv6 import with_prefix
from tulle.networks.mac_address import PREFIX, SHARED_PREFIX, mac_bytes
from tulle.networks.network import Network

_MAC = re.compile(r"([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}\Z")


def chosen_addresses(given: Sequence[AddressSpec | str], subnet: IPv4Network | None) -> list[AddressSpec]:
    """Parse the addresses that an engine passes, some as text. Raises UserError.

    An IPv6 address is accepted only if it follows from a given IPv4 address, and is left out of the result.
    ``subnet``: the subnet for addresses without a prefix length.
    """
    ipv6 = [text for text in given if isinstance(text, str) and ":" in text]
    chosen = [
        _address(choice, subnet) if isinstance(choice, str) else choice
        for choice in given
        if choice not in ipv6
    ]
    derived_ipv6 = {
        str(with_prefix(choice.interface.ip)) for choice in chosen if isinstance(choice, ManualAddress)
    }
    for text in ipv6:
        if text.partition("/")[0] not in derived_ipv6:
            reason = "IPv6 addresses follow from IPv4 addresses; choose one of these"
            raise UserError(f"{text[:45]} cannot be chosen: {reason}")
    return chosen


def chosen_mac(mac: str, network: Network, following: Collection[str]) -> str | None:
    """Validate a requested MAC address. Returns it, or None if tulle assigns the address. Raises UserError.

    A tool that recreates a container requests the previous container's MAC address, which is not a user's
    choice. So a request is ignored if it has tulle's prefix, or is among ``following``: the container's
    default MAC address, and the MAC addresses that tulle has given to running containers.
    """
    mac = mac.lower()
    # ``PREFIX`` begins the MAC addresses on isolated networks, and ``SHARED_PREFIX`` the addresses that tulle
    # generates on the shared network. There, a user may choose such an address unless it is in ``following``.
    ignored_prefixes = (PREFIX, SHARED_PREFIX) if network.isolated else (PREFIX,)
    if not mac or mac in following or (_MAC.match(mac) and mac_bytes(mac)[:2] in ignored_prefixes):
        return None
    if network.isolated:
        raise UserError(
            f"the MAC address of a container on the network {network.name} tells its network, so it cannot be"
            " chosen; leave out --mac-address"
        )
    if not _MAC.match(mac) or int(mac[:2], 16) & 1:  # that bit marks a multicast address
        raise UserError(
            f"{mac[:40]!r} cannot be the MAC address of a container; choose one like 02:00:00:00:00:07"
        )
    return mac


def _address(text: str, subnet: IPv4Network | None) -> ManualAddress:
    if "/" in text:
        return ManualAddress(parse_interface(text))
    if subnet is None:
        raise UserError(f"{text} needs a prefix length, because tulle allocates no addresses here")
    address = parse_ip(text)
    if address not in subnet:
        raise UserError(f"{address} is not in {subnet}, the subnet of this network")
    return ManualAddress(parse_interface(f"{address}/{subnet.prefixlen}"))
