"""The queue of the claims (``port_claims``) for one published port.

A port belongs to one name. Another name that asks for it, in any form that overlaps, takes the next place in
a queue, as in ``_443-8443-1._tcp.api``, and gets the port when the names before it are gone. If two sides of
a partition gave one place to different names, the first in the alphabet comes first, on all hosts. Two
Compose projects' services with one name queue like two names. A backend whose project is not known joins any
project.

A port stays with its Compose project while that has no backend (``containers.port_owners``). The claims of
other projects have the place ``WAITING``, which is not in the queue.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from tulle.names.catalog import Catalog, when_ready
from tulle.names.directory import Directory
from tulle.resources.channel import PublishedPort
from tulle.resources.port_claims import WAITING, PortRequest, claim_of_name, claim_of_setting
from tulle.resources.port_forms import Port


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
    return sorted({entry for _, entries in _claims(port, directory, domain, settings) for entry in entries})


def first_project(queue: Sequence[InQueue]) -> str:
    """The Compose project whose containers get the port; "" if they have none."""
    return next((entry.project for entry in queue if entry.project and entry.name == queue[0].name), "")


def queued(
    wanted: PortRequest,
    directory: Directory,
    domain: str,
    settings: Iterable[PublishedPort],
    project: str = "",
) -> PortRequest:
    """A claim with its place in the queue for its port.

    It shares the place of its replicas, or else comes after the claims of other names that overlap it.
    """
    port, replica_places, rival_places = wanted.port, [], []
    for claim, entries in _claims(port, directory, domain, settings):
        # A rival has another name, or the same name in another Compose project.
        if claim.name != wanted.name or (project and all(e.project not in ("", project) for e in entries)):
            rival_places.append(claim.place)
        elif claim.port._replace(affinity=port.affinity) == port:  # the same port, apart from affinity
            replica_places.append(claim.place)
    return wanted._replace(place=min(replica_places, default=max(rival_places, default=-1) + 1))


def _claims(
    port: Port, directory: Directory, domain: str, settings: Iterable[PublishedPort]
) -> Iterator[tuple[PortRequest, Iterable[InQueue]]]:
    """The claims that overlap a port, each with its entries in the queue."""
    number = f"_{port.number}-"
    # Parsing is slow, and a single port overlaps only names with its number or with a range.
    names = (each for each in directory.services if port.size > 1 or number in each or "_range-" in each)
    for dns_name in set(map(when_ready, names)):
        claim = claim_of_name(dns_name, domain)
        if claim is not None and claim.place != WAITING and claim.port.overlaps(port):
            yield claim, _containers(claim, dns_name, directory)
    for claim in map(claim_of_setting, settings):
        if claim.port.overlaps(port):
            yield claim, [InQueue(claim.place, claim.name, "", is_ready=False)]


def _containers(claim: PortRequest, dns_name: str, directory: Directory) -> Iterator[InQueue]:
    catalog = Catalog(directory)
    for record in catalog.named(f"{dns_name}."):
        project = catalog.project_of(record.origin, record.container, record.address)
        yield InQueue(
            claim.place, claim.name, project, record.ready and record.origin not in directory.failed
        )
