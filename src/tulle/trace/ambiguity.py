"""Names that several networks have, such as ``web`` and ``db`` in two Compose projects.

A trace must not take the ``web`` of one project and the ``db`` of another for a pair to be connected.
"""

from collections.abc import Sequence

from tulle.trace.facts import Place, Step, Trace


def share_network(starts: Sequence[Place], ends: Sequence[Place]) -> bool:
    return any(start.network == end.network for start in starts for end in ends)


def not_on_network(start: Place, name: str, elsewhere: Place) -> Trace:
    """``start`` finds no container with this DNS name. ``elsewhere`` has it on another network."""
    step = Step(
        place=name,
        detail="",
        status="problem",
        text=f"no running container has this name on {_network(start)}, where {start.name} is;"
        f" {elsewhere.name} has it on {_network(elsewhere)}",
        advice=f"start {name} on {_network(start)}; to trace other containers, give their own names or"
        f" addresses, as in `tulle trace {start.address} {elsewhere.address}`",
    )
    return Trace(reached=False, steps=[step], start=start)


def other_meanings(name: str, chosen: Place, candidates: Sequence[Place]) -> list[Step]:
    """A note if containers that are not on the network of the ``chosen`` container have the same name."""
    replicas = {(place.peer, place.container) for place in candidates if place.network == chosen.network}
    others = [place for place in candidates if (place.peer, place.container) not in replicas]
    if not others:
        return []
    text = f"here means {chosen.name} on {_network(chosen)}, not {others[0].name} on {_network(others[0])}"
    advice = f"to trace from the other {name}, give its address, {others[0].address}"
    return [Step(place=name, detail="", status="note", text=text, advice=advice)]


def _network(place: Place) -> str:
    return f"the network {place.network}" if place.network else "the shared network"
