"""Advances the time of a cluster, and checks the ``promises`` meanwhile."""

import math
from collections import deque
from dataclasses import dataclass
from itertools import permutations

from tulle.datapath.probe_schedule import IDLE_INTERVAL
from tulle.datapath.tables import TransportKind
from tulle.sim import promises
from tulle.sim.connectivity import Connectivity, Pair
from tulle.sim.convergence import disagreement
from tulle.sim.forwarding_walk import Walk, uses_sleeve
from tulle.sim.machine import Machine
from tulle.sim.network import KEEP_ALIVE
from tulle.sim.packets import TCP_HEADERS
from tulle.sim.promises import Promise
from tulle.sim.world import World

STEP = 0.5
"""Seconds between two checks, and between two pings of a container."""
QUIET_STEP = 5.0
"""Seconds between two checks of all pairs, if nothing has happened for ``QUIET_AFTER`` seconds."""
QUIET_AFTER = 90.0
MAX_TRYING = 4
"""Broken pairs whose containers try to reach each other at a time. More would cause a full mesh."""
MAX_IDLE_OUTAGE = 30.0
"""Seconds for all other pairs. They send nothing, so only the rare probes of idle paths find the failure."""
MINUTE = 60.0
MAX_COOLING = 13 * MINUTE
"""Seconds until the idle cost must be reached. Links outlast their traffic by ten minutes."""


@dataclass(slots=True)
class _DirectTraffic:
    """Traffic that has used a direct path ``since`` then, and the state on which that path depends."""

    since: float
    underlay: object
    daemons: object
    by_sleeve: bool


