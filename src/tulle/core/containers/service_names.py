"""Tells which Compose project or Nomad job is behind a service name, on any host."""

import re
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address

from tulle.core.containers.inventory import ContainerInfo
from tulle.names.catalog import Catalog, Kind, Record

LocalContainer = Callable[[IPv4Address], ContainerInfo | None]
"""Returns the container of this host with an address."""

_REPLICA = re.compile(r"(.+)[-_]\d+")


def services_at(catalog: Catalog, address: int, local: LocalContainer) -> Iterator[tuple[str, str]]:
    """The fully qualified service names of an address, each with its project."""
    records = [record for record in catalog.at(address) if record.kind is Kind.NAME]
    if len(records) > 1:
        announced = catalog.project_of(records[0].origin, records[0].container, address)
        yield from _services(records, local(records[0].ip), announced)


def _services(
    records: Sequence[Record], container: ContainerInfo | None, announced: str
) -> Iterator[tuple[str, str]]:
    """The service names among the records of a container, each with its project.

    Of containers on other hosts, only names are known. Compose calls them PROJECT-SERVICE-NUMBER. The
    allocations of Nomad are called JOB-GROUP, and have ``announced`` their project.
    """
    by_label = {record.name.lower().partition(".")[0]: record.name.lower() for record in records}
    if container is not None:
        service, project = container.labels.service.lower(), container.labels.project
        if project and service in by_label:
            yield by_label[service], project
        return
    for group in by_label if announced else ():
        if f"{announced}-{group}".replace("_", "-") in (label.replace("_", "-") for label in by_label):
            yield by_label[group], announced
    for replica in filter(None, map(_REPLICA.fullmatch, by_label)):
        services = [label for label in by_label if replica[1].endswith((f"-{label}", f"_{label}"))]
        if service := max(services, key=len, default=""):
            yield by_label[service], replica[1][: -len(service) - 1]
