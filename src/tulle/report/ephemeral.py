"""Keeps missing ephemeral hosts from looking like failures in ``tulle status``.

An ephemeral host is expected to vanish, and the cluster then removes it automatically.
"""

from msgspec.structs import replace

from tulle.report.hosts import listed_state
from tulle.report.schema import HostReport, Report
from tulle.text import some_of


def ephemeral_hosts(report: Report) -> dict[str, HostReport]:
    """The other ephemeral hosts, by peer ID."""
    others = (host for host in report.hosts if host.name != report.router.name)
    return {host.name: host for host in others if host.role == "ephemeral"}


def without_ephemeral_hosts(report: Report) -> Report:
    """The report without the other ephemeral hosts, so that no problems are derived for them.

    Connected ephemeral hosts are left out too, because a host that has just lost power still looks connected,
    with a bad path. This hides no real problem: if the ephemeral host is running, it reports the bad path to
    a permanent host from its own end.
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
    names = [host.nick_name for host in ephemeral_hosts(report).values() if listed_state(host) != "connected"]
    return f"Missing ephemeral hosts, which are removed automatically: {some_of(names)}" if names else ""
