"""Plugs the placement and the state of Compose services into the daemon."""

from collections.abc import Callable

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.feature import Feature, Routes
from tulle.features.services.directory import Directory
from tulle.features.services.pinning import Pinning
from tulle.features.services.routes import ServiceRoutes
from tulle.features.services.status import ServiceStatus, SingleServices
from tulle.mesh.peername import parse_name
from tulle.problems import Problem, limited
from tulle.report.schema import Report
from tulle.resources.containers.record import ContainerRecord
from tulle.resources.unapplied import Unapplied

MAX_PROBLEMS = 10


class Services(Feature):
    """Connects the hooks of ``Feature`` to four parts:

    - ``Directory`` collects the hosts, containers and claims of each service.
    - ``Pinning`` enforces the label ``tulle.hosts``.
    - ``SingleServices`` tracks the services that ``project up`` has started here because no other host seemed
      to have them, and reports those that run twice by accident.
    - ``ServiceStatus`` reports the services that run nowhere.

    ``port_refusal`` returns why the published ports would refuse a container's start; "" if they would not.
    """

    def __init__(self, core: Core, port_refusal: Callable[[ContainerInfo], str]) -> None:
        self._inventory, self._directory, self._port_refusal = core.inventory, Directory(core), port_refusal
        channel = core.runner.node.containers
        self._pinning = Pinning(self._directory, channel)
        self._singles = SingleServices(self._directory, channel)
        self._status = ServiceStatus(self._directory, channel)

    def routes(self) -> Routes:
        return ServiceRoutes(self._directory, self._inventory, self._singles, self._port_refusal).routes()

    def refuses_start(self, container: ContainerInfo) -> str:
        return self._pinning.refusal(container)

    def complete_record(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        return structs.replace(record, is_single=True) if self._singles.includes(container) else record

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if before is not None and after is None:
            self._singles.container_removed(before)

    def problems(self) -> list[Problem]:
        found = [*self._status.problems(), *self._singles.problems()]
        return limited(found, MAX_PROBLEMS, "services have this problem", "`tulle project ls` lists all")

    def unapplied(self) -> list[Unapplied]:
        return list(self._pinning.unapplied(self._inventory.active()))

    async def report(self, report: Report) -> Report:
        """Add to each disconnected host the services that it last ran. ``host.name`` is its peer ID."""
        hosts = [
            host
            if host.connected
            else structs.replace(host, services=self._status.last_running(parse_name(host.name)))
            for host in report.hosts
        ]
        return structs.replace(report, hosts=hosts)
