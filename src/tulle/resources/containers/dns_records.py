"""Derives all DNS records of a container from its record.

DNS records encode readiness and identities (``names.catalog``). They also encode published ports and their
projects, which only hosts with tulle 0.16 read.
"""

import re
from collections.abc import Iterator
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.names.catalog import Kind, encode_name, when_not_ready
from tulle.names.hostname import is_hostname
from tulle.resources.containers.record import ContainerRecord, EndpointRecord
from tulle.resources.port_claims import PortRequest, claim_name
from tulle.resources.port_forms import parse_ports

_MAX_LABEL = 63


class DnsRecord(NamedTuple):
    """``hostname`` is fully qualified, but may be invalid: runtimes accept names that DNS does not."""

    holder: str
    hostname: str
    address: IPv4Address


def dns_records(container: ContainerRecord) -> list[DnsRecord]:
    """A backend's project comes before its ports, or 0.16 would take it for another project's replica."""
    if not container.runs or container.is_second_copy:
        return []
    return [
        DnsRecord(
            endpoint.holder,
            unready_form(name) if container.not_ready else name,
            IPv4Address(address),
        )
        for endpoint in container.endpoints
        if endpoint.holder and endpoint.domain
        for name in _names(container, endpoint)
        for address in endpoint.addresses
    ]


def project_label(project: str) -> str:
    """A Compose project as one DNS label."""
    return re.sub(r"[^a-z0-9_-]", "-", project.lower())[:_MAX_LABEL]


def relative_name(name: str, domain: str) -> str:
    """The form of a fully qualified name in ``EndpointRecord.names``."""
    return name.removesuffix(f".{domain}")


def _names(container: ContainerRecord, endpoint: EndpointRecord) -> Iterator[str]:
    def complete(name: str) -> str:
        return name if name.endswith(".") else f"{name}.{endpoint.domain}"

    if endpoint.is_backend and container.project:
        yield encode_name(complete(project_label(container.project)), Kind.PROJECT)
    for name in endpoint.names:
        yield complete(name)
    for name in endpoint.identities:
        yield encode_name(complete(name).lower(), Kind.IDENTITY)
    for backend in endpoint.ports:
        ((port, _),) = parse_ports(backend.port)
        name = claim_name(
            PortRequest(backend.place, container.service or container.name, port, backend.target)
        )
        yield complete(name).lower()


def unready_form(name: str) -> str:
    """``_unhealthy.web`` for ``web``, unless that is too long."""
    return marked if is_hostname(marked := when_not_ready(name)) else name
