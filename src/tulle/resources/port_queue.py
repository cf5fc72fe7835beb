"""The queue of the requests (``port_claims``) for one published port.

A port belongs to one name. Another name that asks for it, in any form that overlaps, takes the next place in
a queue, and gets the port when the names before it are gone. If two sides of a partition gave one place to
different names, the first in the alphabet comes first, on all hosts. Two Compose projects' services with one
name queue like two names. A backend without a project joins any project.

A port stays with its Compose project while that has no backend (``containers.port_owners``). The requests of
other projects have the place ``WAITING``, which is not in the queue.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from tulle.resources.channel import PublishedPort
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_claims import WAITING, PortRequest, claim_of_setting
from tulle.resources.port_forms import Port


class InQueue(NamedTuple):
    """Containers in the queue for a port. ``project`` is a DNS label; "" without one, and for a setting."""

    place: int
    name: str
    project: str
    is_ready: bool


def queue_of(port: Port, catalog: PortCatalog, settings: Iterable[PublishedPort]) -> list[InQueue]:
    """The queue for a port and all that overlap it, first to last."""
    return sorted({entry for _, entries in _requests(port, catalog, settings) for entry in entries})


def first_project(queue: Sequence[InQueue]) -> str:
    """The Compose project whose containers get the port; "" if they have none."""
    return next((entry.project for entry in queue if entry.project and entry.name == queue[0].name), "")


def queued(
    wanted: PortRequest, catalog: PortCatalog, settings: Iterable[PublishedPort], project: str = ""
) -> PortRequest:
    """A request with its place in the queue for its port.

    It shares the place of its replicas, or else comes after the requests of other names that overlap it.
    """
    port, replica_places, rival_places = wanted.port, [], []
    for request, entries in _requests(port, catalog, settings):
        # A rival has another name, or the same name in another Compose project.
        if request.name != wanted.name or (project and all(e.project not in ("", project) for e in entries)):
            rival_places.append(request.place)
        elif request.port._replace(affinity=port.affinity) == port:  # the same port, apart from affinity
            replica_places.append(request.place)
    return wanted._replace(place=min(replica_places, default=max(rival_places, default=-1) + 1))


def _requests(
    port: Port, catalog: PortCatalog, settings: Iterable[PublishedPort]
) -> Iterator[tuple[PortRequest, list[InQueue]]]:
    """The requests that overlap a port, each with its entries in the queue."""
    failed = catalog.directory.failed
    for overlapping in filter(port.overlaps, catalog.ports):
        for request, candidates in catalog.requests(overlapping).items():
            if request.place != WAITING:
                states = (
                    (each.project or "", each.ready and each.origin not in failed) for each in candidates
                )
                yield request, [InQueue(request.place, request.name, *state) for state in states]
    for request in map(claim_of_setting, settings):
        if request.port.overlaps(port):
            yield request, [InQueue(request.place, request.name, "", is_ready=False)]
