"""Checks convergence: hosts that can reach each other must have the same topology, IPAM ring, DNS names,
networks, containers and members, and routes to each other.

A *component* is a group of such hosts. Each check returns a description of the first problem, or "".
"""

from collections.abc import Callable, Sequence
from typing import Any

from tulle.sim.daemon import Daemon
from tulle.sim.forwarding_walk import flood_problem
from tulle.sim.isolation import isolation_problem, within_component
from tulle.sim.machine import Machine
from tulle.sim.world import World

View = Callable[[Daemon], Any]
"""Extracts one part of a daemon's state, in a form that can be compared between hosts."""


def disagreement(world: World, everything: bool) -> str:
    """What differs between hosts that can reach each other; empty if they agree.

    ``everything``: also report a user request that still waits for its response.
    """
    for component in world.components():
        if problem := component_problem(component, everything):
            return problem
    return ""


def component_problem(component: Sequence[Machine], everything: bool) -> str:
    """``disagreement`` for one group of hosts that can reach each other, directly or over relays."""
    if problem := reachability_problem(component):
        return problem
    if everything and (problem := _unanswered(component)):
        return problem
    for what, view in (
        ("the topology", _topology),
        ("the ring", _ring),
        ("the names", _names),
        ("the networks", _networks),
        ("the containers", _containers),
    ):
        different = _first_difference(component, view)
        if different:
            return f"{what} of {different} differ"
    with_keys = [machine for machine in component if _daemon(machine).node.members is not None]
    if with_keys and (different := _first_difference(with_keys, _members)):
        return f"the members of {different} differ"
    return _wrong_names(component) or flood_problem(component) or isolation_problem(component)


def reachability_problem(component: Sequence[Machine]) -> str:
    """Find a host that lacks a route to another host, or still lists a peer outside the component."""
    names = {machine.name for machine in component}
    for machine in component:
        daemon = _daemon(machine)
        missing = names - {machine.name} - set(daemon.node.mesh.routes.unicast)
        if missing:
            return (
                f"{_label(machine)} has no route for frames to {len(missing)} hosts, such as {min(missing)}"
            )
        unreachable = set(daemon.node.mesh.peers()) - names
        if unreachable:
            return f"{_label(machine)} still knows {len(unreachable)} peers that cannot be reached"
    return ""


def _unanswered(component: Sequence[Machine]) -> str:
    for machine in component:
        if machine.waiting:
            asked = next(iter(machine.waiting.values()))
            return f"{_label(machine)} has not answered {asked.what} {asked.ident} since {asked.at:.1f} s"
    return ""


def _daemon(machine: Machine) -> Daemon:
    assert machine.daemon is not None
    return machine.daemon


def _label(machine: Machine) -> str:
    return f"h{machine.number}"


def _first_difference(component: Sequence[Machine], view: View) -> str:
    """Two hosts whose ``view`` differs, such as "h1 and h3"; "" if all are equal."""
    first = view(_daemon(component[0]))
    for machine in component[1:]:
        if view(_daemon(machine)) != first:
            return f"{_label(component[0])} and {_label(machine)}"
    return ""


def _topology(daemon: Daemon) -> object:
    return {name: (peer.uid, peer.version) for name, peer in daemon.node.mesh.peers().items()}


def _ring(daemon: Daemon) -> object:
    return [(entry.token, entry.peer, entry.version) for entry in daemon.ipam.ring.entries]


def _names(daemon: Daemon) -> object:
    return {entry.key: entry.version for entry in daemon.names.entries() if entry.live}


def _members(daemon: Daemon) -> object:
    members = daemon.node.members
    assert members is not None
    return sorted(members.view.keys), members.gatekeeper.password


def _networks(daemon: Daemon) -> object:
    return list(daemon.networks.live)


def _containers(daemon: Daemon) -> object:
    return daemon.node.containers.digest(False, daemon.now)  # the short digest


def _wrong_names(component: Sequence[Machine]) -> str:
    """Find a DNS name that is missing, has wrong addresses, or resolves although it has no container.

    It asks only the first host, because the caller has checked that all hosts have the same names.
    """
    wanted: dict[str, set[int]] = {}
    for machine in component:
        for _, hostname, address in machine.named:
            wanted.setdefault(hostname, set()).add(int(address))
    first_daemon = _daemon(component[0])
    for hostname, addresses in wanted.items():
        records = first_daemon.names.lookup(hostname)
        answered = set(map(int, within_component(component[0], component, records)))
        if answered != addresses:
            return f"{hostname} has {len(addresses)} addresses, and {len(answered)} are answered"
    live = {entry.key.hostname.partition(".")[0] for entry in first_daemon.names.entries() if entry.live}
    gone = live - set(wanted)
    return f"{min(gone)} is answered, and there is no such container" if gone else ""
