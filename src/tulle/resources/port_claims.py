"""Requests for published ports, from labels and from settings. ``port_queue`` orders them.

The label ``tulle.publish`` requests ports for one container, and all hosts read them from the container
record (``port_catalog``). A ``PublishedPort`` setting, from ``tulle port add``, requests a port for all
containers with a given DNS name. In the names of this module, a "claim" is such a request.
"""

from ipaddress import ip_address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.names.hostname import is_hostname
from tulle.networks.zones import zone_of
from tulle.resources.channel import ExtendedPort, PublishedPort
from tulle.resources.port_forms import Port, parse_ports

WAITING = 1_000_000
"""The ``place`` of a request whose port belongs to another Compose project. The requesting containers keep
their open connections, but get no new ones."""
_MAX_NAME_LENGTH = 100
"""The limit for a container's name. It leaves room in ``claim_name`` for the ports, network and domain."""


class PortRequest(NamedTuple):
    """A request that ``port`` should forward to the port ``target`` of some containers, from a label or a
    setting.

    ``name``: the containers' DNS name, without the domain. ``place``: the request's position in the port's
    queue; 0 is first.
    """

    place: int
    name: str
    port: Port
    target: int


def claims_for(label: str, name: str) -> list[PortRequest]:
    """The requests that the container ``name`` makes with this value of its label. Raises UserError."""
    if not is_hostname(f"{name}.") or len(name) > _MAX_NAME_LENGTH:
        raise UserError(f"{name[:80]!r} cannot be a part of a name in DNS; give the container another name")
    return [PortRequest(0, name.lower(), port, target) for port, target in parse_ports(label)]


def claim_name(claim: PortRequest) -> str:
    """The DNS name from which hosts with tulle 0.16 read a request, without the domain.

    ``_443-8443._tcp.web`` forwards TCP port 443 to port 8443. A third number is the place. Further labels in
    front give a range, affinity or one address: ``_range-101._affinity._at-7f000001._443-…``.
    """
    place, name, port, target = claim
    options = [f"_range-{port.size}"] if port.size > 1 else []
    options += ["_affinity"] if port.affinity else []
    options += [f"_at-{ip_address(port.address).packed.hex()}"] if port.address else []
    numbers = f"{port.number}-{target}-{place}" if place else f"{port.number}-{target}"
    return ".".join([*options, f"_{numbers}", f"_{port.protocol}", name])


def port_of(setting: PublishedPort) -> Port:
    if isinstance(setting, ExtendedPort):
        return Port(setting.protocol, setting.port, setting.size, setting.address, setting.affinity)
    return Port(setting.protocol, setting.port)


def setting_for(port: Port, name: str, target: int, network: str) -> PublishedPort:
    """The cluster setting that publishes a port. It is an ``ExtendedPort`` only if the port needs that."""
    plain = port.protocol, port.number, name, target, network
    if port.is_extended:
        return ExtendedPort(*plain, port.size, port.address, port.affinity)
    return PublishedPort(*plain)


def name_of(setting: PublishedPort) -> str:
    """The DNS name of a setting's containers, without the domain."""
    return f"{setting.name.lower()}.{zone_of(setting.network)}".rstrip(".")


def claim_of_setting(setting: PublishedPort) -> PortRequest:
    return PortRequest(0, name_of(setting), port_of(setting), setting.target)
