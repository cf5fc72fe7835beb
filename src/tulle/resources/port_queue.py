"""Decides which service gets a published port if several ask for it: their requests form a queue.

A request (``port_claims``) is for the containers with one DNS name. It comes from their label, or from a
*setting*, which ``tulle port add`` stores. If ``web`` publishes ``80``, and later ``blog`` publishes
``192.0.2.1:80``, the two ports overlap. So ``web`` has place 0 and ``blog`` place 1, and ``blog`` gets the
port when ``web`` is gone. If two sides of a partition gave one place to different names, the name that sorts
first wins.

Replicas share their place. Containers with the same name in different Compose projects are rivals, not
replicas. A container without a project is a replica of any container with its name.

A Compose project keeps its port even while it has no backend (``containers.port_owners``). The requests of
other projects have the place ``WAITING``, which is not in the queue.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from tulle.resources.channel import PublishedPort
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_claims import WAITING, PortRequest, claim_of_setting
from tulle.resources.port_forms import Port


class InQueue(NamedTuple):
    """An entry of a port's queue: a setting, or the containers of a request that agree in these fields.

    ``project`` is their Compose project as a DNS label; "" without one, and for a setting. ``is_ready``: they
    are ready, and their host has not failed.
    """

    place: int
    name: str
    project: str
    is_ready: bool


def queue_of(port: Port, catalog: PortCatalog, settings: Iterable[PublishedPort]) -> list[InQueue]:
    """The queue for a port and all that overlap it, first to last."""
    return sorted({entry for _, entries in _requests(port, catalog, settings) for entry in entries})


def first_project(queue: Sequence[InQueue]) -> str:
    """The Compose project whose containers get the port; "" if they have none.

    The first entry may be a replica without a project, so all entries with the first name are searched.
    """
    return next((entry.project for entry in queue if entry.project and entry.name == queue[0].name), "")


def queued(
    wanted: PortRequest, catalog: PortCatalog, settings: Iterable[PublishedPort], project: str = ""
) -> PortRequest:
    """Give the request ``wanted``, from a container of ``project``, its place in the queue for its port.

    The request shares the place of the replicas that ask for the same port. Without such replicas, it comes
    after all overlapping rivals. A replica's request for a port that only overlaps has no effect.
    """
    port, replica_places, rival_places = wanted.port, [], []
    for request, entries in _requests(port, catalog, settings):
        if request.name != wanted.name or _are_of_other_projects(entries, project):
            rival_places.append(request.place)
        elif request.port._replace(affinity=port.affinity) == port:  # the same port, apart from affinity
            replica_places.append(request.place)
    after_rivals = max(rival_places, default=-1) + 1
    return wanted._replace(place=min(replica_places, default=after_rivals))


def _are_of_other_projects(entries: Iterable[InQueue], project: str) -> bool:
    """Whether all entries are of other projects. Not if either side has a container without a project."""
    return bool(project) and all(entry.project and entry.project != project for entry in entries)


def _requests(
    port: Port, catalog: PortCatalog, settings: Iterable[PublishedPort]
) -> Iterator[tuple[PortRequest, list[InQueue]]]:
    """The requests that overlap a port, each with its entries in the queue.

    ``catalog`` has the requests from labels, each with the containers that make it.
    """
    failed_hosts = catalog.directory.failed
    for overlapping in filter(port.overlaps, catalog.ports):
        for request, backends in catalog.requests(overlapping).items():
            if request.place != WAITING:
                entries = [
                    InQueue(
                        request.place,
                        request.name,
                        project=backend.project or "",
                        is_ready=backend.ready and backend.origin not in failed_hosts,  # origin: its host
                    )
                    for backend in backends
                ]
                yield request, entries
    for request in map(claim_of_setting, settings):
        if request.port.overlaps(port):  # a setting is no container, so it has no readiness
            yield request, [InQueue(request.place, request.name, "", is_ready=False)]
