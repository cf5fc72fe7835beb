"""Follows frames through forwarding tables without sending any."""

from collections.abc import Mapping, Sequence

from tulle.datapath.tables import Hop, HopId, ShortId, TransportKind
from tulle.sim.connection_ends import own_address
from tulle.sim.kernel import HOPS
from tulle.sim.machine import Machine

Hosts = Mapping[str, Machine]
"""By address."""


def flood_problem(component: Sequence[Machine]) -> str:
    """Checks that a broadcast frame from each host reaches every other host exactly once."""
    hosts = _hosts(component)
    for source in component:
        copies = _flood(source, hosts)
        for machine in component:
            times = copies.get(machine.number, 0)
            if times != (machine is not source):
                return f"a broadcast from h{source.number} comes to h{machine.number} {times} times"
    return ""


def _flood(source: Machine, hosts: Hosts) -> dict[int, int]:
    """The number of copies that reach each host. No frame takes more hops than there are hosts."""
    short_id = source.kernel.tables.self_id
    if short_id is None:
        return {}
    copies: dict[int, int] = {}
    frontier = [source]
    for _ in range(len(hosts)):
        reached: list[Machine] = []
        for here in frontier:
            tree = here.kernel.tables.trees.get(short_id)
            for _, hop in tree.children if tree is not None else ():
                receiver = _accepting_host(here, hop, short_id, hosts)
                if receiver is not None:
                    copies[receiver.number] = copies.get(receiver.number, 0) + 1
                    reached.append(receiver)
        frontier = reached
    return copies


def _accepting_host(here: Machine, hop: Hop, source: ShortId, hosts: Hosts) -> Machine | None:
    """The host that receives a copy by this hop and accepts it from us."""
    receiver, known_as = _next_stop(here, hop, hosts)
    if receiver is None or known_as is None:
        return None
    return receiver if receiver.kernel.accepts(source, known_as) else None


def route_problem(machines: Sequence[Machine]) -> str:
    """Checks that frames from each host reach every other host, over relays if needed."""
    hosts = _hosts(machines)
    for source in machines:
        for target in machines:
            if source is not target and _relays(source, target, hosts) is None:
                return f"frames from h{source.number} do not get to h{target.number}"
    return ""


def direct_both_ways(machine: Machine, other: Machine, machines: Sequence[Machine]) -> bool:
    """Whether frames between these two hosts pass without a relay."""
    hosts = _hosts(machines)
    return _relays(machine, other, hosts) == 0 == _relays(other, machine, hosts)


def _relays(source: Machine, target: Machine, hosts: Hosts) -> int | None:
    """The number of relays on the route of a frame; None if it is lost."""
    short_id = target.kernel.tables.self_id
    here: Machine | None = source
    for relays in range(HOPS):
        hop = here.kernel.tables.routes.get(short_id) if here is not None and short_id is not None else None
        if here is None or hop is None:
            return None
        here, _ = _next_stop(here, hop, hosts)
        if here is target:
            return relays
    return None


def _next_stop(here: Machine, hop: Hop, hosts: Hosts) -> tuple[Machine | None, HopId | None]:
    """The host that a frame reaches by this hop now, and the sender's id there."""
    if hop.transport is TransportKind.VXLAN:
        source = own_address(here.addresses, hop.remote_ip)
        return (hosts.get(hop.remote_ip), source) if here.kernel.reaches(hop.remote_ip) else (None, None)
    assert hop.peer is not None
    destination = here.daemon.sleeve.destination_of(hop.peer) if here.daemon is not None else None
    receiver = hosts.get(destination[0]) if destination is not None else None
    if destination is None or receiver is None or receiver.daemon is None:
        return None, None
    return receiver, receiver.daemon.sleeve.sender(destination[1])


def _hosts(machines: Sequence[Machine]) -> Hosts:
    return {ip: machine for machine in machines for ip in machine.addresses}
