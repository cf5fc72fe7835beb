"""The rows of ``GET /hosts``, for ``tulle host ls`` and ``tulle container ls``: the map as a table."""

import msgspec

from tulle.features.map import network_map
from tulle.features.map.host_view import HostView, PathView, host_view
from tulle.names.short_names import container_name
from tulle.report.schema import Report


class ContainerRow(msgspec.Struct, frozen=True, kw_only=True):
    id: str
    name: str
    image: str
    addresses: list[str]
    dns_names: list[str]


class HostRow(msgspec.Struct, frozen=True, kw_only=True):
    """A host, and the path from this host to it. ``rtt`` is in milliseconds.

    ``state`` is "here", "connected", "no daemon" or "unreachable". ``via``: the host that relays its traffic.
    ``containers`` and ``problems`` are None if the host did not respond.
    """

    id: str
    name: str
    address: str
    state: str
    version: str
    transport: str
    encrypted: bool
    via: str
    rtt: float | None
    containers: list[ContainerRow] | None
    problems: list[str] | None


def host_rows(report: Report, responses: network_map.Views) -> list[HostRow]:
    """This host first, then the others by name."""
    here = host_view(report)
    views = {**responses, report.router.name: here}
    paths = {path.peer: path for path in here.paths}
    rows = [
        _row(host, paths.get(host.id) or PathView(peer=host.id), views.get(host.id))
        for host in network_map.hosts(report, views, {})
    ]
    return sorted(rows, key=lambda row: (row.id != report.router.name, row.name))


def _row(host: network_map.MapHost, path: PathView, view: HostView | str | None) -> HostRow:
    containers = problems = None
    if isinstance(view, HostView):
        problems = view.problems
        containers = [
            ContainerRow(
                id=container.id,
                name=container_name(container.id, container.name, container.names),
                image=container.image,
                addresses=container.addresses,
                dns_names=container.names,
            )
            for container in view.containers
        ]
    return HostRow(
        id=host.id,
        name=host.name,
        address=host.address,
        state=host.state,
        version=host.version,
        transport=path.transport,
        encrypted=path.encrypted,
        via=path.via,
        rtt=path.rtt,
        containers=containers,
        problems=problems,
    )
