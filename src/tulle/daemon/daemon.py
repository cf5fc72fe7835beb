"""The daemon: implements the calls of the HTTP API (``api.daemon.DaemonApi``)."""

import asyncio
import logging
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Any, TypeVar

from tulle.api.daemon import Invited
from tulle.api.problems import unconnected
from tulle.daemon.allowing import Allowing
from tulle.daemon.dns import dns_service
from tulle.daemon.docker import Docker
from tulle.daemon.host_views import HostViews
from tulle.daemon.invitations import invite
from tulle.daemon.locking import Locking
from tulle.daemon.options import LaunchOptions
from tulle.daemon.reporter import Reporter
from tulle.daemon.saved_targets import targets_record
from tulle.daemon.services import Services
from tulle.daemon.trace.entrances import Entrances
from tulle.daemon.trace.hops import Hops
from tulle.daemon.trace.places import Places
from tulle.daemon.trace.probes import Probes
from tulle.daemon.trace.tracer import Tracer
from tulle.daemon.traefik import Traefik
from tulle.docker.container_reconciler import ContainerReconciler
from tulle.docker.engine import EngineUnreachable
from tulle.engines.connecting import Connecting
from tulle.engines.plugins import Plugins
from tulle.errors import StorageError, UserError
from tulle.host.dns.server import DnsServer
from tulle.host.store import Record
from tulle.host.tasks import uncancelled
from tulle.networks import options as network_options
from tulle.networks.container_reference import (
    EXTERNAL,
    ContainerRef,
    is_engine_id,
    namespace_name,
    parse_container,
)
from tulle.networks.endpoints import Endpoint
from tulle.services.addresses import if_alive
from tulle.services.joining import Joining, Move
from tulle.services.members import Members
from tulle.services.node_runner import now
from tulle.services.readdressing import Readdressing
from tulle.services.requests import (
    AttachRequest,
    DetachRequest,
    NameRequest,
    NetworkReport,
    NetworkRequest,
    RequestCancelled,
    Takeover,
)

log = logging.getLogger(__name__)
T = TypeVar("T")

DOCKER_NETWORKS = ("bridge", "default", "docker_gwbridge", "host", "ingress", "none")
"""Docker's own networks."""


