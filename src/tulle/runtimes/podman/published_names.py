"""Ports that containers of Podman publish on all hosts, by their label ``tulle.publish``."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence

from tulle.core.containers import Containers
from tulle.errors import UserError
from tulle.networks.endpoints import Change
from tulle.resources.ingress import LABEL
from tulle.runtimes.podman.labels import read_labels

log = logging.getLogger(__name__)


class PublishLabel:
    """Keeps the DNS names with which these containers publish ports: see ``resources.ingress``."""

    def __init__(
        self, containers: Containers, spawn: Callable[[Coroutine[object, object, None]], object]
    ) -> None:
        self._containers = containers
        self._spawn = spawn

    def changed(self, change: Change) -> None:
        """A container was connected, disconnected or renamed."""
        for endpoint in change.endpoints[-1:] if self._containers.names.domain else ():
            if in_engine := endpoint.engine_id:
                self._spawn(self._update(endpoint.container.id, in_engine))

    async def _update(self, ident: str, in_engine: str) -> None:
        async with self._containers.ports.locks.of(ident):
            there = self._containers.endpoints.of(ident)
            try:
                if there:
                    labels = await asyncio.to_thread(read_labels, in_engine, LABEL)
                    self._set(ident, labels.published_names(there[0].container.name))
            except UserError as error:
                log.warning("the container %s publishes no port: %s", there[0].container.shown, error)

    def _set(self, ident: str, published: Sequence[str]) -> None:
        """One way into a container is enough: its first network in the alphabet, as on all other hosts."""
        names, networks = self._containers.names, self._containers.networks
        ways = [
            endpoint for endpoint in self._containers.endpoints.of(ident) if not endpoint.network.internal
        ]
        if not ways:
            names.publish(ident, (), ())
            return
        way = min(ways, key=lambda endpoint: endpoint.network.name)
        zone = (networks.zone(way.network) or f".{names.domain}").rstrip(".")
        names.publish(ident, [f"{dns_name}{zone}." for dns_name in published], [way.addresses[0].ip])
