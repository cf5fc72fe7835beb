"""The parts of the daemon that connect a node to this machine."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tulle.daemon.dns import dns_service
from tulle.daemon.kernel_plan import closed_ports
from tulle.daemon.options import LaunchOptions
from tulle.daemon.questions import Questions
from tulle.daemon.shared_range import SharedRange
from tulle.daemon.ways import Ways
from tulle.daemon.weave_leftovers import WeaveLeftovers
from tulle.engines.killed_containers import KilledContainers
from tulle.engines.publish_label import PublishLabel
from tulle.events import Save
from tulle.host.checks import Check
from tulle.host.containers.applied_settings import AppliedSettings
from tulle.host.dns import resolv_conf
from tulle.host.reconcile.reconciler import KernelObjects
from tulle.host.store import Record
from tulle.networks.endpoints import Endpoint, id_in
from tulle.services.access_rules import AccessRules
from tulle.services.addresses import Addresses
from tulle.services.advertiser import Advertiser
from tulle.services.container_files import ContainerFiles
from tulle.services.containers import Containers, takeover
from tulle.services.containers.attachments import Attachments
from tulle.services.containers.way_out import WayOut
from tulle.services.disk_writer import DiskWriter
from tulle.services.dns_views import DnsViews
from tulle.services.exposed_host import Exposures
from tulle.services.host_routes import HostRoutes
from tulle.services.isolated_networks import IsolatedNetworks
from tulle.services.kernel import Kernel
from tulle.services.names import Names, names_record, names_were_off
from tulle.services.node_runner import NodeRunner
from tulle.services.published_ports import PublishedPorts
from tulle.services.publishing import OpenPorts, Publishing
from tulle.services.stored_rules import StoredRules

INTERVAL = 60.0
"""Seconds between two comparisons of everything about containers."""


class Services:
    """See the module."""

    def __init__(
        self,
        options: LaunchOptions,
        runner: NodeRunner,
        kernel: Kernel,
        disk: DiskWriter,
        records: Sequence[Record],
        lost: bool = False,
    ) -> None:
        """``records`` are the saved state. ``lost``: see ``shared_range.is_lost``."""
        self.runner = runner
        self.kernel = kernel
        self.disk = disk
        self.addresses = Addresses(runner)
        self.names = Names(runner)
        self.questions = Questions(runner)
        self.networks = IsolatedNetworks(
            runner, self.addresses, lambda: kernel.path, kernel.bridge.name, kernel.ports.endpoints
        )
        ports = OpenPorts(
            options.published_ports, [*range(options.port, options.port + 3), *closed_ports(options)]
        )
        self.publishing = Publishing(
            runner, kernel.published, ports, self.networks, kernel.ports, lambda: kernel.path.in_kernel
        )
        self.rules = AccessRules(
            runner, kernel.ports.endpoints, lambda: kernel.path, StoredRules(records, runner.node.keep)
        )
        runner.on_services = self._names_or_settings_changed
        self.advertiser = Advertiser(runner, self.addresses, self.networks.addresses)
        self.dns_views = DnsViews(runner.node, kernel.ports.endpoints)
        self.ways = Ways(
            options, runner, kernel, self.addresses, self.networks, self.dns_views, self.questions
        )
        self.host_routes = HostRoutes(runner.node, kernel.bridge.name, self.advertiser)
        self.networks.listeners += [
            self.dns_views.networks_changed,
            self.host_routes.reserve,
            self.rules.networks_changed,
        ]
        kernel.ports.guard_with(self._guard)
        kernel.ports.listeners += [  # what follows when a container is connected, changed or disconnected
            self.networks.changed,
            self.networks.guard.changed,
            self.rules.changed,
            self.advertiser.changed,
            self.dns_views.changed,
        ]
        files = ContainerFiles(dns_service(options), options.resolv_conf)
        published = PublishedPorts(kernel.ports, records, runner.node.keep)
        attachments = Attachments(records, runner.node.keep, runner.saved)
        self.way_out = WayOut(
            kernel.ports, self.addresses, self.networks, partial(kernel.route, user="plugins")
        )
        self.containers = Containers(
            self.addresses,
            self.names,
            files,
            kernel.ports,
            self.networks,
            attachments,
            published,
            self.way_out.present,
        )
        kernel.ports.listeners.append(self.way_out.changed)
        self.containers.with_rules = self.rules.requested
        self.networks.listeners.append(lambda: runner.spawn(takeover.networks_changed(self.containers)))
        kernel.ports.listeners.append(PublishLabel(self.containers, runner.spawn).changed)
        self.shared_range = SharedRange(runner, kernel.bridge.name, lost)
        kernel.ports.listeners.append(self.shared_range.check.request)
        self.weave = WeaveLeftovers(self.addresses, kernel.bridge.name)
        self.addresses.release_handlers.append(self.weave.release_if_unused)
        self.needed_addresses = lambda: [
            *_hosts(runner),
            *resolv_conf.read(Path(options.resolv_conf)).servers,
        ]
        self.exposures = Exposures(self.addresses, self.names, kernel.exposure, self.needed_addresses)

    async def take_over(self, records: Sequence[Record], applied: AppliedSettings, no_dns: bool) -> None:
        """Continue with the containers and host addresses that an earlier daemon connected."""
        containers, kernel = self.containers, self.kernel
        await self.weave.update()
        names_lost = self.disk.store.lost or self.shared_range.lost
        await takeover.take_over(containers, applied, names_lost, not no_dns and names_were_off(records))
        self.runner.node.keep(Save(*names_record(off=no_dns)))
        ids = {one.container.id for one in containers.attachments}
        ids_in_engines = {id_in(one.engine_network) for one in containers.attachments}
        self.rules.forget_ended(ids | ids_in_engines)
        self.advertiser.start()
        for part in (containers, containers.published, KernelObjects(self.way_out.describe)):
            kernel.reconciler.add(part)
        if not kernel.ports.up_to_date:
            self.runner.spawn(kernel.rejoin())
        await self.exposures.adopt()

    def start_checks(self) -> None:
        """Start what is repeated until the daemon stops."""
        for check in (
            Check("the list of containers", partial(takeover.compare_again, self.containers), INTERVAL),
            Check("the list of addresses in use", self._renew_addresses, INTERVAL),
            Check("the list of Weave Net's containers", self.weave.update, INTERVAL),
            KilledContainers(self.containers).check,
            self.disk.check,
            self.way_out.check,
        ):
            self.runner.spawn(check.run(at_once=False))
        ports = Check("the list of protected ports", self.networks.guard.forget_ports, INTERVAL)
        for check in (ports, self.shared_range.check, self.rules.check):
            self.runner.spawn(check.run())
        self.runner.spawn(self.publishing.run())
        self.runner.spawn(self.host_routes.watch())

    def _renew_addresses(self) -> None:
        if (networks := self.runner.node.networks) is not None:
            self.networks.guard.renew_addresses(networks.hosts.blocks())

    def _guard(self, endpoint: Endpoint) -> None:
        self.networks.guard.protect(endpoint)
        self.rules.hold(endpoint)

    def _names_or_settings_changed(self) -> None:
        self.publishing.changed()
        self.rules.names_changed()
        self.ways.changed()


def _hosts(runner: NodeRunner) -> list[str]:
    """The addresses of the reachable hosts."""
    mesh = runner.node.mesh
    return [address[0] for address in map(mesh.address_of, mesh.routes.unicast_all) if address is not None]
