"""Claims for published ports: their encoding as DNS names, and the queue of the claims for one port.

A container claims a port by a DNS name of its own: ``_443-8443._tcp.web`` forwards connections to TCP port
443 of each host to its port 8443. So a claim follows the container like its other names: to every host, after
a failed health check, and when it exits. Further labels in front give a range, affinity or one address:
``_range-101._affinity._at-7f000001._443-…``. A ``PublishedPort`` setting claims a port for all containers
with a name.

A port belongs to one name. Another name that asks for it, in any form that overlaps, takes the next place in
a queue, as in ``_443-8443-1._tcp.api``, and gets the port when the names before it are gone. If two sides of
a partition gave one place to different names, the first in the alphabet comes first, on all hosts. Two
Compose projects' services with one name queue like two names. A backend whose project is not known joins any
project.

A port stays with its Compose project while that has no backend (``containers.port_owners``). The claims of
other projects have the place ``WAITING``, which is not in the queue.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.names.catalog import Catalog, when_ready
from tulle.names.directory import Directory
from tulle.names.hostname import is_hostname
from tulle.networks.zones import zone_of
from tulle.resources.channel import ExtendedPort, PublishedPort
from tulle.resources.port_forms import Port, check_range, parse_listen_address, parse_ports

WAITING = 1_000_000
"""The place of a container whose port belongs to another project. It keeps its connections, and gets no new
ones. For hosts with 0.15, which take this for an ordinary place, the claim is also marked as not ready."""
_MAX_NAME_LENGTH = 100
"""Leaves room for the ports, a network and the domain."""
_CLAIM_SYNTAX = re.compile(
    r"(?:_range-(?P<size>\d{1,5})\.)?(?P<affinity>_affinity\.)?(?:_at-(?P<address>[0-9a-f]{8}|[0-9a-f]{32})\.)?"
    r"_(?P<first>\d{1,5})-(?P<target>\d{1,5})(?:-(?P<place>\d{1,9}))?\._(?P<protocol>tcp|udp)\.(?P<name>.+)\Z"
)


class Claim(NamedTuple):
    """A request that ``port`` should forward to the port ``target`` of some containers, from a DNS name or a
    setting.

    ``name``: the containers' DNS name, without the domain. ``place``: its position in the port's queue; 0 is
    first.
    """

    place: int
    name: str
    port: Port
    target: int


def claims_for(label: str, name: str) -> list[Claim]:
    """The claims of the container ``name`` on the ports of its label. Raises UserError."""
    if not is_hostname(f"{name}.") or len(name) > _MAX_NAME_LENGTH:
        raise UserError(f"{name[:80]!r} cannot be a part of a name in DNS; give the container another name")
    return [Claim(0, name.lower(), port, target) for port, target in parse_ports(label)]


def claim_name(claim: Claim) -> str:
    """The DNS name of a claim, without the domain."""
    place, name, port, target = claim
    options = [f"_range-{port.size}"] if port.size > 1 else []
    options += ["_affinity"] if port.affinity else []
    options += [f"_at-{ip_address(port.address).packed.hex()}"] if port.address else []
    numbers = f"{port.number}-{target}-{place}" if place else f"{port.number}-{target}"
    return ".".join([*options, f"_{numbers}", f"_{port.protocol}", name])


@lru_cache(8192)  # all names are read again after each change
def claim_of_name(dns_name: str, domain: str) -> Claim | None:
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
    return Claim(int(match["place"] or 0), match["name"], port, target)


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


def claim_of_setting(setting: PublishedPort) -> Claim:
    return Claim(0, name_of(setting), port_of(setting), setting.target)


def queued(
    wanted: Claim, directory: Directory, domain: str, settings: Iterable[PublishedPort], project: str = ""
) -> Claim:
    """A claim with its place in the queue for its port.

    It shares the place of its replicas, or else comes after the claims of other names that overlap it.
    """
    catalog = Catalog(directory)

    def is_in_project(dns_name: str) -> bool:
        holders = catalog.named(f"{dns_name}.")
        projects = (catalog.project_of(record.origin, record.container, record.address) for record in holders)
        return any(its_project in ("", project) for its_project in projects)

    port, replica_places, rival_places = wanted.port, [], []
    for claim, dns_name in _overlapping(port, directory, domain, settings):
        # A rival has another name, or the same name in another Compose project.
        if claim.name != wanted.name or (dns_name and project and not is_in_project(dns_name)):
            rival_places.append(claim.place)
        elif claim.port._replace(affinity=port.affinity) == port:  # the same port, apart from affinity
            replica_places.append(claim.place)
    return wanted._replace(place=min(replica_places, default=max(rival_places, default=-1) + 1))


class InQueue(NamedTuple):
    """Containers in the queue for a port. ``project`` is a DNS label; "" without one, and for a setting."""

    place: int
    name: str
    project: str
    is_ready: bool


def queue_of(
    port: Port, directory: Directory, domain: str, settings: Iterable[PublishedPort]
) -> list[InQueue]:
    """The queue for a port and all that overlap it, first to last."""
    catalog, queue = Catalog(directory), set[InQueue]()
    for claim, dns_name in _overlapping(port, directory, domain, settings):
        for record in catalog.named(f"{dns_name}.") if dns_name else ():
            project = catalog.project_of(record.origin, record.container, record.address)
            is_ready = record.ready and record.origin not in directory.failed
            queue.add(InQueue(claim.place, claim.name, project, is_ready))
        if not dns_name:
            queue.add(InQueue(claim.place, claim.name, "", is_ready=False))
    return sorted(queue)


def first_project(queue: Sequence[InQueue]) -> str:
    """The Compose project whose containers get the port; "" if they have none."""
    return next((entry.project for entry in queue if entry.project and entry.name == queue[0].name), "")


def _overlapping(
    port: Port, directory: Directory, domain: str, settings: Iterable[PublishedPort]
) -> list[tuple[Claim, str]]:
    """The claims in the queue for a port, each with its DNS name; a setting has none."""
    number = f"_{port.number}-"
    # Parsing is slow, and a single port overlaps only names with its number or with a range.
    claim_names = (
        each for each in directory.services if port.size > 1 or number in each or "_range-" in each
    )
    claims = [(claim_of_name(dns_name, domain), dns_name) for dns_name in set(map(when_ready, claim_names))]
    claims += [(claim_of_setting(setting), "") for setting in settings]
    return [
        (claim, dns_name)
        for claim, dns_name in claims
        if claim is not None and claim.place != WAITING and claim.port.overlaps(port)
    ]
