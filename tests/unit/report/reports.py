"""Reports to test with: those that Weave Net 2.8.1 gave, and small ones of our own."""

import json
from pathlib import Path
from typing import Any

import msgspec

from tulle.problems import Code, Problem
from tulle.report.problem_list import problem_report, with_all_problems
from tulle.report.schema import HostReport, Report

DATA = Path(__file__).parents[2] / "data" / "api"


def recorded(name: str) -> Report:
    """A report that Weave Net made. Its nulls stand for empty lists and absent parts."""
    report = msgspec.convert(_without_null(json.loads((DATA / f"report-{name}.json").read_text())), Report)
    return with_problems(report)


def _without_null(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_null(part) for key, part in value.items() if part is not None}
    if isinstance(value, list):
        return [_without_null(part) for part in value]
    return value


def troubled() -> Report:
    """A report of our own in which everything that can be wrong is wrong."""
    report = msgspec.convert(json.loads((DATA / "report-troubled.json").read_text()), Report, strict=True)
    return with_problems(report, *(Problem(Code.STATE_DAMAGED, text) for text in report.warnings))


def with_problems(report: Report, *problems: Problem) -> Report:
    """The report of a daemon whose components have these problems."""
    own = list(map(problem_report, problems))
    return with_all_problems(msgspec.structs.replace(with_hosts(report), problems=own))


_ROLES = {"member": "permanent", "outdated": "permanent", "revoked": "expelled", "excluded": "expelled"}


def with_hosts(report: Report) -> Report:
    """The report with a table of hosts that agrees with its other fields."""
    router, members = report.router, {member.name: member for member in report.members}
    peers = {peer.name: peer for peer in router.peers}
    names = {connection.peer: "" for connection in router.connections if connection.peer}
    names |= {entry.peer: entry.nickname for entry in (report.ipam.entries if report.ipam else ())}
    names |= {host.name: host.nick_name for host in (*report.members, *router.peers)}
    states = {host.name: "no daemon" for host in router.unreachable if host.forwarding}
    states |= dict.fromkeys((router.name, *(route.dest for route in router.unicast_routes)), "up")
    hosts = [
        HostReport(
            name=name,
            nick_name=names[name],
            role=_ROLES.get(members[name].state, "ephemeral") if name in members else "keyless",
            state=states.get(name, "failed"),
            connected=name in peers,
            version=peers[name].tulle_version if name in peers else "",
            key=members[name].key if name in members else "",
        )
        for name in sorted(names)
    ]
    return msgspec.structs.replace(report, hosts=hosts)
