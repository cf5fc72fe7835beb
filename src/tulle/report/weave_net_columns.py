"""The status tables with only Weave Net's columns, for the ``weave`` command.

tulle's additional columns would break scripts that parse Weave Net's output.
"""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from tulle.networks.container_reference import EXPOSED_HOST
from tulle.report import tables as status_tables
from tulle.report.schema import ConnectionAttrs, ConnectionReport, ContainerReport, PeerReport, Report

NAME = "weave"
"""A request for these tables has the query ``columns=weave``."""


def summary(report: Report) -> str:
    """The summary in Weave Net's order: the services first, then the problems."""
    return status_tables.sections(report, as_weave_net=True) + status_tables.attention(report)


def table(view: Callable[[Report], str], report: Report) -> str:
    """Render one of ``tables.TABLES`` (``view``) from a report without the fields that Weave Net lacks."""
    router = report.router
    reduced = replace(
        router,
        connections=[_connection(connection) for connection in router.connections],
        peers=[_peer(peer) for peer in router.peers],
        direct_paths=[],
    )
    return view(replace(report, router=reduced, hosts=[]))


def ps(containers: Iterable[ContainerReport], bridge_mac: str) -> str:
    """Attached containers: id, MAC and addresses. The host comes first, even if it is not exposed."""
    rows = [replace(container, name="") for container in containers]
    if bridge_mac and not any(container.container == EXPOSED_HOST for container in rows):
        rows.insert(0, ContainerReport(container=EXPOSED_HOST, mac=bridge_mac))
    return status_tables.ps(rows)


def _connection(connection: ConnectionReport) -> ConnectionReport:
    attrs = ConnectionAttrs(name=connection.attrs.name, mtu=connection.attrs.mtu)
    return replace(connection, attrs=attrs, traffic=None)


def _peer(peer: PeerReport) -> PeerReport:
    return replace(peer, tulle_version="")
