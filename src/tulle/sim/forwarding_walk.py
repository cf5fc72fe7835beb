"""Checks the simulated kernels' forwarding tables by following them hop by hop, without sending frames:
unicast must arrive, and a broadcast must reach each host exactly once.

The ``*_problem`` functions return a description of the first problem, or "".
"""

from collections.abc import Mapping, Sequence

from tulle.datapath.tables import Hop, HopId, ShortId, TransportKind
from tulle.sim.connection_ends import own_address, without_site
from tulle.sim.kernel import is_inside
from tulle.sim.machine import Machine
from tulle.sim.packets import HOPS
from tulle.sim.sleeve import SimulatedSleeve

Hosts = Mapping[str, Machine]
"""The machines, by each of their underlay addresses."""


def flood_problem(component: Sequence[Machine]) -> str:
    """Checks that a broadcast frame from each host reaches every other host exactly once."""
    hosts = _hosts(component)
    for source in component:
        copies = _flood(source, hosts)
        for machine in component:
            times = copies.get(machine.number, 0)
            if times != (0 if machine is source else 1):
                return f"a broadcast from h{source.number} comes to h{machine.number} {times} times"
    return ""


def _flood(source: Machine, hosts: Hosts) -> dict[int, int]:
    """Follow a broadcast from ``source``. Returns the number of copies that reach each host, by its number.

    No frame takes more hops than there are hosts.
    """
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
    """The host that accepts a broadcast of ``source`` from ``here`` by this hop; None if no host does."""
    receiver, sender_id = _next_stop(here, hop, hosts)
    if receiver is None or sender_id is None:
        return None
    return receiver if receiver.kernel.accepts(source, sender_id) else None


def route_problem(machines: Sequence[Machine]) -> str:
    """Checks that frames from each host reach every other host, over relays if needed."""
    walk = Walk(machines)
    for source in machines:
        for target in machines:
            if source is not target and not walk.arrives(source, target):
                return f"frames from h{source.number} do not get to h{target.number}"
    return ""


def direct_both_ways(machine: Machine, other: Machine, machines: Sequence[Machine]) -> bool:
    """Whether frames between these two hosts pass without a relay."""
    return Walk(machines).is_direct(machine, other)


class Walk:
    """Follows unicast frames among these machines. It caches hops, so it is valid for one moment only."""

    def __init__(self, machines: Sequence[Machine]) -> None:
        self._hosts = _hosts(machines)
        self._receivers: dict[tuple[int, Hop], Machine | None] = {}

    def receiver(self, here: Machine, hop: Hop) -> Machine | None:
        key = here.number, hop
        if key not in self._receivers:
            self._receivers[key] = _next_stop(here, hop, self._hosts)[0]
        return self._receivers[key]

    def path(self, source: Machine, target: Machine) -> list[Machine]:
        """The hosts through which a frame passes, from its source to its target, or to where it is lost."""
        short_id, path = target.kernel.tables.self_id, [source]
        while short_id is not None and path[-1] is not target and len(path) <= HOPS:
            hop = path[-1].kernel.tables.routes.get(short_id)
            if hop is None or (receiver := self.receiver(path[-1], hop)) is None:
                break
            uses_kernel_relays = bool(path[-1].kernel.wireguard.relay_tables.paths)
            if uses_kernel_relays and hop.transport is TransportKind.VXLAN:
                path += _wireguard_stops(path[-1], hop.remote_ip, self._hosts)[:-1]  # a kernel relay, if any
            path.append(receiver)
        return path

    def arrives(self, source: Machine, target: Machine) -> bool:
        """Whether a frame reaches the target, and the target can decrypt it if it was relayed."""
        path = self.path(source, target)
        return path[-1] is target and (len(path) == 2 or _is_decrypted(source, target))  # 2: no relay

    def kernel_relay(self, one: Machine, other: Machine) -> Machine | None:
        """The host that forwards WireGuard's packets between these two, in both directions."""
        if not one.kernel.wireguard.relay_tables.paths or uses_sleeve(one, other) or uses_sleeve(other, one):
            return None
        path = self.path(one, other)
        return path[1] if len(path) == 3 and self.path(other, one) == path[::-1] else None

    def is_direct(self, one: Machine, other: Machine) -> bool:
        return self.path(one, other) == [one, other] and self.path(other, one) == [other, one]


