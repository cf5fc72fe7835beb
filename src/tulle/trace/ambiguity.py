"""Lets ``tulle trace`` handle names that several networks have, such as ``web`` and ``db`` in two Compose
projects.

If a trace picked the ``web`` of one project and the ``db`` of the other, it would wrongly advise the user to
connect them. These functions make the results and notes for such cases.
"""

from collections.abc import Sequence

from tulle.trace.facts import Location, Step, Trace


def share_network(starts: Sequence[Location], ends: Sequence[Location]) -> bool:
    """Whether any candidate for the source is on one network with any candidate for the destination."""
    return any(start.network == end.network for start in starts for end in ends)


def not_on_network(start: Location, name: str, elsewhere: Location) -> Trace:
    """The result if no container on the network of ``start`` has the DNS name ``name``.

    ``elsewhere``: a container that has this name on another network.
    """
    step = Step(
        location=name,
        detail="",
        status="problem",
        text=f"no running container has this name on {_network(start)}, where {start.name} is;"
        f" {elsewhere.name} has it on {_network(elsewhere)}",
        advice=_advice(start, name, elsewhere),
    )
    return Trace(reached=False, steps=[step], start=start)


def _advice(start: Location, name: str, elsewhere: Location) -> str:
    """What to do. It never advises connecting to another Compose project's container, which may be the
    database of production or of staging.
    """
    if start.project and elsewhere.project and start.project != elsewhere.project:
        return (
            f"start the service {name} in the project {start.project}, on the host that has its data;"
            f" {elsewhere.name} belongs to another project. A project needs the same name on all hosts"
        )
    command = f"tulle trace {start.address} {elsewhere.address}"
    return (
        f"if {start.name} should use that {name}, they need a common network: `{command}` prints the command"
    )


def other_meanings(name: str, chosen: Location, candidates: Sequence[Location]) -> list[Step]:
    """A note that the source's ``name`` is ambiguous; an empty list if it is not.

    ``candidates``: all locations with that name. The name is ambiguous if one of these containers is not on
    the network of the ``chosen`` container.
    """
    replicas = {
        (location.peer, location.container) for location in candidates if location.network == chosen.network
    }
    others = [location for location in candidates if (location.peer, location.container) not in replicas]
    if not others:
        return []
    text = f"here means {chosen.name} on {_network(chosen)}, not {others[0].name} on {_network(others[0])}"
    advice = f"to trace from the other {name}, give its address, {others[0].address}"
    return [Step(location=name, detail="", status="note", text=text, advice=advice)]


def _network(location: Location) -> str:
    return f"the network {location.network}" if location.network else "the shared network"
