"""The Docker plugin as a service of the daemon.

Docker's requests make most changes (``network_driver``). Four checks correct what they miss; events only say
which one is due:

- ``_reconcile``: the engine has the cluster's networks.
- ``ContainerRepair.survey``: its containers have their connections, and run if they should.
- ``_read_containers``: stopped containers keep their networks and chosen addresses, and removed ones do not.
- ``_remove_leftovers``: each endpoint and address belongs to a container. This works without the engine.

``Rechecks.request`` runs a check in the background, and retries it after errors. A check returns the seconds
until its next run, or None if it is done.

A host advertises the networks that it needs, so that other hosts keep them. An address is *idle* if a user
chose it (``--ip``), and Docker has released it. It stays allocated while a stopped container has it.

The plugin's socket belongs to the responder, the process that serves it while no daemon runs. The daemon
borrows the socket from it: the ``Lease``. If the socket is missing, a ``fail_fast_file`` makes Docker fail
immediately instead of waiting for it.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Network

from tulle.api.sockets import CHECK_INTERVAL
from tulle.config.options import LaunchOptions
from tulle.core.containers import Containers
from tulle.core.containers.inventory import Runtime
from tulle.core.networks.local_needs import LocalNeeds
from tulle.core.node.runner import NodeRunner
from tulle.core.routed_networks import RoutedNetworks
from tulle.errors import UserError
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.firewall.gwbridge_isolation import GwbridgeIsolation
from tulle.host.state.store import Record
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.endpoints import DOCKER_NETWORK, Change
from tulle.problems import Problem
from tulle.resources.unapplied import Unapplied
from tulle.runtimes.docker.client import DockerClient, EngineStopped, Event, Info, Summary
from tulle.runtimes.docker.plugin import unapplied_options
from tulle.runtimes.docker.plugin.addresses.former_addresses import FormerAddresses
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.addresses.requester import Requester
from tulle.runtimes.docker.plugin.containers.container_repair import ContainerRepair
from tulle.runtimes.docker.plugin.containers.endpoint_names import EndpointNames
from tulle.runtimes.docker.plugin.containers.gwbridge import Gwbridge, remove_gwbridge
from tulle.runtimes.docker.plugin.containers.start_check import StartCheck
from tulle.runtimes.docker.plugin.driver_names import DRIVER
from tulle.runtimes.docker.plugin.driver_server import DriverServer
from tulle.runtimes.docker.plugin.leftovers import Leftovers
from tulle.runtimes.docker.plugin.network_driver import Driver, InterfaceOptions
from tulle.runtimes.docker.plugin.networks.engine_networks import list_networks, networks_of, remove_network
from tulle.runtimes.docker.plugin.networks.isolated_network_sync import IsolatedNetworkSync
from tulle.runtimes.docker.plugin.networks.network_problems import (
    ignored_options,
    second_addresses,
    shared_projects,
    stray_containers,
)
from tulle.runtimes.docker.plugin.networks.network_reconciler import NetworkReconciler
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords, Scope
from tulle.runtimes.docker.plugin.networks.network_sync import SharedOnly
from tulle.runtimes.docker.plugin.networks.removal import remove_all_networks
from tulle.runtimes.docker.plugin.socket import fail_fast_file
from tulle.runtimes.docker.plugin.socket.socket_lease import Lease, borrow, socket_paths
from tulle.runtimes.docker.rechecks import Rechecks

log = logging.getLogger(__name__)

NETWORK_TIMEOUT = 1.0
"""Seconds for which the start of the daemon waits for its network in Docker. At boot, Docker may wait for the
daemon."""

LIST_PAUSE = 0.005
"""Seconds for each container between two lists, which limits the load on an engine with many containers."""


class Plugin:
    """Builds the drivers and their helpers, and runs the checks. ``runtime.Docker`` starts it, and passes on
    Docker's events.

    Four objects describe networks:

        _containers.networks   the cluster's isolated networks, from gossip
        _reconciler.listed     the engine's networks, as it has last listed them
        _networks              the driver's stored record of each Docker network
        _isolated              keeps the engine's copies in agreement with the cluster; None without IPAM
    """

    def __init__(
        self,
        engine: DockerClient,
        store: NodeRunner,
        records: Sequence[Record],
        options: LaunchOptions,
        wire: InterfaceOptions,
        routed: RoutedNetworks,
        containers: Containers,
        is_leaving: Callable[[], bool],
        refresh: Callable[[str], None],
        is_connected: Callable[[], bool],
        start_check: StartCheck,
        former: FormerAddresses,
    ) -> None:
        """``store`` saves to the state file, and ``records`` were loaded from it. ``wire``: the settings of
        containers' interfaces.

        ``is_leaving``: whether a reset removes everything from this host. ``refresh`` makes the inventory
        read a container again. ``is_connected``: whether the engine's event stream is open.
        """
        self._engine = engine
        self._is_leaving = is_leaving
        self._start_check = start_check
        self._options = options
        name, keep = options.plugin_name, store.node.keep
        self._networks = NetworkRecords(store, records, containers.addresses.default_subnet)
        self._rechecks = Rechecks("Docker's network driver")
        self._containers = containers
        isolated = containers.networks
        self.former_addresses = former
        isolated.listeners.append(former.networks_changed)
        former.networks_changed()  # catch up with the changes since the daemon's start
        containers.veths.events.changed.subscribe(Subscriber.DOCKER_FORMER_ADDRESSES, former.endpoint_changed)
        self._requester = Requester(engine, containers.inventory, containers.endpoints, is_connected)
        on_idle = partial(self._rechecks.request, self._read_containers)
        self._ipam = Ipam(containers, options.ipalloc_range, on_idle, former, self._requester)
        self.repair = ContainerRepair(engine, name, containers.endpoints, store, records)
        self._isolated = None
        if containers.addresses.default_subnet is not None:
            needs = LocalNeeds(isolated, Runtime.DOCKER, records, keep)
            self._isolated = IsolatedNetworkSync(
                engine,
                isolated,
                self._networks,
                self._ipam,
                name,
                needs,
                is_leaving,
                self.repair.disconnect_for_replacement,
            )
            isolated.listeners.append(self._networks_changed)
        self._reconciler = NetworkReconciler(
            engine,
            self._networks,
            name,
            lambda listed: listed.as_network(name, wire.mtu, wire.multicast, wire.ipv6),
            self._isolated,
        )
        self._names = EndpointNames(engine, containers, self._networks, self._ipam, refresh)
        self.gwbridge_isolation = GwbridgeIsolation(records, keep)
        self._gwbridge = Gwbridge(
            engine, self._container_subnets, self.gwbridge_isolation, containers, self._has_network
        )
        self._driver = Driver(
            self._networks,
            self._ipam,
            wire,
            containers,
            self._isolated or SharedOnly(self._ipam),
            routed=routed,
            gwbridge=self._gwbridge,
            start_check=start_check,
        )
        self._server = DriverServer(self._driver)
        containers.addresses.release_handlers.append(self._ipam.release_if_unused)
        self._leftovers = Leftovers(self._driver, engine.is_busy)
        self._lease: Lease | None = None
        self.problem = ""
        """Why Docker cannot reach the driver at the moment; "" if no error is known."""
        self._has_reconciled = asyncio.Event()
        self._changes, self._changes_seen = 0, 0
        """The number of ``_request_reconcile`` calls, now and at the last check of the containers. While they
        are equal, ``_reconcile`` only retries failed networks, which does not concern the containers."""

    async def start(self) -> None:
        """Open the socket immediately if Docker runs or has tulle networks; otherwise when Docker
        responds.
        """
        if self._isolated is not None:
            self._isolated.lifecycle.needs.advertise()
        with suppress(OSError):  # the kernel's reconciler tries again, and reports it
            await self.gwbridge_isolation.restore()
        await self._driver.start()
        await self._leftovers.take_over()
        engine_runs = await asyncio.to_thread(os.path.exists, self._engine.socket)
        if self._networks.all() or engine_runs:
            with suppress(UserError):  # ``_reconcile`` tries again, and logs it
                await self._listen()
        self._containers.veths.events.changed.subscribe(Subscriber.DOCKER_PLUGIN, self._endpoint_changed)
        if engine_runs or self.problem:
            self._request_reconcile()
        if engine_runs and not self.problem:
            with suppress(TimeoutError):
                async with asyncio.timeout(NETWORK_TIMEOUT):
                    await self._has_reconciled.wait()
        self._rechecks.request(self._remove_leftovers)

    async def stop(self) -> None:
        """Close the socket, and remove our default network if no container uses it."""
        await self._rechecks.stop()
        await self.repair.stop()
        if self._isolated is not None:
            await self._isolated.ipam_change.stop()
        # While Docker cannot reach the driver, its networks are left alone.
        has_networks = bool(self.problem) or await self._remove_unused_networks()
        await self._server.close()
        # With live-restore, a restarted engine recognizes interfaces by their addresses, so stop hiding the
        # addresses on docker_gwbridge: this daemon would miss that restart.
        await self._driver.finisher.ports.reveal_addresses(self._has_live_restore)
        await self._driver.stop()
        if self._lease is not None:
            self._lease.give_back(end=not has_networks)  # ``end``: the responder exits too
        if not has_networks:
            fail_fast_file.remove(self._options.plugin_name)
            await remove_gwbridge(self._engine, self.gwbridge_isolation)

    def on_event(self, event: Event) -> None:
        """Request the checks that an event of Docker makes due."""
        self.repair.on_event(event)
        if event.kind == "network" and event.action in ("create", "destroy"):
            self._request_reconcile()
            if event.actor.attributes.get("name") == GWBRIDGE:
                self._rechecks.request(self._gwbridge.reconcile)
        elif event.action == "disconnect":  # check the redirect of that container's ``ports``
            self._driver.finisher.ports.follow(event.actor.attributes.get("container", ""))
        elif event.action == "destroy" and self._isolated is not None and self._isolated.pinned:
            # A pinned copy is outdated, but cannot be replaced while containers refer to it by its ID. This
            # container may have been the last of them.
            self._request_reconcile()
        if self._may_change_needs(event) or (event.action == "destroy" and self._ipam.idle):
            self._rechecks.request(self._read_containers)

    def _may_change_needs(self, event: Event) -> bool:
        """Whether an event can change which networks this host needs. It cannot for a network with running
        containers, which is needed in any case."""
        is_used = self._containers.endpoints.is_used
        if event.kind == "network":
            record = self._networks.find(event.actor.id)
            return record is not None and record.scope is Scope.ISOLATED and not is_used(record.network_id)
        network_ids = self._containers.networks.channel.live  # of all isolated networks in the cluster
        return event.action in ("create", "destroy") and not all(map(is_used, network_ids))

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """The event stream has connected. Check everything, because events may have been missed."""
        self._reconciler.engine_reconnected()
        self._request_reconcile()
        self._rechecks.request(self._read_engine_info)
        self._rechecks.request(self._gwbridge.reconcile)
        self._driver.finisher.ports.set_engine_runs(True)

    def on_engine_exit(self) -> None:
        self._gwbridge.forget_settings()
        self._requester.engine_info = None
        self._driver.finisher.ports.set_engine_runs(False)
        if self._isolated is not None:
            self._isolated.ipam_change.engine_exited()

    async def _has_live_restore(self) -> bool:
        """Whether containers outlive the engine. This is not cached, because a reload changes it without an
        event. True if the engine is unreachable, because it may be restarting."""
        try:
            return (await self._engine.get("/info", Info)).live_restore_enabled
        except UserError as error:
            log.debug("Docker may restore its containers: %s", error)
            return True

    async def _read_engine_info(self) -> None:
        self._requester.engine_info = info = await self._engine.info()
        self._driver.finisher.hosts_files.set_engine(info)
        self._driver.finisher.naming.set_engine(info)
        self._start_check.set_engine(info)
        if self._isolated is not None:
            self._isolated.publisher.engine_info = info
            self._isolated.ipam_change.engine_started(info)

    async def container_ids(self) -> Mapping[str, str]:
        """The ids of Docker's containers on our networks, by host-side veth; if unknown, the IPAM holder ids
        of their addresses, or else the veth's name.

        An endpoint is left out if its network namespace (``reference``) is known, but the kernel shows that
        its interface is not in a container.
        """
        holders = self._ipam.held()
        in_containers = await self._containers.veths.in_containers()
        return {
            endpoint.veth: self._containers.inventory.id_of(endpoint)
            or holders.get(endpoint.addresses[0].ip, endpoint.veth)
            for endpoint in self._driver.endpoints()
            if endpoint.veth in in_containers or not endpoint.container.reference
        }

    async def _listen(self) -> None:
        """Open the socket, unless it is open. Raises UserError."""
        if self._lease is not None:
            return
        try:
            self._lease = await borrow(*socket_paths(self._options))
        except UserError as error:
            self.problem = str(error)
            raise
        self.problem = ""
        fail_fast_file.write(DRIVER)
        await self._server.listen(self._lease.listener)
        self._rechecks.request(self._keep_lease, self._lease)

    async def _keep_lease(self, lease: Lease) -> float:
        """Borrow the socket again if its file was removed, or the responder has exited."""
        if not lease.is_valid():
            try:
                is_new_socket = await lease.renew()
            except UserError as error:
                self.problem = str(error)
                raise
            self.problem = ""
            if is_new_socket:  # so requests may have been missed
                await self._server.listen(lease.listener)
                self._request_reconcile()
                self._rechecks.request(self._remove_leftovers)
        lease.lock()  # keeps later responders from accepting connections
        lease.watch(on_exit=lambda: self._rechecks.request(self._keep_lease, lease))
        return CHECK_INTERVAL

    def _networks_changed(self) -> None:
        """The isolated networks of all hosts have changed."""
        if self._lease is not None:
            self._request_reconcile()

    def _request_reconcile(self) -> None:
        self._changes += 1
        self._rechecks.request(self._reconcile)

    async def _reconcile(self) -> float | None:
        """Reconcile the networks, and then the containers: repairs need the networks' routes, and
        ``_read_containers`` their local names."""
        # Unknown networks have lost their record. If this pass recovers one, check the containers again.
        changes, unknown = self._changes, self._networks.unknown()
        await self._listen()
        pause = await self._reconciler.reconcile(self._containers.addresses.default_subnet)
        # Networks can also use the driver under its second name, --plugin-name, which needs its own file.
        for second_name in {network.driver for network in self._reconciler.listed} - {DRIVER}:
            fail_fast_file.write(second_name)
        # Becoming the default gateway is slow, and users may wait for a network, so networks go first.
        await self._driver.route()
        await self._driver.apply_recovered_records()
        self._has_reconciled.set()
        has_changed = changes != self._changes_seen or unknown != self._networks.unknown()
        if has_changed or self.repair.has_intents:  # a container waits for its reconnection
            self._changes_seen = changes
            self._rechecks.request(self._read_containers)
            self._rechecks.request(self.repair.survey)
        return pause

    async def _read_containers(self) -> None:
        """Advertise the needed networks, and free the chosen addresses of containers that no longer exist."""
        idle = set(self._ipam.idle)  # a copy: the list of containers says nothing about later releases
        # Freeing idle addresses takes the list of all containers. Finding the needed networks takes only a
        # part of it, and only if the cluster has isolated networks.
        if self._isolated and self._isolated.networks.channel.live and self._has_reconciled.is_set():
            containers = await self._isolated.lifecycle.read_needs(list_all=bool(idle))
        else:
            containers = await self._engine.containers() if idle else []
        attachments = (each for summary in containers for each in summary.networks.values())
        fixed = {attachment.fixed_address for attachment in attachments}  # from --ip
        idle = {address for address in idle if str(address) not in fixed}
        # An address only seems idle if its container was starting when the daemon started.
        if any(map(self._containers.endpoints.with_address, idle)):
            idle -= {endpoint.addresses[0].ip for endpoint in await self._driver.running()}
        self._ipam.free_idle(idle)
        await asyncio.sleep(len(containers) * LIST_PAUSE)

    async def _remove_leftovers(self) -> float:
        """A container that starts during the check may lose its names, so they are restored afterwards."""
        pause = await self._leftovers.remove()
        await self._adopt_running()
        return pause

    async def _adopt_running(self) -> None:
        """Give running containers the allocations and names that they lack, as after our state was lost."""
        running = await self._driver.running()
        self._leftovers.claim(running)
        await self._names.repair([endpoint.addresses[0].ip for endpoint in running])

    def _endpoint_changed(self, change: Change) -> None:
        before, after = change.before, change.after
        # After its last endpoint is gone, this host may no longer need an isolated network.
        if before and before.network.isolated and not self._containers.endpoints.is_used(before.network.id):
            self._rechecks.request(self._read_containers)
        if after is None or after.engine != DOCKER_NETWORK:
            return
        if before is None and after.network.isolated and self._isolated is not None:
            self._isolated.lifecycle.needs.add(after.network.id)
        if not after.index:  # the interface was removed, which Docker does not notice
            self._request_reconcile()
        elif before is not None and before.lacks_network and not after.lacks_network:  # it was recovered
            self._rechecks.request(self._adopt_running)

    def _has_network(self, name: str) -> bool:
        return any(network.name == name for network in self._reconciler.listed)

    def problems(self) -> list[Problem]:
        """What keeps Docker containers from joining networks."""
        problems = self._isolated.problems() if self._isolated is not None else []
        problems += self._reconciler.status.problems() + self.repair.problems()
        problems += self._gwbridge.problems()
        if self._options.no_dns:
            problems += second_addresses(self._networks, self._driver.endpoints())
        listed = self._reconciler.listed
        problems += stray_containers(listed, self._networks, self._driver.endpoints())
        return problems + shared_projects(listed, self._networks) + ignored_options(listed)

    def unapplied(self) -> list[Unapplied]:
        """The options of networks and containers that have no effect."""
        found: list[Unapplied] = []
        for network in self._reconciler.listed:
            if (record := self._networks.find(network.id)) is not None:
                found += unapplied_options.of_network(network, is_isolated=record.scope is not Scope.SHARED)
        inventory = self._containers.inventory
        dynamic = filter(self._ipam.is_dynamic, self._driver.endpoints())
        found += unapplied_options.of_ip_ranges(dynamic, inventory)
        return [*sorted(found), *unapplied_options.of_containers(inventory)]

    async def how_to_join(self, container: str, network: str) -> str:
        """The next command that a user must run to connect a container to a network. Raises UserError.

        An empty ``network`` is the shared network. Docker cannot connect a container to two networks with
        overlapping subnets, so the command may first disconnect it from another network.
        """
        renamed = self._isolated.renamed() if self._isolated is not None else {}
        wanted = renamed.get(network, network) or self._options.plugin_name
        networks = {network.name: network for network in await list_networks(self._engine)}
        joined = (await self._engine.inspect(container)).networks
        for name in joined.keys() & (networks.keys() - {wanted}):
            if wanted in networks and networks[name].overlaps(networks[wanted]):
                return f"docker network disconnect {name} {container}"
        return f"docker network connect {wanted} {container}"

    def _container_subnets(self) -> list[IPv4Network]:
        whole = self._options.ipalloc_range
        networks = self._containers.networks.all()
        return [] if whole is None else [whole, *(network.range for network in networks)]

    async def _remove_unused_networks(self) -> bool:
        """Remove the default network if it is unused, or all networks during a reset. Returns whether any
        remain: the responder must then stay, or Docker would wait for the driver again and again.
        """
        driver = self._options.plugin_name
        try:
            if self._is_leaving():
                return not await remove_all_networks(self._engine, driver)
            used = networks_of(await self._engine.containers())
            for network in await list_networks(self._engine, driver):
                if network.name == driver and network.id not in used:
                    await remove_network(self._engine, network.id)
            return bool(await list_networks(self._engine, driver))
        except EngineStopped:  # as in each shutdown
            return True
        except UserError as error:
            log.info("Docker keeps its tulle networks: %s", error)
            return True