def uses_sleeve(source: Machine, target: Machine) -> bool:
    """Whether the route to a host begins with the sleeve."""
    short_id = target.kernel.tables.self_id
    hop = None if short_id is None else source.kernel.tables.routes.get(short_id)
    return hop is not None and hop.transport is TransportKind.SLEEVE


def _is_decrypted(source: Machine, target: Machine) -> bool:
    """Whether the destination can read a relayed frame."""
    sender, receiver = _sleeve_of(source), _sleeve_of(target)
    source_id, target_id = source.kernel.tables.self_id, target.kernel.tables.self_id
    if source_id is None or target_id is None:
        return False
    if sender is None or not uses_sleeve(source, target) or sender.relays_plaintext(target_id):
        return True  # the sleeve does not encrypt this frame end to end
    secret = sender.secret_for(target_id)
    return secret is not None and receiver is not None and secret in receiver.accepted_secrets(source_id)


def _sleeve_of(machine: Machine | None) -> SimulatedSleeve | None:
    """The machine's sleeve; None while its daemon is down or suspended, because the sleeve then stops."""
    daemon = None if machine is None else machine.daemon
    return None if daemon is None or daemon.hangs else daemon.sleeve


def _next_stop(here: Machine, hop: Hop, hosts: Hosts) -> tuple[Machine | None, HopId | None]:
    """The host that a frame reaches by this hop now, and the id by which that host knows ``here``.

    That id is the source address for VXLAN, and the short id for the sleeve. Both results are None if the
    frame is lost.
    """
    if hop.transport is TransportKind.VXLAN:
        receiver, source = _tunnel_end(here, hop.remote_ip, hosts)
        # A kernel accepts tunnel packets only from the addresses in ``senders``.
        return (receiver, source) if receiver and source in receiver.kernel.senders else (None, None)
    assert hop.peer is not None
    sleeve = _sleeve_of(here)
    if sleeve is None or (destination := sleeve.destination_of(hop.peer)) is None:
        return None, None
    address, path_index = destination  # the receiver's address, and its number for the path from ``here``
    far_sleeve = _sleeve_of(hosts.get(address))
    sender = None if far_sleeve is None else far_sleeve.sender(path_index)
    return (None, None) if sender is None else (hosts[address], sender)


def _tunnel_end(here: Machine, address: str, hosts: Hosts) -> tuple[Machine | None, str]:
    """The host that a kernel tunnel to this address reaches, and the source address that it sees."""
    if not is_inside(address):  # plain VXLAN, not inside WireGuard
        source = own_address(here.addresses, address) or ""
        return hosts.get(here.kernel.destination_of(address) or ""), without_site(source)
    stops = _wireguard_stops(here, address, hosts)
    return (stops[-1] if stops else None), here.kernel.wireguard.address


def _wireguard_stops(here: Machine, address: str, hosts: Hosts) -> list[Machine]:
    """The kernel relay, if any, and the host that decrypts a packet to this address. Empty if it is lost."""
    device, stops = here.kernel.wireguard, []
    sender, leg = device.address, device.first_leg(address)
    # A leg is the packet's trip to the next host. ``arrival``: that host's address, and the source it sees.
    while leg is not None:
        arrival = device.trace(leg)
        if arrival is None:
            break
        ip, source = arrival
        if ip not in hosts:
            break
        stops.append(hosts[ip])
        device = hosts[ip].kernel.wireguard
        # ``slots``: the numbers by which a relay knows the two ends; None without a relay.
        if device.seen_endpoint(source, leg.slots) and device.decrypts(sender, address):
            return stops
        leg = device.second_leg(source, leg.slots)  # None unless this host relays the packet
    return []


def _hosts(machines: Sequence[Machine]) -> Hosts:
    return {ip: machine for machine in machines for ip in machine.addresses}