class Daemon:
    """Implements ``DaemonApi``, which describes the methods. Created and stopped by ``daemon.startup``."""

    def __init__(
        self,
        options: LaunchOptions,
        services: Services,
        dns_server: DnsServer | None,
        docker: Docker | None,
        records: Sequence[Record],
        move: Move,
    ) -> None:
        """``records`` are the saved state. ``move``: see ``joining``."""
        self._options = options
        self._runner = services.runner
        self._kernel = services.kernel
        self._disk = services.disk
        self.dns = dns_service(options)
        self._docker = docker
        self.ipam = services.addresses
        self.names = services.names
        self._containers = services.containers
        self.exposures = services.exposures
        self.networks = services.networks
        self.publishing = services.publishing
        self.gateways = services.ways.gateways
        self.clients = services.ways.clients
        self.members = Members(services.runner, options.state_dir)
        connecting = Connecting(services.containers, services.exposures)
        self.plugins = Plugins(
            options.plugin_name, options.socket, options.cni, connecting, self.network_create
        )
        self.reporter = Reporter(options, services, dns_server, docker, self.members, self.plugins)
        self.report = self.reporter.report
        self.traffic = self.reporter.traffic
        self.host_views = HostViews(services.runner, services.questions, self.report, self.traffic)
        places = Places(
            services.questions,
            services.runner.node,
            services.kernel.ports.endpoints,
            self.reporter.containers,
            self.report,
            None if docker is None else docker.reconciler.finder.network_of,
            None if docker is None else docker.how_to_join,
        )
        self.allowing = Allowing(services, places)
        probes = Probes(
            services.questions, services.runner.node, services.kernel, self.dns, dns_server, services.rules
        )
        Entrances(services.questions, services.runner.node, services.kernel, self.publishing, probes)
        Hops(services.questions, services.runner.node.mesh, self.report)
        self.tracer = Tracer(
            services.questions, self.report, lambda: self.publishing.status, self.clients.reports
        )
        self.traefik_configuration = Traefik(
            services.runner.node,
            services.questions,
            self.reporter.containers,
            docker.engine if docker else None,
        ).configuration
        self.ending = asyncio.Event()
        self.joining = Joining(
            options.password,
            services.runner,
            services.addresses,
            services.disk,
            records,
            move,
            self.ending.set,
            services.kernel.release_tables,
        )
        self.locking: Locking
        """Set after the start, because it adds a channel to the mesh."""
        self.remove_everything = False
        self.proxy_addresses: Sequence[str] = ()

    @property
    def ready(self) -> bool:
        return self.reporter.ready

    @property
    def generation(self) -> tuple[int, ...]:
        return *self._runner.node.generation, len(self._containers.endpoints)

    # -- peers ---------------------------------------------------------------------------------------------

    async def connect(self, peers: Sequence[str], replace: bool) -> None:
        before = self._runner.node.mesh.targets()
        self._runner.node.connect(peers, replace, now())
        await self._save_targets(before)

    async def forget(self, peers: Sequence[str]) -> None:
        before = self._runner.node.mesh.targets()
        self._runner.node.forget(peers, now())
        await self._save_targets(before)

    async def _save_targets(self, before: Sequence[str]) -> None:
        """Save the new list of targets. If that fails, restore the one ``before`` and raise StorageError."""
        node = self._runner.node
        try:
            await self._disk.commit([targets_record(node.mesh.targets())])
        except StorageError:
            node.connect(before, True, now())
            raise
        finally:
            self._runner.pump()

    async def finish_move(self) -> None:
        """If this host is on its way to another network, connect it there, or return."""
        docker = self._docker
        readdressing = Readdressing(
            self._containers,
            self.exposures,
            docker.readdress if docker is not None else _no_engine,
            docker.reconciler.readdressed if docker is not None else _nothing_stored,
        )
        await self.joining.finish(readdressing, self._why_alone)

    async def _why_alone(self) -> str:
        return unconnected(await self.report())

    # -- addresses -----------------------------------------------------------------------------------------

    async def allocate(self, ident: str, subnet: IPv4Network, check_alive: bool) -> IPv4Interface:
        work = self.ipam.allocate(ident, subnet)
        return await (self._if_alive(ident, work) if check_alive else work)

    async def claim(
        self, ident: str, interface: IPv4Interface, check_alive: bool, no_error_on_unknown: bool
    ) -> None:
        if no_error_on_unknown and not self.ipam.allocator.ring.entries:
            self.ipam.claim_later(ident, interface)
            return
        work = self.ipam.claim(ident, interface)
        await (self._if_alive(ident, work) if check_alive else work)

    async def _if_alive(self, ident: str, work: Coroutine[Any, Any, T]) -> T:
        of_engine = self._docker is not None and is_engine_id(ident)
        return await if_alive(ident, work, self._reconciler(ident).finder.runs if of_engine else None)

    async def invite(self, hours: int, or_open: bool = False) -> Invited:
        return await invite(self._runner, self._options, hours, or_open)

    async def takeover(self, peer: str, force: bool) -> Takeover:
        await self._disk.check_room()
        return await self.ipam.takeover(peer, force)

    async def leave(self, force: bool) -> None:
        await self._disk.check_room()
        await self.ipam.leave(force)

    # -- containers and the host ---------------------------------------------------------------------------

    async def identify(self, container: str) -> str:
        ref = await self._located(parse_container(container))
        return await self._reconciler(ref.id).finder.identify(ref.id) if ref.of_engine else ref.id

    async def _located(self, ref: ContainerRef) -> ContainerRef:
        """The same container, by its network namespace if an engine with a plugin has it, and not Docker."""
        found = self.plugins.identify(ref.id) if ref.of_engine else None
        if found is None or (self._docker is not None and await self._docker.reconciler.finder.has(ref.id)):
            return ref
        return parse_container(found)

    async def sharing(self) -> Mapping[str, str]:
        return await self._docker.sharing() if self._docker is not None else {}

    def _reconciler(self, container: str) -> ContainerReconciler:
        if self._docker is None:
            raise UserError(
                f"{container} would be a Docker container, but Docker is turned off for this daemon"
                " (--docker-api ''); write netns:NAME, a path or pid:N for others"
            )
        return self._docker.reconciler

    async def attach(self, request: AttachRequest) -> list[IPv4Interface]:
        request = replace(request, container=await self._located(request.container))
        ident = request.container.id
        try:
            if request.container.of_engine:
                _refuse_network(request)
                return await self._reconciler(ident).attach(request)
            return await self._containers.attach(request)
        except RequestCancelled:
            raise UserError(f"{ident} ended while it waited; nothing was attached", 404) from None
        except EngineUnreachable as error:
            if not (advice := self.plugins.for_podman(ident)):
                raise
            raise UserError(f"{error} For a container of Podman, {advice}", error.status) from None

    async def why_unnamed(self, container: ContainerRef) -> str | None:
        if not self.names.unnamed:
            return None
        return self.names.unnamed.get(await self.identify(container.id))

    async def detach(self, request: DetachRequest) -> list[IPv4Interface]:
        request = replace(request, container=await self._located(request.container))
        if request.container.of_engine:
            _refuse_network(request)
            return await self._reconciler(request.container.id).detach(request)
        return await self._containers.detach(request)

    # -- isolated networks ---------------------------------------------------------------------------------

    async def network_create(self, wanted: NetworkRequest) -> NetworkReport:
        await self._disk.check_room()
        network_options.mtu(wanted.options, self._options.mtu)
        if wanted.name in (self._options.plugin_name, *DOCKER_NETWORKS):
            raise UserError(f"each host has a network {wanted.name} of its own; choose another name", 409)
        return self.networks.report(await self.networks.make(wanted))

    async def network_inspect(self, name: str) -> NetworkReport:
        network = self.networks.get(name)
        ids = {one.mac: one.engine_id or one.container for one in await self.reporter.containers()}
        return self.networks.report(network, ids)

    # -- names ---------------------------------------------------------------------------------------------

    async def dns_add(self, request: NameRequest) -> None:
        container = request.container or EXTERNAL
        hostname = request.hostname or await self._own_name(container)
        addresses = request.addresses or self._own_addresses(container)
        await self.names.add(container, hostname, addresses)

    async def _own_name(self, container: str) -> str:
        if is_engine_id(container):
            return await self._reconciler(container).finder.default_name(container)
        name = namespace_name(container)
        if name is None:
            raise UserError(f"{container} has no name of its own; give one with -h")
        return name

    def _own_addresses(self, container: str) -> tuple[IPv4Address, ...]:
        there = self._containers.endpoints.of(container)
        addresses = tuple(address.ip for endpoint in there for address in endpoint.addresses)
        if not addresses:
            raise UserError(f"{container} is not attached here; attach it first, or name addresses", 404)
        return addresses

    # -- the daemon itself ---------------------------------------------------------------------------------

    async def stop(self) -> None:
        self.ending.set()

    async def reset(self, force: bool) -> None:
        """See DaemonApi. Containers are detached first: they must not use addresses that others receive."""
        if self.ipam.default_subnet is not None:
            self.ipam.check_leaving(force)
            if not force and self.ipam.shares_range():
                await self._disk.check_room()
            await self._containers.detach_all()
            await uncancelled(self._kernel.ports.remove_all())
            await self.exposures.hide_all()
            await self._hand_over(force)
        await self.members.leave()
        self.remove_everything = self._kernel.ephemeral = True
        self.ending.set()

    async def _hand_over(self, force: bool) -> None:
        """Hand over this host's address ranges. Without ``force``, raises UserError if other hosts need them
        and that fails."""
        try:
            confirmed = await self.ipam.leave(force)
            problem = "" if confirmed else "the other peers do not answer, so they may not know of it yet"
        except UserError as error:
            problem = str(error)
        if not problem or not self.ipam.shares_range():
            return
        if not force:
            raise UserError(
                f"the addresses of this host could not be handed over: {problem}. The containers were"
                " detached, and the daemon still runs; fix that and repeat the command, or use --force",
                409,
            )
        log.warning("the others may not know that this host has left: %s", problem)


async def _nothing_stored(container_id: str, former: IPv4Interface, new: IPv4Interface) -> None:
    """Without Docker, nothing else knows the addresses of containers."""


async def _no_engine(endpoint: Endpoint) -> str:
    raise UserError("Docker is turned off for this daemon")


def _refuse_network(request: AttachRequest | DetachRequest) -> None:
    """Raise UserError for an isolated network: Docker connects its containers to those itself."""
    if request.network is not None:
        verb = "connect" if isinstance(request, AttachRequest) else "disconnect"
        network, container = request.network, request.container.id
        raise UserError(f"this is a Docker container; run docker network {verb} {network} {container}")
