"""Checks the promises about names and failover by DNS answers, and by the backends of a published port."""

from collections import defaultdict

from stress.histories.connectivity import Connectivity
from stress.histories.deadlines import Deadlines
from stress.histories.faults import SERVICE
from tulle.resources.channel import PublishedPort
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.published_ports import services
from tulle.sim import promises
from tulle.sim.daemon import Daemon
from tulle.sim.dns_client import resolve
from tulle.sim.isolation import answer_from_other_network
from tulle.sim.promises import Promise
from tulle.sim.settings import WAN
from tulle.sim.world import World

Record = tuple[str, int]
"""A host name and an address."""


class NameChecks:
    """All methods raise Violation."""

    def __init__(self, world: World, connectivity: Connectivity, deadlines: Deadlines) -> None:
        self._world = world
        self._connectivity = connectivity
        self._deadlines = deadlines
        self._origins: dict[Record, int] = {}
        """The last host of each record that ever existed."""
        self._live: set[Record] = set()
        self.wrong_since: dict[tuple[int, Record, bool], float] = {}
        """By the host that answers, the record, and whether the record should be in the answer."""
        self._powered_at: dict[int, float] = {}
        self._only_failure_at: float | None = None
        """When a single host of a healthy cluster lost power."""
        self._was_healthy = False
        self._checks = 0

    def update(self) -> bool:
        """Follow the hosts and their containers. Returns whether records have changed."""
        connectivity, machines, now = self._connectivity, self._world.machines, self._world.clock.mono
        powered = [number for number, machine in machines.items() if machine.powered]
        self._powered_at |= dict.fromkeys(powered, now)
        one_is_off = len(connectivity.running) == len(powered) == len(machines) - 1
        if self._was_healthy and one_is_off and self._world.network.paths.are_intact:
            self._only_failure_at = now
        self._was_healthy = connectivity.is_healthy and now >= connectivity.changed_at + promises.REPAIR
        live = {
            (hostname, int(address)): number
            for number, machine in machines.items()
            for _, hostname, address in machine.named
        }
        before, self._live = self._live, set(live)
        self._origins |= live
        return before != self._live

    def check(self) -> None:
        by_name: defaultdict[str, dict[int, int]] = defaultdict(dict)
        for (hostname, address), origin in self._origins.items():
            by_name[hostname][address] = origin
        before, self.wrong_since = self.wrong_since, {}
        has_failed_hosts = not all(machine.powered for machine in self._world.machines.values())
        for here, daemon in self._connectivity.running.items():
            for hostname, origins in by_name.items():
                answer = resolve(daemon.resolver, hostname)
                for address, origin in origins.items():
                    is_live = (hostname, address) in self._live
                    if origin in self._connectivity.component[here] and is_live != (address in answer):
                        key = here, (hostname, address), is_live
                        self.wrong_since[key] = before.get(key, self._world.clock.mono)
                self._check_failover(here, origins, answer, f"answers {hostname} with")
            if has_failed_hosts and SERVICE in by_name:
                self._check_failover(here, by_name[SERVICE], _backends(daemon), "forwards a port to")
            self._check_gateways(here)
        for (here, record, is_live), since in self.wrong_since.items():
            if self._deadlines.is_overdue(here, self._origins[record], since):
                raise self._wrong_answer(here, record, is_live, since)
        self._check_isolation()

    def _wrong_answer(self, here: int, record: Record, is_live: bool, since: float) -> promises.Violation:
        hostname, address = record
        origin = self._origins[record]
        when = f"for {self._world.clock.mono - since:g} s, h{here}"
        if not is_live:
            return Promise.NAMES.broken(f"{when} answers {hostname} with a stopped container of h{origin}")
        if self._connectivity.running[here].names.directory.at(address):
            return Promise.NO_FALSE_FAILOVER.broken(f"{when} answers {hostname} without h{origin}")
        return Promise.NAMES.broken(f"{when} lacks the name {hostname} of h{origin}")

    def _check_failover(self, here: int, origins: dict[int, int], answer: set[int], action: str) -> None:
        """A name or port keeps its addresses on failed hosts only if it has no others."""
        machines, component = self._world.machines, self._connectivity.component[here]
        hosts = {origins[address] for address in answer & origins.keys()}
        for host in sorted(hosts - component) if hosts & component else ():
            if not machines[host].powered:
                self._expect_failover(here, host, action)

    def _check_gateways(self, here: int) -> None:
        """Gateways and VPN clients follow the node's sets, and are not simulated."""
        node, now = self._connectivity.running[here].node, self._world.clock.mono
        failed, reachable = node.failed, node.reachable
        for number, machine in self._world.machines.items():
            if not machine.powered and machine.name in reachable:
                self._expect_failover(here, number, "uses")
            elif machine.name in failed and number != here:
                since = self._connectivity.connected_since.get((min(here, number), max(here, number)), now)
                if self._deadlines.is_overdue(here, number, since):
                    raise Promise.NO_FALSE_FAILOVER.broken(f"h{here} has failed h{number} over")

    def _expect_failover(self, here: int, host: int, action: str) -> None:
        limit = promises.MASS_FAILOVER
        if self._only_failure_at == self._connectivity.changed_at:
            limit = promises.WAN_FAILOVER if self._world.settings.quality == WAN else promises.FAILOVER
        if self._deadlines.is_overdue(here, host, self._powered_at.get(host, 0.0), limit):
            raise Promise.FAILOVER.broken(f"h{here} still {action} h{host} (limit {limit:g} s)")

    def _check_isolation(self) -> None:
        """The hosts take turns."""
        self._checks += 1
        machine = self._world.machines[1 + self._checks % len(self._world.machines)]
        if machine.number in self._connectivity.running and (problem := answer_from_other_network(machine)):
            raise Promise.ISOLATED_NAMES.broken(problem)


def _backends(daemon: Daemon) -> set[int]:
    """The addresses to which this host would forward a port that is published for ``SERVICE``."""
    setting = PublishedPort("tcp", 80, SERVICE, 80)
    catalog = PortCatalog.of(daemon.names, daemon.node.containers)
    (service,) = services(catalog, {}, (), [setting], lambda _: True).values()
    return {int(backend.address) for backend in service.targets}
