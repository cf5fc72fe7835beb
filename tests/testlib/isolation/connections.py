"""Describes probes by the roles of their addresses, which are the same in each lab and each release."""

import re
from collections.abc import Iterable
from ipaddress import ip_network
from typing import NamedTuple

from lab.reachability import Address, IpAddress, Probe, addresses_of
from testlib.isolation.promises import Place

_SCOPES = {
    "link-local": ("169.254.0.0/16", "fe80::/10"),
    "shared": ("10.32.0.0/12", "fd74:756c:6c65::a20:0/108"),
    "tulle": ("fd74:756c:6c65::/48",),
}


class Connection(NamedTuple):
    """A probe that has arrived at ``port`` of ``server``."""

    client: str
    binding: str
    target: str
    server: str
    port: int

    def __str__(self) -> str:
        return f"{self.target}, bound to {self.binding}" if self.binding else self.target


class Roles:
    """An address that several places have belongs to the first."""

    def __init__(self, places: Iterable[Place]) -> None:
        self._roles: dict[IpAddress, str] = {}
        for place in places:
            for address in addresses_of(place.namespace):
                self._roles.setdefault(address.ip, _role(place, address))

    def of(self, probe: Probe) -> tuple[str, str]:
        """The probe's binding and target."""
        address, protocol, port = probe.target
        source = self._roles[probe.source] if probe.source else ""
        return f"{source} {_interface(probe.interface)}".strip(), f"{self._roles[address]} {port}/{protocol}"


def _role(place: Place, address: Address) -> str:
    if address.is_group:
        return f"IPv{address.ip.version} group"
    scopes = (
        name for name, subnets in _SCOPES.items() if any(address.ip in ip_network(one) for one in subnets)
    )
    return f"{place.name} {_interface(address.interface)} IPv{address.ip.version} {next(scopes, 'address')}"


def _interface(name: str) -> str:
    """Without the part that is random."""
    return re.sub(r"^(veth|br-|t[a-z])[0-9a-f]{6,}$", r"\1*", name)
