"""The cluster with a furnished host, that host's twin in a lab of its own, and the commands for both."""

from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor

from lab import CommandFailed, Lab
from lab.engines import Engine
from lab.lookups import add_name_server, use_name_server
from lab.power import RebootableHost
from stress.operations.cluster import Cluster
from stress.operations.containers import Container
from stress.operations.furnished import active
from stress.operations.furnished.furniture import FIXED_SUBNETS, LABEL, OVERLAYS, Furniture
from stress.operations.furnished.survey import replies_after_flush
from stress.operations.workloads import HOSTS

HOST = HOSTS[-1]
"""The furnished host. It joins by token."""
_EGRESS = "new connections from containers to external networks"


class FurnishedCluster(Cluster):
    """tulle starts before the first command that is not ``add`` or ``remove``."""

    def __init__(self, lab: Lab, variants: Collection[str]) -> None:
        self.chosen_in_partition: set[str] = set()
        """The networks that appeared during a partition in which one side had the route to 10.0.0.0/8."""
        self._seen_networks: set[tuple[str, str]] = set()  # names and Docker IDs
        self.has_tulle = self.has_left = False
        self.after_flush: tuple[dict[str, str], dict[str, str]] = {}, {}
        """What local clients got after the last conntrack flush, on the tulle host and on the twin."""
        super().__init__(lab, variants)

    def _create_hosts(self) -> None:
        super()._create_hosts()
        twin_lab = Lab()
        self.lab.at_end(twin_lab.close)
        twin_lab.make_hosts(len(HOSTS) - 1)  # so that the twin has the same address
        engine = Engine(twin_lab, HOST, RebootableHost)
        engine.options += self.engines[HOST].options
        self.own = Furniture(self.engines[HOST], self.outside, "tulle")
        self.twin = Furniture(engine, add_name_server(twin_lab), "bridge")

    def _start(self) -> None:
        for host in self.lab.hosts:
            host.log.touch()
        self._start_engines([*self.engines.values(), self.twin.engine])

    def _add_routes(self, engine: Engine) -> None:
        use_name_server(engine.host)
        for furniture in (self.own, self.twin):
            if furniture.engine is engine:
                furniture.boot()

    def start_tulle(self) -> None:
        self._launch_daemons()
        self._wait_for_daemons()
        self.has_tulle = True

    def wait_connected(self) -> None:
        if self.has_tulle:
            super().wait_connected()

    def networks(self, host: str) -> set[str]:
        """Without the active containers' network, which has no other users on the twin."""
        return super().networks(host) - {active.ISOLATED_NETWORK}

    def note_new_networks(self) -> None:
        """Update ``chosen_in_partition``."""
        listed = [network for host in HOSTS for network in self.docker_networks(host)]
        present = {(network["Name"], network["Id"]) for network in listed if network["Driver"] == "tulle"}
        if self.partitioned and "wide-route" in self.own.pieces:
            self.chosen_in_partition |= {name for name, _ in present - self._seen_networks}
        self._seen_networks = present

    def problems(self, host: str) -> dict[str, str]:
        """Without the note about the survey's "connections to containers on Docker's bridges", which "count
        as egress" (troubleshooting.md) and may be the only egress. The twin shows whether real egress works.
        """
        problems = self.engines[host].host.report()["Problems"] or []
        return {
            problem["Code"]: problem["Text"]
            for problem in problems
            if not (host == HOST and problem["Code"] == "packets-filtered" and _EGRESS in problem["Text"])
        }

    def containers(self) -> list[Container]:
        return [container for container in super().containers() if LABEL not in container.labels]

    def execute(self, command: str) -> None:
        host, *words = command.split()
        match words if host == HOST else []:
            case ["add", "default-binding"] if self.has_port_networks or HOST in self.without_daemon:
                return
            case ["docker", "rename", *_] if "swarm" in self.own.pieces:
                return  # on a swarm node, Docker 28's resolver keeps the old name, even on a bridge
            case ["add", piece] if piece in FIXED_SUBNETS and self.own.uses_subnet(FIXED_SUBNETS[piece]):
                return  # an operator's mistake, which `status` reports as networks-overlap
            case ["add", piece]:
                self._on_both(lambda furniture: furniture.add(piece))
            case ["remove", "swarm"]:
                self._on_both(Furniture.leave_swarm)
            case ["flush-conntrack"]:
                self.after_flush = self._on_both(replies_after_flush)
            case ["active", name, *arguments]:
                if HOST not in self.without_daemon:
                    self._on_both(lambda furniture: active.execute(furniture, name, arguments))
            case ["leave"]:
                self._leave()
            case ["docker", _, "prune", "-f"]:
                self.twin.engine.docker(*words[1:])
                super().execute(command)
            case ["engine" | "reboot", _]:
                self._on_both(lambda furniture: self._restart(furniture, command))
            case _:
                super().execute(command)

    def _on_both[T](self, work: Callable[[Furniture], T]) -> tuple[T, T]:
        """A command may fail on the tulle host only if it fails on the twin."""
        with ThreadPoolExecutor() as pool:
            own, twin = (pool.submit(work, furniture) for furniture in (self.own, self.twin))
        if isinstance(twin.exception(), CommandFailed):
            raise FailsOnTwin(str(twin.exception()))
        return own.result(), twin.result()

    @property
    def has_port_networks(self) -> bool:
        """Whether it is too late for a default binding: on any host, networks keep the former one."""
        on_twin = map(self.twin.has_network, ("docker_gwbridge", *active.TULLE_NETWORKS))
        return any(on_twin) or self.own.has_network("docker_gwbridge")

    def _restart(self, furniture: Furniture, command: str) -> None:
        furniture.remove_containers_on(OVERLAYS)
        if furniture is self.own:
            super().execute(command)
            return
        engine = furniture.engine
        if command.endswith("crash"):
            engine.kill()
        elif command.endswith(("restart", "clean")):
            engine.stop()
        if "reboot" in command:
            engine.host.power_cycle()
            self._add_routes(engine)
        engine.start()

    def _leave(self) -> None:
        self._on_both(lambda furniture: furniture.remove_containers_on(active.TULLE_NETWORKS))
        self.own.host.tulle("cluster", "leave", "--force")
        self.has_tulle, self.has_left = False, True


class FailsOnTwin(Exception):
    """The command fails without tulle too, so the hosts may no longer be comparable."""
