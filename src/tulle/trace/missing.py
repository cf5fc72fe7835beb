"""The result of ``tulle trace`` if one end matches no container or host."""

from collections.abc import Sequence

from tulle.mesh.peer_addresses import parse_ip_address
from tulle.trace.facts import Found, Hop, Status, Step, Trace


def missing(text: str, found: Found, hops: Sequence[Hop], similar: Sequence[str] = ()) -> Trace:
    """The result if no reachable host has a container called ``text``.

    ``found``: the result of the search, with the reason if a host knows one. ``hops``: the paths to the other
    hosts. The broken ones are listed, because the container may be on such a host. ``similar``: names that
    the user may have meant.
    """
    problem, advice = found.problem, found.advice
    if not problem and parse_ip_address(text) is not None:
        problem = "no container or host that can be reached has this address"
        advice = (
            "only paths within the cluster are tested; `tulle ps` lists the addresses of a host, and"
            " `tulle gateway ls` the network to which each egress gateway applies"
        )
    elif not problem:
        problem = "no host that can be reached has a container called so"
        advice = "`tulle ps` lists the containers of a host, and `tulle dns ls` all names"
        advice = f"did you mean {' or '.join(similar)}? {advice}" if similar else advice
    steps = [_step(text, "problem", problem, "" if found.full or found.waiting else advice)]
    if found.full:  # no address is free
        problem = "all addresses of the network are in use, so no further container can be connected"
        advice = "run `tulle container detach CONTAINER` for containers that are not needed"
        steps.append(_step(text, "problem", problem, advice))
    elif found.waiting:  # the reason why containers wait for an address
        steps.append(_step(text, "problem", found.waiting, "see `tulle status ipam` there"))
    broken = (hop for hop in hops if hop.problem)
    steps += [_step(f"{hop.at} → {hop.to}", "unknown", hop.problem, hop.advice) for hop in broken]
    return Trace(reached=False, steps=steps)


def _step(location: str, status: Status, text: str, advice: str = "") -> Step:
    return Step(location=location, detail="", status=status, text=text, advice=advice)
