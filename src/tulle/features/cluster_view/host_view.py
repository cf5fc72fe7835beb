"""A host's *view*: the problems, paths and containers that it reports for other hosts' map and status.

Everything else that those show arrives by gossip. Views are sent by RPC to any member, which may run another
version. So only add fields, and give them default values.
"""

from collections.abc import Iterable, Mapping

import msgspec

from tulle.features.traffic.schema import HostTraffic
from tulle.names.catalog import resolvable
from tulle.names.short_names import short_name
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.report.problems import about_paths
from tulle.report.schema import ConnectionAttrs, ContainerReport, ProblemReport, Report
from tulle.resources.containers.record import ContainerRecord
from tulle.resources.policy import NOBODY


class PathView(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The path from the reporting host to ``peer``."""

    peer: str
    transport: str = msgspec.field(default="", name="carrier")  # "" if no frames pass directly
    encrypted: bool = False
    rtt: float | None = None  # in milliseconds
    loss: float | None = None  # a share from 0 to 1
    reason: str = ""  # why the path is broken, relayed, or on a slower transport
    via: str = ""  # the host that relays the frames
    traffic: int = 0  # bytes per second, in both directions together


class ContainerView(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container of the reporting host."""

    id: str
    name: str = ""  # as its engine calls it
    image: str = ""
    addresses: list[str] = []
    names: list[str] = []  # its DNS names, without the domain
    rules: str = ""  # its allow rules; "" if it accepts all connections
    refused: int = 0  # the number of packets that its rules have refused
    not_ready: str = ""  # why it is not ready, as a ``Reason``; "" if it is


class HostView(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a host reports about itself."""

    problems: list[str] = []
    codes: list[tuple[str, str]] = []  # the code and severity of each of the ``problems``
    paths: list[PathView] = []
    containers: list[ContainerView] = []
    # Only commands such as ``status`` get these two, and the map does not:
    problem_reports: list[ProblemReport] = []  # all problems in full
    clock: float | None = None  # the host's Unix time


Views = Mapping[str, HostView | str]
"""By peer ID: what each host has reported about itself, or why it has not responded."""


def host_view(report: Report) -> HostView:
    """This host's view, from its report, without traffic rates.

    Problems about paths are left out, because each ``PathView`` has its own ``reason``.
    """
    of_paths = [str(problem) for problem in about_paths(report)]
    problems = [problem for problem in report.problems if problem.text not in of_paths]
    return HostView(
        problems=[problem.text for problem in problems],
        codes=[(problem.code, problem.severity) for problem in problems],
        paths=_paths(report),
        containers=_containers(report),
    )


def with_traffic(view: HostView, traffic: HostTraffic) -> HostView:
    rates = {peer.name: peer.total_bytes for peer in traffic.peers}
    paths = [msgspec.structs.replace(path, traffic=rates.get(path.peer, 0)) for path in view.paths]
    return msgspec.structs.replace(view, paths=paths)


def _paths(report: Report) -> list[PathView]:
    """The paths to the connected peers, and then those to other peers: direct through NAT, or relayed."""
    router = report.router
    linked = []
    for connection in router.connections:
        if connection.peer and connection.state == "established":
            linked.append(_path(connection.peer, connection.attrs))
        elif connection.peer and connection.state == "pending":  # no frames pass, so keep only the reason
            linked.append(_path(connection.peer, ConnectionAttrs(reason=connection.attrs.reason)))
    reached = {path_view.peer for path_view in linked if path_view.transport}
    others = [
        _path(direct_path.peer, direct_path.attrs)
        if direct_path.state == "direct"
        else PathView(peer=direct_path.peer, via=direct_path.via, reason=direct_path.reason)
        for direct_path in router.direct_paths
        if direct_path.peer not in reached
    ]
    return [*linked, *others]


def _path(peer: str, attrs: ConnectionAttrs) -> PathView:
    """A path with these attributes. It gets their ``reason`` only if it has no transport (``attrs.name``), or
    if a better transport should be in use (``degraded``).
    """
    return PathView(
        peer=peer,
        transport=attrs.name,
        encrypted=attrs.encrypted,
        rtt=attrs.rtt,
        loss=attrs.loss,
        reason=attrs.reason if attrs.degraded or not attrs.name else "",
    )


def _containers(report: Report) -> list[ContainerView]:
    """The containers in a report. The report has a row for each network of a container; they are merged."""
    found: dict[str, list[ContainerReport]] = {}
    domain = "" if report.dns is None else report.dns.domain
    for row in report.containers:
        if row.container != EXPOSED_HOST:
            found.setdefault(row.container, []).append(row)
    return [
        ContainerView(
            id=ident,
            name=rows[0].name,
            image=rows[0].image,
            addresses=_unique(address.partition("/")[0] for row in rows for address in row.addresses),
            names=_unique(short_name(name, domain) for row in rows for name in resolvable(row.names)),
            rules=_allow_rules(rows),
            refused=sum(row.refused for row in rows),
            not_ready=rows[0].not_ready,
        )
        for ident, rows in found.items()
    ]


def _allow_rules(rows: Iterable[ContainerReport]) -> str:
    """The text for ``ContainerView.rules``, from the first row that has a policy."""
    for row in rows:
        if row.allow is not None:  # None: it accepts all connections. Empty: it accepts none.
            return ", ".join(row.allow) or NOBODY
    return ""


def recorded_view(record: ContainerRecord) -> ContainerView:
    """What gossip says about a container, for a host that cannot be asked."""
    # ``resolvable`` keeps the names that clients look up, and expects fully qualified names.
    names = (f"{name}." for endpoint in record.endpoints for name in endpoint.short_names)
    return ContainerView(
        id=record.id,
        name=record.display_name,
        image=record.image,
        addresses=_unique(address for endpoint in record.endpoints for address in endpoint.addresses),
        names=[name.removesuffix(".") for name in resolvable(names)],
    )


def _unique(words: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(words))
