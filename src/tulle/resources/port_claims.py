"""Claims for published ports: their encoding as DNS names and settings. ``port_queue`` orders them.

A container claims a port by a DNS name of its own: ``_443-8443._tcp.web`` forwards connections to TCP port
443 of each host to its port 8443. So a claim follows the container like its other names: to every host, after
a failed health check, and when it exits. Further labels in front give a range, affinity or one address:
``_range-101._affinity._at-7f000001._443-…``. A ``PublishedPort`` setting claims a port for all containers
with a name.
"""

import re
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.names.hostname import is_hostname
from tulle.networks.zones import zone_of
from tulle.resources.channel import ExtendedPort, PublishedPort
from tulle.resources.port_forms import Port, check_range, parse_listen_address, parse_ports

WAITING = 1_000_000
"""The place of a container whose port belongs to another project. It keeps its connections, and gets no new
ones."""
_MAX_NAME_LENGTH = 100
"""Leaves room for the ports, a network and the domain."""
_CLAIM_SYNTAX = re.compile(
    r"(?:_range-(?P<size>\d{1,5})\.)?(?P<affinity>_affinity\.)?(?:_at-(?P<address>[0-9a-f]{8}|[0-9a-f]{32})\.)?"
    r"_(?P<first>\d{1,5})-(?P<target>\d{1,5})(?:-(?P<place>\d{1,9}))?\._(?P<protocol>tcp|udp)\.(?P<name>.+)\Z"
)


class PortRequest(NamedTuple):
    """A request that ``port`` should forward to the port ``target`` of some containers, from a DNS name or a
    setting.

    ``name``: the containers' DNS name, without the domain. ``place``: its position in the port's queue; 0 is
    first.
    """

    place: int
    name: str
    port: Port
    target: int


def claims_for(label: str, name: str) -> list[PortRequest]:
    """The claims of the container ``name`` on the ports of its label. Raises UserError."""
    if not is_hostname(f"{name}.") or len(name) > _MAX_NAME_LENGTH:
        raise UserError(f"{name[:80]!r} cannot be a part of a name in DNS; give the container another name")
    return [PortRequest(0, name.lower(), port, target) for port, target in parse_ports(label)]


def claim_name(claim: PortRequest) -> str:
    """The DNS name of a claim, without the domain."""
    place, name, port, target = claim
    options = [f"_range-{port.size}"] if port.size > 1 else []
    options += ["_affinity"] if port.affinity else []
    options += [f"_at-{ip_address(port.address).packed.hex()}"] if port.address else []
    numbers = f"{port.number}-{target}-{place}" if place else f"{port.number}-{target}"
    return ".".join([*options, f"_{numbers}", f"_{port.protocol}", name])


@lru_cache(8192)  # all names are read again after each change
def claim_of_name(dns_name: str, domain: str) -> PortRequest | None:
    """Decode a claim's DNS name; None if the name publishes no port, or an invalid port."""
    dns_name = dns_name.lower().rstrip(".")
    inside = dns_name.removesuffix(f".{domain.lower().rstrip('.')}")
    match = _CLAIM_SYNTAX.match(inside)
    if match is None or inside == dns_name:
        return None
    first, target, size = int(match["first"]), int(match["target"]), int(match["size"] or 1)
    address = str(ip_address(bytes.fromhex(match["address"]))) if match["address"] else ""
    try:
        check_range(first, target, size)
        port = Port(
            match["protocol"], first, size, address and parse_listen_address(address), bool(match["affinity"])
        )
    except UserError:
        return None
    return PortRequest(int(match["place"] or 0), match["name"], port, target)


def port_of(setting: PublishedPort) -> Port:
    if isinstance(setting, ExtendedPort):
        return Port(setting.protocol, setting.port, setting.size, setting.address, setting.affinity)
    return Port(setting.protocol, setting.port)


def setting_for(port: Port, name: str, target: int, network: str) -> PublishedPort:
    """The cluster setting that publishes a port, in the plain form if possible."""
    plain = port.protocol, port.number, name, target, network
    if port.is_extended:
        return ExtendedPort(*plain, port.size, port.address, port.affinity)
    return PublishedPort(*plain)


def name_of(setting: PublishedPort) -> str:
    """The DNS name of its containers, without the domain."""
    return f"{setting.name.lower()}.{zone_of(setting.network)}".rstrip(".")


def claim_of_setting(setting: PublishedPort) -> PortRequest:
    return PortRequest(0, name_of(setting), port_of(setting), setting.target)
