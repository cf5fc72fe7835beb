"""The requests of Docker's plugin protocol.

Missing and null fields are the same. Unknown fields are ignored.
"""

import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Network
from typing import Any

import msgspec

from tulle.errors import UserError
from tulle.networks.port_ranges import PortRanges, port_ranges
from tulle.runtimes.docker.port_bindings import is_loopback

GENERIC = "com.docker.network.generic"
"""The option under which a network's ``--opt`` values come."""
INTERNAL = "com.docker.network.internal"
GATEWAY = "com.docker.network.gateway"
ADDRESS_KIND = "RequestAddressType"
"""An option of an address request. Its value is ``GATEWAY`` if the address is for the network's gateway."""
PORTS = "com.docker.network.portmap"
"""The option under which the published ports of a container come when it joins."""
ENDPOINT_NAME = "com.docker.network.endpoint.name"
"""The option of an address request that has the container's name, from Docker 29 on (moby's
``netlabel.EndpointName``)."""
INTERFACE_NAME = "com.docker.network.endpoint.ifname"
"""The option of an endpoint for Compose's ``interface_name``. Docker does not apply it for remote drivers
(``Join`` in moby's libnetwork/drivers/remote/driver.go, still in 29.7)."""


Response = dict[str, Any]


class Ignored(msgspec.Struct, frozen=True):
    """A request whose body does not matter."""


class PoolRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """``docker network create``: a subnet, and the part of it (``--ip-range``) for automatic addresses."""

    pool: str | None = ""
    sub_pool: str | None = ""
    options: dict[str, str] | None = None
    v6: bool = msgspec.field(default=False, name="V6")


class PoolRelease(msgspec.Struct, frozen=True):
    """A network was removed, or its creation has failed."""

    pool_id: str = msgspec.field(name="PoolID", default="")


class AddressRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """Allocate an address (``--ip``) of a pool, or any if it is empty."""

    pool_id: str = msgspec.field(name="PoolID")
    address: str | None = ""
    options: dict[str, str] | None = None


class AddressRelease(msgspec.Struct, frozen=True, rename="pascal"):
    pool_id: str = msgspec.field(name="PoolID")
    address: str


class IpamData(msgspec.Struct, frozen=True, rename="pascal"):
    """The addresses of a network: subnet, gateway with prefix length, reserved addresses by name."""

    address_space: str | None = ""
    pool: str | None = ""
    gateway: str | None = ""
    aux_addresses: dict[str, Any] | None = None


class NetworkCreation(msgspec.Struct, frozen=True, rename="pascal"):
    """``docker network create``."""

    network_id: str = msgspec.field(name="NetworkID")
    options: dict[str, Any] | None = None
    ipv4: list[IpamData] | None = msgspec.field(default=None, name="IPv4Data")
    ipv6: list[IpamData] | None = msgspec.field(default=None, name="IPv6Data")


class NetworkAllocation(msgspec.Struct, frozen=True, rename="pascal"):
    """``docker network create`` in a swarm, on a manager. The options are the ``--opt`` values."""

    network_id: str = msgspec.field(name="NetworkID")
    options: dict[str, str] | None = None


class NetworkRemoval(msgspec.Struct, frozen=True, rename="pascal"):
    """``docker network rm``."""

    network_id: str = msgspec.field(name="NetworkID")


class Interface(msgspec.Struct, frozen=True, rename="pascal"):
    """The addresses that Docker chose for an endpoint."""

    address: str | None = ""
    mac_address: str | None = ""
    ipv6: str | None = msgspec.field(default="", name="AddressIPv6")


class EndpointRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """Create an endpoint. Docker does not say for which container."""

    network_id: str = msgspec.field(name="NetworkID")
    endpoint_id: str = msgspec.field(name="EndpointID")
    interface: Interface | None = None
    options: dict[str, Any] | None = None


class EndpointReference(msgspec.Struct, frozen=True, rename="pascal"):
    """Any other request for an endpoint: join, leave, delete, information."""

    network_id: str = msgspec.field(name="NetworkID")
    endpoint_id: str = msgspec.field(name="EndpointID")
    sandbox_key: str | None = ""  # in a join: the path of the container's network namespace
    options: dict[str, Any] | None = None


def decode[T](body: bytes, kind: type[T]) -> T:
    """The body of a request. Raises UserError if it is not one of this kind."""
    try:
        return msgspec.json.decode(body or b"{}", type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise UserError(f"invalid request: {error}") from None


def _parser[T](kind: Callable[[str], T], expected: str) -> Callable[[str], T]:
    """A function that parses one field of a request, and raises UserError."""

    def parse(text: str) -> T:
        try:
            return kind(text)
        except ValueError:
            raise UserError(f"{text[:60]!r} is not {expected}") from None

    return parse


address = _parser(IPv4Address, "an IPv4 address; tulle's networks have no other")
interface = _parser(IPv4Interface, "an IPv4 address with a prefix length")
subnet = _parser(IPv4Network, "an IPv4 subnet; write it like 10.32.4.0/24")
ipv6_address = _parser(lambda text: IPv6Address(text.partition("/")[0]), "an IPv6 address")
ipv6_subnet = _parser(IPv6Network, "an IPv6 subnet")


def bound_ports(bindings: list[dict[str, Any]]) -> PortRanges:
    """The container ports in the value of the option ``PORTS``, such as 80/tcp for ``-p 8080:80``."""
    protocols = {6: "tcp", 17: "udp", 132: "sctp"}
    known = (binding for binding in bindings if binding["Proto"] in protocols)
    return port_ranges((protocols[binding["Proto"]], binding["Port"]) for binding in known)


def public_ports(bindings: list[dict[str, Any]]) -> PortRanges:
    """Like ``bound_ports``, without those that are bound to the loopback."""
    return bound_ports([binding for binding in bindings if not is_loopback(binding.get("HostIP") or "")])


def veth_of(endpoint_id: str) -> str:
    """The host-side veth for an endpoint of Docker. Raises UserError if it has no valid id."""
    if not re.fullmatch("[0-9a-f]{12,64}", endpoint_id):
        raise UserError(f"{endpoint_id[:70]!r} is not an endpoint id of Docker's")
    return f"te{endpoint_id[:12]}"
