"""Which containers serve the ports that all hosts publish.

A container says so by a DNS name of its own: ``_443-8443._tcp.web`` leads connections to TCP port 443 of each
host to its port 8443. So these names follow it like all its others: to every host, after a failed health
check, and at its end. Users can also publish a port for all containers with a name (``PublishedPort``).

A port belongs to one name. Another one that asks for it takes the next place in a queue, as in
``_443-8443-1._tcp.api``, and has it when those before are gone. If two sides of a partition gave one place to
different names, the first in the alphabet comes first, on all hosts.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.names.directory import Directory
from tulle.names.hostname import is_hostname, wire_form
from tulle.names.visible import UNHEALTHY
from tulle.networks.zones import zone_of
from tulle.resources.channel import PublishedPort

LABEL = "tulle.publish"
"""The label of containers whose value ``names_for`` reads."""
HIGHEST_PORT = 65535
MAX_IN_LABEL = 128
"""Ports of one container. Each needs a name on all hosts."""
MAX_TARGETS = 64
"""Containers behind one port. More would get too unequal numbers of connections."""
_LONGEST_NAME = 100
"""Leaves room for the ports, a network and the domain."""
_WANTED = re.compile(r"(\d{1,5})(?::(\d{1,5}))?(?:/(tcp|udp))?\Z", re.IGNORECASE)
_SERVICE = re.compile(r"_(\d{1,5})-(\d{1,5})(?:-(\d{1,9}))?\._(tcp|udp)\.(.+)\Z")


class Port(NamedTuple):
    """A port of all hosts; ``protocol`` is "tcp" or "udp"."""

    protocol: str
    number: int

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


class Target(NamedTuple):
    """A port of a container. ``zone`` is the label of its isolated network in DNS names, or ""."""

    address: IPv4Address
    port: int
    zone: str = ""


@dataclass(frozen=True, slots=True)
class Service:
    """The containers behind a port. ``name`` is theirs in DNS, without the domain; ``others`` are names that
    want the same port."""

    name: str
    targets: frozenset[Target]
    others: tuple[str, ...] = ()


def parse_ports(text: str) -> list[tuple[Port, int]]:
    """Ports of the hosts with those of the container, from "443:8443, 53/udp". Raises UserError."""
    found: list[tuple[Port, int]] = []
    words = text.replace(",", " ").split() or [""]
    if len(words) > MAX_IN_LABEL:
        raise UserError(f"these are {len(words)} ports, and {MAX_IN_LABEL} are allowed")
    for word in words:
        match = _WANTED.match(word)
        numbers = [int(group) for group in match.groups()[:2] if group] if match else []
        if match is None or not all(0 < number <= HIGHEST_PORT for number in numbers):
            raise UserError(f"{word[:40]!r} is not a port to publish; write 443, 443:8443 or 53/udp")
        port = Port((match[3] or "tcp").lower(), numbers[0])
        if port in dict(found):
            raise UserError(f"port {port} is there twice; name one port of the container for it")
        found.append((port, numbers[-1]))
    return found


def names_for(label: str, name: str) -> list[str]:
    """The further DNS names of a container with this label. Raises UserError."""
    if not is_hostname(f"{name}.") or len(name) > _LONGEST_NAME:
        raise UserError(f"{name[:80]!r} cannot be a part of a name in DNS; give the container another name")
    return [f"_{port.number}-{target}._{port.protocol}.{name}" for port, target in parse_ports(label)]


class _Claim(NamedTuple):
    """What such a name, or a setting, says. ``name``: that of the containers, without the domain."""

    place: int
    name: str
    port: Port
    target: int


def queued(name: str, directory: Directory, domain: str, settings: Iterable[PublishedPort]) -> str:
    """One of those names, with the domain, at its place in the queue for its port."""
    wanted = _claim(name, domain)
    if wanted is None:
        return name
    same = (service for service in directory.services if service.startswith(f"_{wanted.port.number}-"))
    set_by_users = (
        published_port for published_port in settings if published_port.port == wanted.port.number
    )
    known = [*(_claim(dns_name, domain) for dns_name in same), *map(_claim_of_user, set_by_users)]
    queue = [claim for claim in known if claim is not None and claim.port == wanted.port]
    last = max((claim.place for claim in queue), default=-1)
    place = min((claim.place for claim in queue if claim.name == wanted.name), default=last + 1)
    return name.replace("._", f"-{place}._", 1) if place else name


def _claim(full: str, domain: str) -> _Claim | None:
    full = full.lower().rstrip(".")
    inside = full.removesuffix(f".{domain.lower().rstrip('.')}")
    match = _SERVICE.match(inside)
    if (
        match is None
        or inside == full
        or not all(0 < int(group) <= HIGHEST_PORT for group in match.groups()[:2])
    ):
        return None
    return _Claim(int(match[3] or 0), match[5], Port(match[4], int(match[1])), int(match[2]))


def name_of(setting: PublishedPort) -> str:
    """That of its containers in DNS, without the domain."""
    return f"{setting.name.lower()}.{zone_of(setting.network)}".rstrip(".")


def _claim_of_user(setting: PublishedPort) -> _Claim:
    return _Claim(0, name_of(setting), Port(setting.protocol, setting.port), setting.target)


def services(
    directory: Directory,
    domain: str,
    zones: Mapping[str, bool],
    settings: Iterable[PublishedPort],
    takes_part: Callable[[PeerName], bool],
) -> dict[Port, Service]:
    """The containers behind each published port. ``zones``: the labels of the isolated networks, each with
    whether it is internal.

    Each container gets connections at one port: that of its own label, or else of the first setting.
    ``takes_part``: whether the containers of a host can answer clients of other hosts.
    """
    domain = domain.lower().rstrip(".")
    claims: dict[Port, list[tuple[_Claim, str]]] = {}  # each with the name of its containers
    for full in sorted(directory.services):
        if (claim := _claim(full, domain)) is not None:
            claims.setdefault(claim.port, []).append((claim, full.removesuffix(f".{domain}")))
    for claim in map(_claim_of_user, settings):
        claims.setdefault(claim.port, []).append((claim, claim.name))

    @cache
    def healthy(name: str) -> Sequence[IPv4Address]:
        ill = {key.address for key in directory.named(wire_form(f"{UNHEALTHY}.{name}.{domain}."))}
        keys = directory.named(wire_form(f"{name}.{domain}."))
        usable = [key for key in keys if takes_part(key.origin) and key.address not in ill]
        found = {key.address for key in directory.preferred(usable)}
        return [IPv4Address(address) for address in sorted(found)[:MAX_TARGETS]]

    def choose(queue: Sequence[tuple[_Claim, str]]) -> Service:
        first, *others = dict.fromkeys(claim.name for claim, _ in sorted(queue))
        zone = _zone_in(first, zones)
        ports: dict[IPv4Address, int] = {}
        for claim, name in queue:
            for address in healthy(name) if claim.name == first and not zones.get(zone) else ():
                ports.setdefault(address, claim.target)
        targets = (Target(address, ports[address], zone) for address in sorted(ports)[:MAX_TARGETS])
        return Service(first, frozenset(targets), tuple(others))

    return {port: choose(queue) for port, queue in claims.items()}


def running_backends(
    directory: Directory, domain: str, zones: Container[str], settings: Iterable[PublishedPort]
) -> dict[Port, set[Target]]:
    """All containers that may have open connections through each port, even if they get no new ones: they
    are unhealthy, stopping, or on a drained host."""
    domain = domain.lower().rstrip(".")
    claims = [(claim, claim.name) for claim in map(_claim_of_user, settings)]
    labelled = {name.removeprefix(f"{UNHEALTHY}.") for name in directory.services}
    claims += [
        (claim, full.removesuffix(f".{domain}")) for full in labelled if (claim := _claim(full, domain))
    ]

    @cache
    def addresses(name: str) -> list[IPv4Address]:
        forms = (wire_form(f"{state}{name}.{domain}.") for state in ("", f"{UNHEALTHY}."))
        return [key.ip for form in forms for key in directory.named(form)]

    found: dict[Port, set[Target]] = {}
    for claim, name in claims:
        zone = _zone_in(claim.name, zones)
        for address in addresses(name):
            found.setdefault(claim.port, set()).add(Target(address, claim.target, zone))
    return found


def _zone_in(name: str, zones: Container[str]) -> str:
    _, dot, last = name.rpartition(".")
    return last if dot and last in zones else ""
