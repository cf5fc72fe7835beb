"""Decides which parts of a published port are open on this host, and why the others are not.

A ``Port`` is one port or a range of ports, with a protocol. A *gap* is a part of it that is not open here. A
``Service`` is the group of containers to which it forwards, and its ``targets`` are the backends.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Network, IPv6Network, ip_address

import msgspec

from tulle.resources.port_forms import MAX_PORT, Port, parts_outside
from tulle.resources.published_ports import Service, reachable_over

MAX_PORTS = 1024
"""Further ports are not published: the kernel compares each new connection with all of them."""


class Cause(Enum):
    """Why a port is not open. Each value is a message, in which ``Obstacle.detail`` replaces the braces."""

    CLOSED = "this host does not let others publish it (--published-ports)"
    OTHER_ADDRESS = "this host does not publish ports on that address (--published-addresses)"
    LIMITS_UNKNOWN = "no host has told this new host yet which ports its cluster restricts"
    TOO_MANY = f"only the first {MAX_PORTS} ports are published"
    IN_USE = "in use by {}"
    PARTLY_IN_USE = "port {}: in use by {}"
    OVERRIDDEN = "port {} of {} takes precedence"
    COVERED = "other ports of this name cover it"
    STARTING = "this host has just started, and waits for the names of other hosts"
    NO_BACKEND = "no healthy container"
    NO_LOCAL_BACKEND = "no healthy container here, and no eBPF"
    ADDRESS_TAKEN = "a container of another network has the address of its backend"
    NO_IPV6 = "no backend has an IPv6 address"
    FIREWALL = "{}"


class Obstacle(msgspec.Struct, frozen=True):
    """A cause, with the values for its message."""

    cause: Cause
    detail: tuple[object, ...] = ()

    def __str__(self) -> str:
        return self.cause.value.format(*self.detail)


class OpenPorts(msgspec.Struct, frozen=True):
    """The ports that the cluster may publish on this host: ``allowed`` ranges, except tulle's ``own`` ports.

    ``addresses``: the subnets in which they open, besides loopback; without any, on all addresses.
    """

    allowed: Sequence[range]
    own: Collection[int]
    addresses: Sequence[IPv4Network | IPv6Network] = ()

    def closed(self) -> list[range]:
        """The numbers that this host does not open."""
        all_ports = Port(protocol="", number=1, size=MAX_PORT)
        forbidden = parts_outside(all_ports, self.allowed)
        return [*(part.numbers for part in forbidden), *(range(own, own + 1) for own in self.own)]

    def has_address(self, text: str) -> bool:
        """Whether ports may open on this IP address. "" stands for a port without a specific address."""
        if not text or not self.addresses:
            return True
        address = ip_address(text)
        return (
            address.is_loopback
            or address.is_unspecified
            or any(address in subnet for subnet in self.addresses)
        )


@dataclass(frozen=True, slots=True)
class PortStatus:
    """A published port on this host."""

    port: Port
    service: Service
    problem: Obstacle | None = None  # why no connection reaches the containers
    parts: tuple[Port, ...] = ()  # the open parts of the port or range
    gaps: Obstacle | None = None  # why the rest of a range is not open
    ip_versions: tuple[int, ...] = ()  # of the clients that it serves


def gaps_of(
    port: Port, name: str, closed: Sequence[range], taken: Mapping[Port, str], rivals: Mapping[Port, str]
) -> dict[range, Obstacle]:
    """The numbers of a port or range that are not open here, and why. The port forwards to ``name``.

    ``closed``: the numbers that this host never opens. ``taken``: the process that uses each local port.
    ``rivals``: the overlapping published ports that take precedence, each with the name that it forwards to.
    """
    overlapping = (gap for gap in closed if gap.start < port.numbers.stop and port.number < gap.stop)
    gaps = {gap: Obstacle(Cause.CLOSED) for gap in overlapping}
    if port.size > 1:
        for other in sorted(filter(port.overlaps, taken)):
            gaps.setdefault(other.numbers, Obstacle(Cause.PARTLY_IN_USE, (other, taken[other])))
    elif process := taken.get(Port(port.protocol, port.number)):
        gaps.setdefault(port.numbers, Obstacle(Cause.IN_USE, (process,)))
    for other, rival in rivals.items():
        # A smaller port or range for the same name serves these numbers instead.
        is_harmless = rival == name and other.size < port.size
        gaps.setdefault(
            other.numbers, Obstacle(Cause.COVERED if is_harmless else Cause.OVERRIDDEN, (other, rival))
        )
    return gaps


def status_of(
    port: Port, service: Service, gaps: Mapping[range, Obstacle], unserved: Cause | None
) -> PortStatus:
    """Whether and where a port is open on this host, given the ``gaps`` of ``gaps_of``.

    ``unserved``: why no backend can get connections at the moment.
    """
    parts = parts_outside(port, gaps)
    # A covered gap is harmless, because another port of the same name serves it.
    harmful = [obstacle for obstacle in gaps.values() if obstacle.cause is not Cause.COVERED]
    if not parts:  # report the first cause; ``gaps_of`` lists closed numbers, then used ones, then rivals
        return PortStatus(port, service, problem=harmful[0] if harmful else Obstacle(Cause.COVERED))
    if unserved is not None:
        return PortStatus(port, service, problem=Obstacle(unserved))
    versions = tuple(version for version in port.ip_versions if reachable_over(version, service.targets))
    if not versions:
        return PortStatus(port, service, problem=Obstacle(Cause.NO_IPV6))
    reason_for_gaps = harmful[-1] if harmful else None
    return PortStatus(port, service, parts=tuple(parts), gaps=reason_for_gaps, ip_versions=versions)
