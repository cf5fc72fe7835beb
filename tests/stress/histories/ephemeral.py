"""Ephemeral hosts in a simulated cluster: what their daemons do outside the node, and their invariants."""

import math
from collections.abc import Collection
from itertools import pairwise

from stress.histories.ephemeral_names import InheritedAddresses
from tulle.ipam.ring import Range
from tulle.sim.machine import Machine
from tulle.sim.promises import Promise
from tulle.sim.world import World

LEASE = 30
_YEAR = 365 * 86_400
_STEP = 0.5
_LEAVE_TIMEOUT = 5.0


class Fleet:
    """Starts the permanent hosts of a world, and gives the ``ephemeral`` hosts a join token.

    A fenced host may keep addresses that others have got. So this replaces the usual check: after each event,
    no two hosts that are not fenced own or use the same address.
    """

    def __init__(self, world: World, ephemeral: Collection[int]) -> None:
        self.world, self.ephemeral = world, sorted(ephemeral)
        self.permanent = sorted(world.machines.keys() - ephemeral)
        self._claims: dict[int, list[Range]] = {}
        self._checked: dict[int, object] = {}
        self._inherited = InheritedAddresses(world, self.is_fenced)
        world.invariants.excuse = "fenced hosts keep their addresses"
        world.invariants.after_event = self._check
        for number in self.permanent:
            world.start(number)
        self.run(10)
        daemon = world.machines[self.permanent[0]].daemon
        assert daemon is not None
        assert daemon.node.members is not None
        token = daemon.node.members.commands.invite(_YEAR, daemon.now, reusable=True, lease=LEASE)
        daemon.pump()
        for number in ephemeral:
            world.machines[number].invitation = token
        self.run(1)

    def run(self, seconds: float) -> None:
        clock = self.world.clock
        for _ in range(round(seconds / _STEP)):
            clock.run_until(clock.mono + _STEP)
            for number in self.ephemeral:
                _readdress(self.world.machines[number])

    def is_fenced(self, number: int) -> bool:
        return number in self.ephemeral and self.world.machines[number].fence <= self.world.clock.mono

    def known_by(self, number: int) -> set[int]:
        """The ephemeral hosts that have a lease or addresses, according to a running host."""
        daemon, machines = self.world.machines[number].daemon, self.world.machines
        assert daemon is not None
        assert daemon.node.members is not None
        names = daemon.ipam.ring.owners | daemon.node.members.view.ephemeral.keys()
        return {other for other in self.ephemeral if machines[other].name in names}

    def shut_down(self, number: int) -> None:
        """Leave the cluster, and then power off."""
        daemon, deadline = self.world.machines[number].daemon, self.world.clock.mono + _LEAVE_TIMEOUT
        if daemon and daemon.node.members and daemon.node.leases and (holder := daemon.node.leases.holder):
            daemon.do(daemon.node.members.commands.leave)
            while not holder.has_left and self.world.clock.mono < deadline:
                self.run(_STEP)
        self.world.crash(number, power=True)

    def _check(self, machine: Machine) -> None:
        self._check_addresses(machine)
        self._inherited.check(machine)

    def _check_addresses(self, machine: Machine) -> None:
        assert machine.daemon is not None
        ring = machine.daemon.ipam.ring
        used = {int(address) for container in machine.containers.values() for address in container.addresses}
        state = ring.digest, used, machine.fence
        if state == self._checked.get(machine.number):
            return
        self._checked[machine.number] = state
        self._inherited.record(machine)
        foreign = [Range(address, address + 1) for address in used if ring.owner(address) != machine.name]
        self._claims[machine.number] = ring.owned_ranges(machine.name) + foreign
        hosts = [number for number in self._claims if not self.is_fenced(number)]
        claims = sorted((piece, number) for number in hosts for piece in self._claims[number])
        for (piece, number), (following, other) in pairwise(claims):
            if following.start < piece.end:
                raise Promise.UNIQUE_ADDRESSES.broken(f"h{number} and h{other} have {piece.clip(following)}")


def _readdress(machine: Machine) -> None:
    """Like ``features.membership.readdressing``: a container keeps its address until another is free."""
    daemon = machine.daemon
    if daemon is None or machine.fence > -math.inf or not daemon.ipam.uses_foreign_addresses:
        return
    for conflict in daemon.ipam.status().conflicts:
        if conflict.denied and (container := machine.containers.get(conflict.ident)):
            subnet, spare = next(iter(container.addresses)).network, f"spare-{conflict.ident}"
            if spare in machine.containers:
                machine.end(spare)
                machine.end(conflict.ident)
                machine.launch(conflict.ident, container.hostname, subnet=subnet)
            elif all(request.ident != spare for request in machine.waiting.values()):
                machine.launch(spare, "", subnet=subnet)
