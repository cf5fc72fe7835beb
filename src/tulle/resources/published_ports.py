"""Computes which containers (backends) get the connections to each port that the cluster publishes.

There is no separate registry of ports. The result follows from the gossiped DNS names and the cluster
settings, so all hosts compute the same. The module has three parts: the syntax of ports (``parse_ports``),
the encoding of a claim for a port as a DNS name (``claim_name``, ``claim_of_name``), and the
choice of backends among the claims (``queued``, ``services``, ``overridden``).

A container claims a port by a DNS name of its own: ``_443-8443._tcp.web`` forwards connections to TCP port
443 of each host to its port 8443. So these names follow it like all its others: to every host, after a failed
health check, and when it exits. Users can also publish a port for all containers with a name
(``PublishedPort``).

A port belongs to one name. Another name that asks for it, in any form that overlaps, takes the next place in
a queue, as in ``_443-8443-1._tcp.api``, and gets the port when the names before it are gone. If two sides of
a partition gave one place to different names, the first in the alphabet comes first, on all hosts. Two
Compose projects' services with one name queue like two names. A backend whose project is not known joins any
project.

A port stays with its Compose project while that has no backend (``containers.port_owners``). The claims of
other projects have the place ``WAITING``, which is not in the queue.

Further DNS labels in front give a range, affinity or one address:
``_range-101._affinity._at-7f000001._443-…``.

The names of a container that is not ready have a prefix, which ``when_ready`` removes.
"""

import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from ipaddress import IPv4Address, ip_address
from itertools import chain
from typing import NamedTuple

from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.names.catalog import Catalog, Record, when_ready
from tulle.names.directory import Directory
from tulle.names.hostname import is_hostname
from tulle.networks.zones import zone_of
from tulle.resources.channel import ExtendedPort, PublishedPort
from tulle.resources.label_lists import split_entries
from tulle.resources.port_forms import MAX_PORT, check_range, parse_listen_address

LABEL = "tulle.publish"
"""The label of containers whose value ``claims_for`` reads."""
MAX_IN_LABEL = 128
"""Maximum ports of one container. Each needs a name on all hosts."""
MAX_BACKENDS = 1000
"""Maximum backends of one port. Each change of one rewrites a map with eight entries for each."""
WAITING = 1_000_000
"""The place of a container whose port belongs to another project. It keeps its connections, and gets no new
ones. For hosts with 0.15, which take this for an ordinary place, the claim is also marked as not ready."""
_MAX_NAME_LENGTH = 100
"""Leaves room for the ports, a network and the domain."""
_PORT_SYNTAX = re.compile(
    r"(?:(?P<ipv4>\d+\.[\d.]+):|\[(?P<ipv6>[^\]]+)\]:)?"
    r"(?P<first>\d{1,5})(?:-(?P<last>\d{1,5}))?(?::(?P<target>\d{1,5})(?:-(?P<last_target>\d{1,5}))?)?"
    r"(?:/(?P<protocol>tcp|udp))?(?P<affinity>/affinity)?\Z",
    re.IGNORECASE,
)
_CLAIM_SYNTAX = re.compile(
    r"(?:_range-(?P<size>\d{1,5})\.)?(?P<affinity>_affinity\.)?(?:_at-(?P<address>[0-9a-f]{8}|[0-9a-f]{32})\.)?"
    r"_(?P<first>\d{1,5})-(?P<target>\d{1,5})(?:-(?P<place>\d{1,9}))?\._(?P<protocol>tcp|udp)\.(?P<name>.+)\Z"
)
_ALL_OF_FAMILY = {False: "0.0.0.0", True: "::"}  # by whether an address is IPv6


