"""The command ``trace``: prints the hops between two containers, advice, and a verdict.

The daemon runs the trace, and returns a list of ``steps``. Each step is one remark about a hop, which its
``place`` and ``detail`` identify (``Step`` in ``tulle.trace.facts``). ``place`` is the first column of the
output. ``detail`` is the second column, such as a container's address and host, and may be "".
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import click

from tulle.cli.completion import complete_trace_ends
from tulle.cli.session import Session, json_option, pass_session, say, say_json
from tulle.control_characters import escape_line
from tulle.mesh.peer_addresses import parse_ip_address

NOT_REACHED = 1
"""The exit status if the destination is not reached."""


@click.command()
@click.argument("start", metavar="A", shell_complete=complete_trace_ends)
@click.argument("end", metavar="B", shell_complete=complete_trace_ends)
@click.option("--port", type=click.IntRange(1, 65535), metavar="N", hidden=True)
@click.option("--udp", is_flag=True, hidden=True)
@json_option()
@pass_session
def trace(session: Session, start: str, end: str, port: int | None, udp: bool, as_json: bool) -> int:
    """Test whether A reaches B. If not, show where packets stop and what to do.

    A and B are containers, their DNS names or addresses, or hosts, anywhere in the cluster. Real packets are
    sent from A. B can have a port, as in db:5432 or dns:53/udp, and is looked up in A's Compose project
    first. Exit status 0: B is reachable; 1: it is not.

    If A is the address of an external client, the path through each host's published port is tested. If B is
    an external address, its egress gateway is shown, and the status is 1 because B is not tested.
    """
    if not start.strip() or not end.strip():
        raise click.UsageError("name two containers or hosts")
    if re.search(r":[0-9]+/(tcp|udp)\Z", end):
        end, _, protocol = end.rpartition("/")
        udp = udp or protocol == "udp"
    if udp and port is None and not re.search(r":[0-9]+\Z", end):
        raise click.UsageError("--udp needs a port, as in dns:53/udp")
    query = {"from": start, "to": end, "udp": str(udp).lower()}
    if port is not None:
        query["port"] = str(port)
    result = session.client.get_json("trace", **query)
    if as_json:
        say_json(result)
    else:
        if port is not None:
            target = f"UDP port {port} of {end}" if udp else f"port {port} of {end}"
        else:
            target = f"{end}/udp" if udp else end
        last_line = escape_line(verdict(start, target, result["reached"], result["steps"]))
        say(f"{table(result['steps'])}\n{tested(result)}{last_line}")
    return 0 if result["reached"] else NOT_REACHED


def table(steps: Sequence[Mapping[str, Any]]) -> str:
    """A line for each hop, with its place, its detail and the remarks of its steps. The advice follows."""
    remarks_at: dict[tuple[str, str], list[str]] = {}
    for step in steps:
        mark = " [FAILED]" if step["status"] == "problem" else ""
        remarks_at.setdefault((step["place"], step["detail"]), []).append(step["text"] + mark)
    place_width = max((len(place) for place, detail in remarks_at if detail), default=0)
    hops = [f"{place:<{place_width}}  {detail}" if detail else place for place, detail in remarks_at]
    width = max(map(len, hops))
    remarks = map("; ".join, remarks_at.values())
    lines = [f"{hop:<{width}}   {text}" for hop, text in zip(hops, remarks, strict=True)]
    advice = dict.fromkeys(step["advice"] for step in steps if step["advice"])  # in order, without duplicates
    if advice:
        lines += ["", *(f" * {line}" for line in advice)]
    lines.append("")
    return "\n".join(map(escape_line, lines))


def tested(result: Mapping[str, Any]) -> str:
    """A line with the containers that were tested, if the user gave a service name or alias; otherwise "".

    Only such an end has an ``own_name``: the name of the container that the trace has chosen.
    """
    ends = [result[key] for key in ("start", "end") if result.get(key)]
    if len(ends) < 2 or not any(end.get("own_name") for end in ends):
        return ""
    source, target = (
        f"{end.get('own_name') or end['name']} on {end['host']}" if end.get("container") else end["name"]
        for end in ends
    )
    return escape_line(f"Tested from {source} to {target}.") + "\n"


def verdict(start: str, target: str, reached: bool, steps: Sequence[Mapping[str, Any]]) -> str:
    """The last line: whether the target was reached, and the first hop that failed."""
    failed = next((step["place"] for step in steps if step["status"] == "problem"), None)
    if reached:  # a published port may still fail on some hosts
        return f"{target} is reachable from {start}{f', but the trace failed at {failed}' if failed else ''}."
    # If the trace failed at an address that no container or host has, that address may be external. No packet
    # was sent to it, so it may well be reachable.
    is_address = failed is not None and parse_ip_address(failed) is not None
    may_be_external = is_address and not any(step["detail"] for step in steps)
    if failed is None or may_be_external:
        return f"It is unknown whether {target} is reachable from {start}: the test is incomplete."
    return f"{target} is unreachable from {start}: the trace failed at {failed}."
