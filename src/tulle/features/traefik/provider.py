"""Collects the ``traefik.*`` labels of the containers on all hosts. These are asked only if Traefik asks."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.mesh.peername import PeerName
from tulle.names.visible import UNHEALTHY
from tulle.networks.container_reference import is_engine_id
from tulle.networks.mac_address import SHARED, network_of
from tulle.node.node import Node
from tulle.report.schema import ContainerReport
from tulle.resources.traefik import PREFIX, Labelled, Options, configuration, parse_labels
from tulle.runtimes.docker import labels as docker_labels
from tulle.runtimes.docker.client import DockerClient, EngineUnreachable
from tulle.runtimes.labels import Labels
from tulle.runtimes.podman import labels as podman_labels

log = logging.getLogger(__name__)

SUBJECT = "traefik"
TIMEOUT = 2.0
"""Seconds for the answers of other hosts. Traefik waits for five."""
FRESH = 1.0
"""Seconds for which these answers are used again."""


class Traefik:
    """Asks the others, and answers them. ``containers`` returns those of this host."""

    def __init__(
        self,
        node: Node,
        rpc: Rpc,
        containers: Callable[[], Awaitable[Sequence[ContainerReport]]],
        docker: DockerClient | None,
    ) -> None:
        self._node, self._rpc, self._containers, self._docker = node, rpc, containers, docker
        self._labels: dict[str, Labels] = {}
        """Of the containers here, by their id in the engine. They never change."""
        self._told: dict[PeerName, list[Labelled]] = {}
        """The last answer of each host. Its containers continue to serve while it has no daemon."""
        self._asking = asyncio.Lock()
        self._fresh_until = 0.0
        rpc.serve(SUBJECT, self._tell)

    async def configuration(self) -> Options:
        """The dynamic configuration. Raises UserError while it would be incomplete: Traefik keeps its last
        one then."""
        names = self._node.names
        if names is None:
            raise UserError("this host runs without DNS, so it does not reach containers", 404)
        if names.is_learning:
            raise UserError("the containers of the other hosts are not known yet; ask again soon", 503)
        async with self._asking:
            if time.monotonic() >= self._fresh_until:
                mesh = self._node.mesh
                await asyncio.gather(*map(self._ask, {mesh.self_name, *mesh.routes.unicast_all}))
                self._fresh_until = time.monotonic() + FRESH
        running = []
        for peer, told in self._told.items():
            for labelled in told:
                address = parse_ip_address(labelled.address)
                keys = names.directory.at(int(address)) if address is not None else ()
                if known := [key.hostname for key in keys if key.origin == peer]:
                    running.append((labelled, not any(name.startswith(f"{UNHEALTHY}.") for name in known)))
        return configuration(running)

    async def _ask(self, peer: PeerName) -> None:
        try:
            self._told[peer] = await self._rpc.call_for(peer, SUBJECT, None, list[Labelled], TIMEOUT)
        except UserError as error:
            log.debug("no new labels for Traefik: %s", error)

    async def _tell(self, _: Any) -> list[Labelled]:
        """The containers here that have such labels, and that hosts reach. Raises UserError."""
        shared = (
            container
            for container in await self._containers()
            if container.addresses and network_of(container.mac) == SHARED
        )
        rows = {container.engine_id or container.container: container for container in shared}
        self._labels = {ident: labels for ident, labels in self._labels.items() if ident in rows}
        found = []
        for ident, row in rows.items():
            labels = self._labels.get(ident) or await self._read(ident, row)
            if labels.own:
                address = row.addresses[0].partition("/")[0]
                service = labels.service and "-".join(filter(None, (labels.service, labels.project)))
                found.append(Labelled(service or row.name or ident[:12], address, dict(labels.own)))
        return found

    async def _read(self, ident: str, row: ContainerReport) -> Labels:
        labels = Labels()
        try:
            if row.engine_id:
                labels = await asyncio.to_thread(podman_labels.read_labels, ident, PREFIX)
            elif self._docker is not None and is_engine_id(ident):
                labels = await docker_labels.read_labels(
                    self._docker, await self._docker.inspect(ident), PREFIX
                )
        except EngineUnreachable:
            raise  # the others keep the last answer
        except UserError as error:
            log.debug("the labels of %s are not known: %s", ident[:12], error)
            return labels
        try:
            parse_labels(labels.own)
        except UserError as error:
            log.warning("Traefik gets none of the labels of %s: %s", row.name or ident[:12], error)
            labels = Labels()
        self._labels[ident] = labels
        return labels
