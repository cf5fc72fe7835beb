"""Clients that resolve each name only once, as nginx does. They may fail, but never reach another service."""

import asyncio
from typing import NamedTuple

from stress.operations import probes
from stress.operations.containers import Container, Network
from stress.operations.history import INSTALLED
from stress.operations.model import Model
from stress.operations.workloads import CONTAINER_NAMES


class _Lookup(NamedTuple):
    """``endpoint`` identifies a client until it restarts. Podman has no endpoint IDs, hence the PID."""

    pid: int
    endpoint: str
    network: Network
    name: str


class StaleClients:
    """Each container is such a client for its neighbours' services and container names.

    ``is_strict``: no network may keep Docker's allocator, even if ``status`` reports that."""

    def __init__(self, model: Model, is_strict: bool = False) -> None:
        self._model, self._is_strict = model, is_strict
        self._answers: dict[_Lookup, dict[str, Container]] = {}
        """The first answer to each lookup: its addresses, and the containers that had them."""

    async def resolve_new_names(self) -> None:
        """Call this after all checks have passed, so that the answers are current."""
        if INSTALLED in self._model.cluster.variants:
            return  # its hosts run the previous release, or lose their reservations when they leave
        servers = [server for server in self._model.connected if _reserves_addresses(server)]
        await asyncio.gather(
            *(
                self._resolve(client, network, server.service or server.name, servers)
                for client in self._model.connected
                for server in servers
                for network in client.endpoints.keys() & server.endpoints.keys()
                if server is not client
            )
        )

    async def _resolve(
        self, client: Container, network: Network, name: str, servers: list[Container]
    ) -> None:
        lookup = _Lookup(client.pid, client.endpoints[network].id, network, name)
        if lookup in self._answers:
            return
        answer = await probes.resolve(client.namespace, client.resolver, name) or ()
        holders = {
            server.endpoints[network].address: server for server in servers if network in server.endpoints
        }
        if found := {address: holders[address] for address in answer if address in holders}:
            self._answers[lookup] = found

    async def wrong_replies(self) -> list[str]:
        """Call this after all checks have passed, so that new containers are reachable."""
        clients = {
            (client.pid, endpoint.id, network): client
            for client in self._model.connected
            for network, endpoint in client.endpoints.items()
        }
        self._answers = {lookup: found for lookup, found in self._answers.items() if lookup[:3] in clients}
        results = await asyncio.gather(
            *(
                self._check(clients[lookup[:3]], lookup, address, server)
                for lookup, answer in self._answers.items()
                for address, server in answer.items()
            )
        )
        return list(filter(None, results))

    async def _check(self, client: Container, lookup: _Lookup, address: str, server: Container) -> str:
        network = lookup.network
        holders = (other for other in self._model.connected if network in other.endpoints)
        is_moved = any(
            other.endpoints[network].address == address and other.id != server.id for other in holders
        )
        other = self._model.by_id.get(await probes.responder(client.namespace, address, expected=is_moved))
        if other is None or other.id == server.id or self._is_same_service(other, server):
            return ""
        if address in other.fixed_addresses.values() or address in self._model.requested_addresses:
            return ""  # an operator has given it this address
        if not self._is_strict and await asyncio.to_thread(self._is_announced, server.host):
            return ""
        self._answers.pop(lookup, None)
        return f"{client} has {address} for {server} on {network.name}, and reached {other}"

    def _is_announced(self, host: str) -> bool:
        """Whether the host's ``status`` says that Docker chooses its addresses."""
        cluster = self._model.cluster
        return host not in cluster.without_daemon and "addresses-unstable" in cluster.problems(host)

    def _is_same_service(self, one: Container, other: Container) -> bool:
        if one.service or other.service:
            return (one.project, one.service) == (other.project, other.service)
        # Either may have been renamed.
        return not (self._model.past_names[one.id] & self._model.past_names[other.id]).isdisjoint(
            CONTAINER_NAMES
        )


def _reserves_addresses(container: Container) -> bool:
    """docs/reference/docker.md#addresses-after-restarts-and-updates."""
    return not container.is_podman and not container.is_auto_removed