class Monitor:
    """Create it when the cluster has formed, and apply operations between calls of ``run``. All methods raise
    Violation."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._machines = world.machines
        self._connectivity = Connectivity(world)
        self._now = self._checked_at = world.clock.mono
        self._overloaded_at = -math.inf
        self._broken_since: dict[Pair, float] = {}
        self._trying_since: dict[Pair, float] = {}
        self._unresolved_since: dict[tuple[int, int], float] = {}
        self._direct: dict[Pair, _DirectTraffic] = {}
        self._only_failure_at = -math.inf
        """When a single host of a healthy cluster lost power."""
        self._was_healthy = False
        self._packets: deque[tuple[float, int]] = deque(maxlen=round(MINUTE / STEP) + 1)
        """For the last minute: the packets sent until each step, and the hosts with power."""
        self._secrecy_checked: dict[int, tuple[object, int]] = {}
        if world.settings.password is not None:
            world.invariants.after_event = self._check_secrecy

    def run(self, seconds: float) -> None:
        """Advance the time by a multiple of ``STEP``."""
        network = self._world.network
        for _ in range(round(seconds / STEP)):
            self._check()
            for source, target in sorted({*self._world.traffic, *self._trying_since}):
                if (short_id := self._machines[target].kernel.tables.self_id) is not None:
                    self._machines[source].kernel.ping(short_id)
            network.internet.overhead.add(network.open_ends * STEP / KEEP_ALIVE, TCP_HEADERS)
            network.clock.run_until(network.clock.mono + STEP)

    def await_agreement(self) -> None:
        """Call this when all failures have ended."""
        deadline = self._world.clock.mono + promises.REDISCOVERY
        while difference := disagreement(self._world, everything=True):
            if self._world.clock.mono >= deadline:
                raise Promise.AGREEMENT.broken(difference)
            self.run(2)

    def await_idle_cost(self) -> float:
        """Call this when all traffic has ended. Returns the bytes/s per host."""
        overhead, settings = self._world.network.internet.overhead, self._world.settings
        budget = promises.IDLE_BYTES_WITH_WIREGUARD if settings.wireguard else promises.IDLE_BYTES
        for _ in range(round(MAX_COOLING / IDLE_INTERVAL)):
            before = overhead.size
            self.run(IDLE_INTERVAL)
            rate = (overhead.size - before) / IDLE_INTERVAL / len(self._connectivity.running)
            if rate <= budget + promises.IDLE_BYTES_PER_NAT_PATH * self._nat_paths_per_host():
                return rate
        raise Promise.IDLE_COST.broken(f"{rate:.0f} bytes/s per host after {MAX_COOLING:g} s")

    def _nat_paths_per_host(self) -> float:
        running, internet = self._world.running(), self._world.network.internet
        walk = Walk(running)
        paths = sum(
            not internet.direct(first.addresses[0], second.addresses[0]) and walk.is_direct(first, second)
            for first, second in permutations(running, 2)
        )
        return paths / len(running)

    def _check(self) -> None:
        self._now = now = self._world.clock.mono
        connectivity = self._connectivity
        connectivity.update()
        if any(machine.cpu_delay for machine in self._machines.values()):
            self._overloaded_at = now
        walk = Walk([machine for machine in self._machines.values() if machine.powered])
        self._check_direct_traffic(walk)
        self._check_failover()
        self._check_false_failover()
        self._check_requests()
        self._check_packet_rate()
        is_busy = self._broken_since or self._unresolved_since or now < connectivity.changed_at + QUIET_AFTER
        if is_busy or now >= self._checked_at + QUIET_STEP:
            self._checked_at = now
            self._check_frames(walk)
            self._check_names()

    def _is_overdue(self, since: float, limit: float = promises.REPAIR) -> bool:
        """Each further failure may undo a repair, so it restarts the time."""
        since = max(since, self._connectivity.changed_at)
        if since < self._overloaded_at + promises.OVERLOADED:
            limit = max(limit, promises.OVERLOADED)
        return self._now >= since + limit

    def _check_frames(self, walk: Walk) -> None:
        machines, now = self._machines, self._now
        self._broken_since = broken = {
            (first, second): self._broken_since.get((first, second), now)
            for first, second in self._connectivity.connected_since
            if not (
                walk.arrives(machines[first], machines[second])
                and walk.arrives(machines[second], machines[first])
            )
        }
        trying = {pair: since for pair, since in self._trying_since.items() if pair in broken}
        # The hash of numbers is the same in every run, and spreads the pairs over all hosts.
        waiting = sorted(broken.keys() - trying.keys(), key=lambda pair: (broken[pair], hash(pair)))
        self._trying_since = trying | dict.fromkeys(waiting[: MAX_TRYING - len(trying)], now)
        for pair, since in broken.items():
            tries_since = self._world.traffic.get(pair, self._trying_since.get(pair, math.inf))
            if self._is_overdue(max(since, tries_since)) or self._is_overdue(since, MAX_IDLE_OUTAGE):
                raise Promise.REACHABILITY.broken(f"for {now - since:g} s, {self._describe(pair, walk)}")

    def _describe(self, pair: Pair, walk: Walk) -> str:
        source, target = (self._machines[number] for number in pair)
        if walk.arrives(source, target):
            source, target = target, source
        path = walk.path(source, target)
        fate = "cannot be decrypted" if path[-1] is target else "are lost"
        hosts = " ".join(f"h{machine.number}" for machine in path)
        return f"frames from h{source.number} to h{target.number} {fate} after {hosts}"

    def _check_names(self) -> None:
        running, before = self._connectivity.running, self._unresolved_since
        named = {number: [int(entry[2]) for entry in self._machines[number].named] for number in running}
        known = {number: set(daemon.names.directory.named_addresses()) for number, daemon in running.items()}
        self._unresolved_since = {}
        for pair in self._connectivity.connected_since:
            for here, there in (pair, pair[::-1]):
                for address in named[there]:
                    if address in known[here]:
                        continue
                    since = self._unresolved_since[here, address] = before.get((here, address), self._now)
                    if self._is_overdue(since):
                        raise Promise.NAMES.broken(
                            f"for {self._now - since:g} s, h{here} lacks a name of h{there}"
                        )

    def _check_false_failover(self) -> None:
        running, connected_since = self._connectivity.running, self._connectivity.connected_since
        numbers = {daemon.name: number for number, daemon in running.items()}
        for here, daemon in running.items():
            for there in sorted(numbers[name] for name in daemon.node.failed if name in numbers):
                if self._is_overdue(connected_since.get((min(here, there), max(here, there)), math.inf)):
                    raise Promise.NO_FALSE_FAILOVER.broken(f"h{here} has failed h{there} over")

    def _check_failover(self) -> None:
        connectivity = self._connectivity
        off = [machine for machine in self._machines.values() if not machine.powered]
        others_run = len(connectivity.running) == len(self._machines) - 1
        if self._was_healthy and off and others_run and self._world.network.paths.are_intact:
            self._only_failure_at = self._now
        self._was_healthy = connectivity.is_healthy and self._is_overdue(-math.inf, promises.REPAIR)
        is_only_failure = self._only_failure_at == connectivity.changed_at
        limit = promises.FAILOVER if is_only_failure else promises.MASS_FAILOVER
        for machine in off if self._is_overdue(-math.inf, limit) else ():
            for here, daemon in connectivity.running.items():
                if machine.name in daemon.node.reachable:
                    raise Promise.FAILOVER.broken(f"h{here} still uses h{machine.number} (limit {limit:g} s)")

    def _check_direct_traffic(self, walk: Walk) -> None:
        before, self._direct = self._direct, {}
        for pair in self._world.traffic:
            first, second = (self._machines[number] for number in pair)
            underlay = self._underlay_between(first, second)
            daemons = [self._connectivity.running.get(number) for number in pair]
            last, since = before.get(pair), self._now
            if last and last.underlay == underlay and (last.daemons == daemons or not last.by_sleeve):
                since = last.since
            if walk.is_direct(first, second):
                by_sleeve = uses_sleeve(first, second) or uses_sleeve(second, first)
                self._direct[pair] = _DirectTraffic(since, underlay, daemons, by_sleeve)
            elif self._now >= since + promises.REPAIR and not (
                walk.arrives(first, second) and walk.arrives(second, first)
            ):
                raise Promise.UNINTERRUPTED_TRAFFIC.broken(self._describe(pair, walk))

    def _underlay_between(self, first: Machine, second: Machine) -> object:
        """Changes with every failure of the direct path."""
        paths, internet = self._world.network.paths, self._world.network.internet
        ends = first.addresses[0], second.addresses[0]
        routers = (
            [] if internet.direct(*ends) else [router for ip in ends if (router := internet.router_of(ip))]
        )
        passes = paths.both_ways(*ends), paths.tunnels_pass(*ends), paths.datagrams_pass(*ends)
        return first.powered, second.powered, passes, [router.restarts for router in routers]

    def _check_requests(self) -> None:
        for number in self._connectivity.running:
            machine = self._machines[number]
            for request in machine.waiting.values():
                if request.what == "allocate" and self._is_overdue(request.at) and machine.last_free():
                    raise Promise.CONTAINERS_START.broken(f"{request.ident} on h{number} gets no address")

    def _check_packet_rate(self) -> None:
        powered = sum(machine.powered for machine in self._machines.values())
        self._packets.append((self._world.network.internet.overhead.packets, powered))
        hosts = max(hosts for _, hosts in self._packets)
        if self._packets[-1][0] - self._packets[0][0] > promises.OUTAGE_PACKETS * MINUTE * hosts:
            raise Promise.OUTAGE_COST.broken(f"{hosts} hosts have exceeded the budget of a minute")

    def _check_secrecy(self, machine: Machine) -> None:
        """This follows every change of routes or keys, because a leak may last only milliseconds."""
        assert machine.daemon is not None
        tables, sleeve, settings = machine.kernel.tables, machine.daemon.sleeve, self._world.settings
        checked_tables, generation = self._secrecy_checked.get(machine.number, (None, 0))
        if checked_tables is tables and generation == sleeve.generation:
            return
        self._secrecy_checked[machine.number] = tables, sleeve.generation
        keyless = [self._machines[number] for number in (*settings.keyless, *settings.weave_net)]
        exempt = {host.kernel.tables.self_id for host in keyless}
        walk = Walk(list(self._machines.values()))
        for short_id, hop in tables.routes.items() if machine not in keyless else ():
            by_sleeve = hop.transport is TransportKind.SLEEVE
            if short_id in exempt or (
                by_sleeve and (hop.peer == short_id or not sleeve.relays_plaintext(short_id))
            ):
                continue
            relay = walk.receiver(machine, hop)
            if relay is not None and relay.kernel.tables.self_id != short_id:
                raise Promise.NO_PLAINTEXT.broken(
                    f"h{relay.number} can read frames from h{machine.number} to the short ID {short_id}"
                )
