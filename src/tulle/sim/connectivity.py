"""Which hosts could reach each other, judged from the underlay alone, never from what daemons believe."""

import math
from itertools import combinations

from tulle.sim.daemon import Daemon
from tulle.sim.promises import REDISCOVERY, REPAIR
from tulle.sim.world import World

Pair = tuple[int, int]
"""The numbers of two hosts, the lower first."""


class Connectivity:
    """A *link* is possible between two running hosts if one can dial the other, and datagrams pass.

    A daemon that starts or resumes knows that it must dial, so the links that it can dial count immediately.
    Any other new link has to be found by retries, and counts only when these are due.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._changes = -1
        self._paths = {pair: world.settings.paths(*pair) for pair in combinations(sorted(world.machines), 2)}
        self._counts_from: dict[Pair, float] = {}
        self._next_link = math.inf
        self.running: dict[int, Daemon] = {}
        """The daemons of members that neither are down nor hang."""
        self.connected_since: dict[Pair, float] = {}
        """The hosts with a path over links that count."""
        self.changed_at = -math.inf
        """When the last failure began or ended."""

    @property
    def is_healthy(self) -> bool:
        """Whether all hosts run, and no path is blocked."""
        return len(self.running) == len(self._world.machines) and self._world.network.paths.are_intact

    def update(self) -> None:
        world, now = self._world, self._world.clock.mono
        running = {
            number: machine.daemon
            for number, machine in world.machines.items()
            if machine.daemon is not None and not machine.daemon.hangs and number not in world.revoked
        }
        if (running, world.changes) != (self.running, self._changes):
            started = {number for number, daemon in running.items() if daemon is not self.running.get(number)}
            self.running, self._changes, self.changed_at = running, world.changes, now
            self._find_links(started, now)
        elif now < self._next_link:
            return
        self._next_link = min((at for at in self._counts_from.values() if at > now), default=math.inf)
        self.connected_since = {pair: self.connected_since.get(pair, now) for pair in self._connected(now)}

    def _find_links(self, started: set[int], now: float) -> None:
        before, self._counts_from = self._counts_from, {}
        for pair in combinations(sorted(self.running), 2):
            diallers = self._diallers(pair)
            if diallers & started:
                self._counts_from[pair] = now
            elif diallers:
                self._counts_from[pair] = before.get(pair, now + REDISCOVERY - REPAIR)

    def _diallers(self, pair: Pair) -> set[int]:
        """The hosts of the pair that can open a working link to the other."""
        paths, internet = self._world.network.paths, self._world.network.internet
        return {
            dialler
            for path in self._paths[pair]
            if paths.both_ways(*path) and paths.datagrams_pass(*path)
            for dialler, (source, target) in zip(pair, (path, path[::-1]), strict=True)
            if internet.may_dial(source, target)
        }

    def _connected(self, now: float) -> list[Pair]:
        component = {number: {number} for number in self.running}
        for (first, second), counts_from in self._counts_from.items():
            if counts_from <= now and second not in component[first]:
                merged = component[first] | component[second]
                component |= dict.fromkeys(merged, merged)
        return [
            (first, second)
            for first, second in combinations(sorted(component), 2)
            if second in component[first]
        ]
