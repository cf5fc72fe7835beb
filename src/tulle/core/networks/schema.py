"""How routes and runtimes request an isolated network, and how it is reported."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network

import msgspec


@dataclass(frozen=True, slots=True)
class NetworkRequest:
    """Create an isolated network. ``subnet`` None: a subnet that no host uses.

    All its containers may use the ``shared_addresses``, in addition to their own. ``from_engine``: a user is
    creating it in Podman. For the rest, see ``Network``.
    """

    name: str
    subnet: IPv4Network | None = None
    internal: bool = False
    shared_addresses: tuple[IPv4Address, ...] = ()
    gateway: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    from_engine: bool = False


class NetworkReport(msgspec.Struct, frozen=True, kw_only=True):
    """An isolated network. ``hosts`` have containers on it; ``containers`` are the local ones."""

    name: str
    id: str
    subnet: str
    internal: bool
    closed: bool = False
    ipv6: bool = True
    gateway: str
    shared_addresses: list[str]
    options: dict[str, str]
    labels: dict[str, str]
    hosts: list[str]
    containers: dict[str, str]
