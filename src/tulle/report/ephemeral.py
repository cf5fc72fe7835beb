"""Keeps missing ephemeral hosts from looking like failures: they are expected to vanish."""

from msgspec.structs import replace

from tulle.names.short_names import some_of
from tulle.report.schema import MemberReport, Report

EPHEMERAL, REMOVING = "ephemeral", "removing"
"""The states of ephemeral hosts among the members."""


def ephemeral_hosts(report: Report) -> dict[str, MemberReport]:
    """The other ephemeral hosts, by peer ID."""
    others = (member for member in report.members if member.name != report.router.name)
    return {member.name: member for member in others if member.state in (EPHEMERAL, REMOVING)}


def without_ephemeral_hosts(report: Report) -> Report:
    """The report from which problems are derived.

    A host that has just lost power looks like a host with a bad path. If it runs, it reports its paths to the
    permanent hosts itself.
    """
    hosts, router, ipam = ephemeral_hosts(report), report.router, report.ipam
    if not hosts:
        return report
    router = replace(
        router,
        connections=[connection for connection in router.connections if connection.peer not in hosts],
        peers=[peer for peer in router.peers if peer.name not in hosts],
        unreachable=[host for host in router.unreachable if host.name not in hosts],
    )
    if ipam is not None:
        ipam = replace(ipam, entries=[entry for entry in ipam.entries if entry.peer not in hosts])
    return replace(report, router=router, ipam=ipam)


def missing_line(report: Report) -> str:
    """The line of the summary about missing ephemeral hosts; "" if there are none."""
    reached = {route.dest for route in report.router.unicast_routes}
    names = [host.nick_name for name, host in ephemeral_hosts(report).items() if name not in reached]
    return f"Missing ephemeral hosts, which are removed automatically: {some_of(names)}" if names else ""
