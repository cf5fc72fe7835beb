"""Disconnects the containers that Podman has removed from a network while tulle's daemon was down. Podman's
teardown calls succeed even if no daemon gets them.

To connect a container, Podman first adds the network to the container's list, then calls the plugin, and then
stores the addresses (``NetworkConnect`` in Podman 5.8's libpod/networking_common.go). So a missing address
alone does not make an endpoint stale. An endpoint stays in either of two cases:

- Podman has stored its address.
- Podman lists its network, and the container's namespace is still mounted.

The mount is checked because the kernel does not report every exit. Another container that shares the
namespace of an exited container keeps that namespace alive, and with it the veth.

An ``Attachment`` is the stored record of an endpoint. ``kind.routed`` marks those of the CNI and netavark
plugins. For these, ``container.id`` stands for the network namespace, and ``runtime_id`` is Podman's ID of
the container.
"""

import asyncio
import logging

from tulle.core.containers import Containers
from tulle.core.containers.attachments import Attachment, network_key
from tulle.core.containers.inventory import Runtime
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import uncancelled
from tulle.networks.network import Network
from tulle.runtimes.engine_files import copy_suffix, second_name
from tulle.runtimes.podman.database import READ_ERRORS, State
from tulle.runtimes.podman.inventory import POLL, PodmanInventory, unreadable

log = logging.getLogger(__name__)


class StaleEndpoints:
    """``shared`` is the name of the shared network in Podman."""

    def __init__(self, containers: Containers, podman: PodmanInventory, shared: str) -> None:
        self._containers, self._podman, self._shared = containers, podman, shared
        self.check = Check("the list of Podman's endpoints", self._reconcile)
        podman.listeners.append(self.check.request)

    async def _reconcile(self) -> float | None:
        """Check each endpoint whose address was missing at the last poll of Podman's database. Returns the
        seconds until a retry, if one is needed.

        That poll may be older than the endpoint, so the database is read again before anything is removed.
        """
        polled = {config.id: state for config, state in self._podman.running()}
        retry = None
        for record in filter(self._is_podman, self._containers.attachments):
            if self._podman.is_connecting(record.runtime_id):
                retry = POLL  # waiting for its lock would delay all other starts
            elif not polled.get(record.runtime_id, State()).has_any(record.addresses):
                namespace = record.container.id
                async with self._containers.veths.locks.of(namespace):
                    await self._reconcile_namespace(namespace)
                    if not self._containers.attachments.of(namespace):
                        self._podman.remove_if_disconnected(record.runtime_id)
        return retry

    async def _reconcile_namespace(self, namespace: str) -> None:
        """Remove the endpoints in one network namespace that Podman no longer has. The caller holds the
        namespace's lock, so no endpoint is being set up there while the database is read.
        """
        records = [record for record in self._containers.attachments.of(namespace) if record.kind.routed]
        if not records:
            return
        try:
            # ``listed``: the names of the container's networks; None if they are unknown.
            state, listed = await asyncio.to_thread(self._podman.read_networks, records[0])
        except READ_ERRORS as error:
            raise UserError(unreadable(error)) from error
        without_address = [record for record in records if not state.has_any(record.addresses)]
        # If Podman has none of the addresses, the whole container may have exited. ``end_if_gone`` cleans up
        # if its namespace no longer exists.
        if without_address == records:
            has_ended = await uncancelled(self._containers.end_if_gone(namespace))
            if has_ended:
                return
        for record in without_address:
            network = self._network_of(record)
            if listed is not None and network is not None and not self._is_listed(record, network, listed):
                log.info("Podman has disconnected %s from %s", record.container.shown, self._name(network))
                await uncancelled(self._containers.withdraw(namespace, network, record.addresses))

    def _is_podman(self, record: Attachment) -> bool:
        container = self._containers.inventory.get(record.runtime_id)
        return record.kind.routed and container is not None and container.runtime is Runtime.PODMAN

    def _network_of(self, record: Attachment) -> Network | None:
        """The network of a record; None if it is unknown. The endpoints are searched first, because they
        still have a network that was replaced or removed.
        """
        for endpoint in self._containers.endpoints.of(record.container.id):
            if network_key(endpoint.network) == record.network:
                return endpoint.network
        try:
            return self._containers.networks.with_id(record.network)
        except UserError:
            return None

    def _name(self, network: Network) -> str:
        return network.name if network.isolated else self._shared

    def _is_listed(self, record: Attachment, network: Network, listed: set[str]) -> bool:
        """Whether an endpoint's network is among the names that Podman has ``listed`` for the container."""
        # The second name, such as ``shop.tulle``, is used if Podman has a local network ``shop``.
        own_names = self._name(network), second_name(self._name(network), self._shared)
        # The suffix marks an endpoint of a CNI configuration that a user has copied under another name.
        return any(
            name in own_names or record.plugin_attachment.endswith(copy_suffix(name)) for name in listed
        )