class Port(NamedTuple):
    """A port of all hosts, or a range of ``size`` ports from ``number``; ``protocol`` is "tcp" or "udp".

    ``address``: the only address at which it is open; "": all. ``affinity``: a client's address alone chooses
    its backend.
    """

    protocol: str
    number: int
    size: int = 1
    address: str = ""
    affinity: bool = False

    def __str__(self) -> str:
        address = f"[{self.address}]" if ":" in self.address else self.address
        last = f"-{self.numbers[-1]}" if self.size > 1 else ""
        return f"{address}{address and ':'}{self.number}{last}/{self.protocol}{'/affinity' * self.affinity}"

    @property
    def numbers(self) -> range:
        return range(self.number, self.number + self.size)

    @property
    def is_loopback(self) -> bool:
        return bool(self.address) and ip_address(self.address).is_loopback

    @property
    def is_extended(self) -> bool:
        """Whether it has a range, an address or affinity."""
        return self.size > 1 or bool(self.address) or self.affinity

    @property
    def ip_versions(self) -> tuple[int, ...]:
        return (ip_address(self.address).version,) if self.address else (4, 6)

    def is_open_at(self, address: str) -> bool:
        return self.address in ("", address, _ALL_OF_FAMILY[":" in address])

    def overlaps(self, other: "Port") -> bool:
        """Whether a connection could be for both."""
        return (
            self.protocol == other.protocol
            and self.number < other.number + other.size
            and other.number < self.number + self.size
            and (self.is_open_at(other.address) or other.is_open_at(self.address))
        )


class Backend(NamedTuple):
    """A port of a container. ``zone`` is the label of its isolated network in DNS names, or "".

    ``ipv4_only``: it lacks the IPv6 address that follows from ``address``, so it gets no IPv6 clients.
    """

    address: IPv4Address
    port: int
    zone: str = ""
    ipv4_only: bool = False


@dataclass(frozen=True, slots=True)
class Service:
    """The backends of a port."""

    name: str  # their DNS name, without the domain
    targets: frozenset[Backend]
    others: tuple[str, ...] = ()  # the names that wait for the same port
    projects: tuple[str, ...] = ()  # the Compose projects with ``name``, if several; the first has the port
    left_out: int = 0  # the number of backends beyond ``MAX_BACKENDS``
    place: int = 0  # of ``name`` in the queue


def reachable_over(version: int, targets: frozenset[Backend]) -> frozenset[Backend]:
    """The backends that can serve clients of an IP version: the kernel does not translate between them."""
    return targets if version == 4 else frozenset(target for target in targets if not target.ipv4_only)


def parse_ports(text: str) -> list[tuple[Port, int]]:
    """Ports of the hosts with the first port of the container, from "443:8443, 53/udp". Raises UserError."""
    pairs: list[tuple[Port, int]] = []
    words = text.replace(",", " ").split() or [""]
    if len(words) > MAX_IN_LABEL:
        raise UserError(f"these are {len(words)} ports, and {MAX_IN_LABEL} are allowed")
    for word in words:
        port, target = _parse_port(word)
        if any(port.overlaps(earlier) for earlier, _ in pairs):
            raise UserError(f"port {port} is there twice; name one port of the container for it")
        pairs.append((port, target))
    return pairs


def ports_in_label(label: str) -> str:
    """The text of a label for ``parse_ports``; "" if it has no port. Raises UserError.

    In ``tulle.allow``, "web:80,443" gives both ports to web. So the author of "127.0.0.1:80,443" may expect
    both on the loopback, and must say what is meant.
    """
    text, address = " ".join(split_entries(label)), ""
    for port, _ in parse_ports(text) if text else ():
        if address and not port.address:
            restricted = f"{port._replace(address=address)}".partition("/")[0]
            raise UserError(
                f"port {port} has no address, but follows a port with one; give it an address, as in"
                f" {restricted}, or put it first to open it to everybody"
            )
        address = port.address
    return text


