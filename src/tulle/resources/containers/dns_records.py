"""Derives all DNS records of a container from its record.

Besides a container's ordinary names, there are names that encode facts (``names.catalog``): that it is not
ready, and the identities by which allow rules know it. Further names encode its published ports and its
project. Only hosts with tulle 0.16 read those two.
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
    """The DNS records that a container should have, in the order in which to register them.

    A backend's project comes before its ports. Otherwise a host with tulle 0.16 would see the ports first,
    and take the container for a replica of another project's service.
    """
    if not container.runs or container.is_second_copy:  # a second copy: another host owns its data
        return []
    return [
        DnsRecord(
            endpoint.holder,
            unready_form(name) if container.not_ready else name,
            IPv4Address(address),
        )
        for endpoint in container.endpoints
        if endpoint.holder and endpoint.domain  # "" if it cannot have records now, or its host has no DNS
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
    """The fully qualified names on one network: the project, the ordinary names, the identities, the ports.

    Only a *backend*, an endpoint to which a published port forwards, has a name for its project.
    """

    def complete(name: str) -> str:
        return name if name.endswith(".") else f"{name}.{endpoint.domain}"

    if endpoint.is_backend and container.project:
        yield encode_name(complete(project_label(container.project)), Kind.PROJECT)
    for name in endpoint.names:
        yield complete(name)
    for name in endpoint.identities:
        yield encode_name(complete(name).lower(), Kind.IDENTITY)
    for published in endpoint.ports:
        [(port, _target)] = parse_ports(published.port)  # the text has exactly one port
        request = PortRequest(
            place=published.place,  # in the queue of the services that request this port
            name=container.service or container.name,
            port=port,
            target=published.target,
        )
        yield complete(claim_name(request)).lower()


def unready_form(name: str) -> str:
    """The name to use while a container is not ready: ``_unhealthy.web``, or ``web`` if that is too long."""
    return marked if is_hostname(marked := when_not_ready(name)) else name