def _parse_port(word: str) -> tuple[Port, int]:
    match = _PORT_SYNTAX.match(word)
    numbers = match.group("first", "last", "target", "last_target") if match else ()
    if match is None or not all(0 < int(number) <= MAX_PORT for number in numbers if number):
        raise UserError(
            f"{word[:60]!r} is not a port to publish; write 443, 443:8443, 53/udp, 10000-10100/udp or"
            " 127.0.0.1:8080:80"
        )
    first, target = int(match["first"]), int(match["target"] or match["first"])
    size = int(match["last"] or first) - first + 1
    check_range(first, target, size)
    if match["target"] and int(match["last_target"] or target) - target + 1 != size:
        raise UserError(f"the ranges in {word[:60]} differ in length; name as many ports of the container")
    address = match["ipv4"] or match["ipv6"]
    protocol = (match["protocol"] or "tcp").lower()
    listens_at = parse_listen_address(address) if address else ""
    return Port(protocol, first, size, listens_at, bool(match["affinity"])), target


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


def name_of(setting: PublishedPort) -> str:
    """The DNS name of its containers, without the domain."""
    return f"{setting.name.lower()}.{zone_of(setting.network)}".rstrip(".")


def claim_of_setting(setting: PublishedPort) -> Claim:
    return Claim(0, name_of(setting), port_of(setting), setting.target)


def _claims(
    domain: str, claim_names: Iterable[str], settings: Iterable[PublishedPort]
) -> Iterator[tuple[Claim, str]]:
    """Each claim, with the DNS name that its backends have: the claim's own name, or a setting's ``name``."""
    for dns_name in sorted(set(map(when_ready, claim_names))):  # a name that is not ready keeps its place
        if (claim := claim_of_name(dns_name, domain)) is not None:
            yield claim, dns_name.removesuffix(f".{domain}")
    for claim in map(claim_of_setting, settings):
        yield claim, claim.name


def services(
    directory: Directory,
    domain: str,
    zones: Mapping[str, bool],
    claim_names: Iterable[str],
    settings: Iterable[PublishedPort],
    can_serve_remote_clients: Callable[[PeerName], bool],
) -> dict[Port, Service]:
    """The backends of the ports that these ``claim_names`` (of ``Directory.services``) and settings claim.
    ``zones``: the DNS labels of the isolated networks, each with whether it is internal, and so serves none.

    Each container gets connections at one port: the port in its own label, or else in the first setting.
    ``can_serve_remote_clients``: whether the containers of a host can serve external clients that
    connect to other hosts.
    """
    domain = domain.lower().rstrip(".")
    claims: dict[Port, list[tuple[Claim, str]]] = {}
    for claim, name in _claims(domain, claim_names, settings):
        if claim.place != WAITING:
            claims.setdefault(claim.port, []).append((claim, name))

    catalog = Catalog(directory)
    project_of = cache(catalog.project_of)

    @cache
    def replicas(name: str) -> dict[str, list[Record]]:
        """The records of a name by project. Those that cannot serve still keep their project's place."""
        by_project: dict[str, list[Record]] = {}
        for record in catalog.named(f"{name}.{domain}."):
            usable = by_project.setdefault(project_of(record.origin, record.container, record.address), [])
            if can_serve_remote_clients(record.origin):
                usable.append(record)
        return by_project

    def choose(queue: Sequence[tuple[Claim, str]]) -> Service:
        """The first name in the queue gets the port. Of its Compose projects, only the first serves it."""
        winner, *waiting = dict.fromkeys(claim.name for claim, _ in sorted(queue))
        claimants = [(claim, replicas(name)) for claim, name in queue if claim.name == winner]
        projects = _projects_in_order(claimants)
        zone = _zone_in(winner, zones)
        is_internal = zones.get(zone, False)
        serving_projects = (_NO_PROJECT, *projects[:1])
        target_ports = {} if is_internal else _target_ports(claimants, serving_projects)
        serving = _serving_addresses(catalog, target_ports)
        return Service(
            name=winner,
            targets=frozenset([_backend(address, port, zone) for address, port in serving[:MAX_BACKENDS]]),
            others=tuple(waiting),
            projects=projects if len(projects) > 1 else (),
            left_out=max(0, len(serving) - MAX_BACKENDS),
            place=min(claim.place for claim, _ in queue),
        )

    return {port: choose(queue) for port, queue in claims.items()}


_Claimants = Sequence[tuple[Claim, Mapping[str, Sequence[Record]]]]
"""Claims for one port, each with the records of its containers by Compose project."""
_NO_PROJECT = ""


def _projects_in_order(claimants: _Claimants) -> tuple[str, ...]:
    """The Compose projects, by their place in the queue."""
    places = [(claim.place, project) for claim, by_project in claimants for project in by_project]
    return tuple(dict.fromkeys(project for _, project in sorted(places) if project != _NO_PROJECT))


def _target_ports(claimants: _Claimants, projects: Sequence[str]) -> dict[Record, int]:
    """The container port for each record of these projects. The first claim takes precedence."""
    ports: dict[Record, int] = {}
    for claim, by_project in claimants:
        for project in projects:
            for record in by_project.get(project, ()):
                ports.setdefault(record, claim.target)
    return ports


def _serving_addresses(catalog: Catalog, target_ports: Mapping[Record, int]) -> list[tuple[int, int]]:
    """The addresses that get new connections, sorted, each with the port of its first record."""
    by_address: dict[int, int] = {}
    for record in catalog.serving(target_ports):
        by_address.setdefault(record.address, target_ports[record])
    return sorted(by_address.items())


def running_backends(
    directory: Directory,
    domain: str,
    zones: Container[str],
    claim_names: Iterable[str],
    settings: Iterable[PublishedPort],
) -> dict[Port, set[Backend]]:
    """All containers that may have open connections through each port, even if they get no new connections:
    they are unhealthy, stopping, or on a drained host."""
    domain = domain.lower().rstrip(".")
    addresses = cache(Catalog(directory).addresses)
    backends: dict[Port, set[Backend]] = {}
    for claim, name in _claims(domain, claim_names, settings):
        zone = _zone_in(claim.name, zones)
        if found := [_backend(address, claim.target, zone) for address in addresses(f"{name}.{domain}.")]:
            backends.setdefault(claim.port, set()).update(found)
    return backends


@lru_cache(1024)  # many ports have the same backends
def _backend(address: int, port: int, zone: str) -> Backend:
    return Backend(IPv4Address(address), port, zone)


def _zone_in(name: str, zones: Container[str]) -> str:
    _, dot, last = name.rpartition(".")
    return last if dot and last in zones else ""


def parts_outside(port: Port, gaps: Iterable[range]) -> list[Port]:
    """What is left of a port or range without these numbers."""
    parts, start, stop = [], port.number, port.numbers.stop
    for gap in [*sorted(filter(None, gaps), key=lambda gap: gap.start), range(stop, stop + 1)]:
        if start < (end := min(gap.start, stop)):
            parts.append(port._replace(number=start, size=end - start))
        start = max(start, gap.stop)
    return parts


def overridden(places: Mapping[Port, int]) -> dict[Port, list[Port]]:
    """For each port that overlaps others, the ports that take precedence, the same on all hosts.

    The earlier of their ``places`` in the queue decides. On a tie, the plain form comes first, and then
    the shorter range.
    """
    if not any(port.is_extended for port in places):
        return {}  # plain ports never overlap
    ranges = [port for port in places if port.size > 1]
    singles: dict[int, list[Port]] = {}
    for port in places:
        if port.size == 1:
            singles.setdefault(port.number, []).append(port)

    def rank(port: Port) -> tuple[int, bool, int, Port]:
        return places[port], port.is_extended, port.size, port

    found = {}
    for port in places:
        near = chain(singles[port.number], ranges) if port.size == 1 else places  # all that could overlap it
        if winners := [other for other in near if other.overlaps(port) and rank(other) < rank(port)]:
            found[port] = sorted(winners)
    return found
