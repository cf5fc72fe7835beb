"""Registers the DNS names of containers on Docker networks.

Docker does not pass names to drivers, so the engine is queried after each event. Names are stored under the
ident of their address and removed when it is freed.

The engine answers when it has connected the container, so its MAC address is corrected then, too.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Address

from tulle.core.containers import Containers
from tulle.core.containers.renumbering import renumber
from tulle.core.requests import NameRequest
from tulle.errors import UserError
from tulle.names.hostname import complete, is_under
from tulle.names.visible import UNHEALTHY
from tulle.networks.endpoints import Endpoint
from tulle.runtimes.docker.client import (
    DockerClient,
    EndpointSettings,
    EngineRefused,
    EngineUnreachable,
    Event,
    Inspected,
    Summary,
)
from tulle.runtimes.docker.plugin.ipam_driver import HOLDER, Ipam
from tulle.runtimes.docker.plugin.network_driver import port_of
from tulle.runtimes.docker.published_names import published_names
from tulle.runtimes.docker.rechecks import Rechecks

log = logging.getLogger(__name__)

_SHORT_ID = re.compile(r"[0-9a-f]{12}\Z")

PARALLEL = 8
"""Requests at the same time: the engine does not answer for a container while it starts that one."""


class EndpointNames:
    """Registers the names of containers as long as they have an address of ours. Listens to Docker's
    events."""

    def __init__(
        self,
        engine: DockerClient,
        containers: Containers,
        ipam: Ipam,
        zone_of: Callable[[str], str] = lambda _: "",
    ) -> None:
        """``zone_of`` returns the subdomain for the names of a network, by its id; empty: none."""
        self._containers, self._ports, self._names = containers, containers.ports, containers.names
        self._zone_of = zone_of
        self._engine = engine
        self._ipam = ipam
        self._limit = asyncio.Semaphore(PARALLEL)
        self._rechecks = Rechecks("the list of names of")
        self.containers: dict[str, str] = {}
        """Container ids by the ident of their address, also for idents without an address."""

    def on_event(self, event: Event) -> None:
        """A container was started, connected to a network or renamed, or its health changed.

        Its connection is reported before it runs, perhaps while nobody listened.
        """
        if event.kind == "network" and event.action == "connect":
            self._update([event.actor.attributes.get("container", "")])
        elif event.kind == "container" and event.action.startswith(("start", "rename", "health_status")):
            self._update([event.actor.id])

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """All containers may have changed."""
        self._update(summary.id for summary in containers if summary.alive)

    async def repair(self, used: Iterable[IPv4Address]) -> None:
        """Register the names of containers that use these addresses and have none, after a missed event.

        Remove names without an address: a container may end while its names are registered.
        """
        if not self._names.domain:
            return
        named = set(self._names.holders())
        users = set(filter(None, map(self._ipam.holder, used)))  # also those that wait for their address
        nameless = users - named
        held = users.union(self._ipam.held().values())
        for ident in named - held:
            if ident.startswith(HOLDER):
                await self._names.remove(NameRequest(ident, None))
        self.containers = {
            ident: endpoint_id for ident, endpoint_id in self.containers.items() if ident in held
        }
        known = nameless & self.containers.keys()
        self._update(self.containers[ident] for ident in known)
        if known != nameless:
            try:
                self.on_resync(await self._engine.containers())
            except EngineUnreachable as error:
                log.debug("%d names are missing: %s", len(nameless), error)

    async def stop(self) -> None:
        """Stop all requests."""
        await self._rechecks.stop()

    def _update(self, containers: Iterable[str]) -> None:
        for container in filter(None, containers):
            self._rechecks.request(self._register, container)

    async def _register(self, container: str) -> None:
        try:
            async with self._limit:
                found = await self._engine.inspect(container)
                published = await published_names(self._engine, found)
        except EngineRefused as error:
            log.debug("names of %s: %s", container[:12], error)
            return
        for place in (found.network_settings.networks or {}).values():
            await renumber(self._containers, filter(None, [self._endpoint(place)]))
            known = self._endpoint(place)
            await self._correct_mac(place, known)
            address = IPv4Address(place.address) if place.address else None
            ident = self._ipam.holder(address) if address is not None else None
            if ident is not None and address is not None:
                self.containers[ident] = container
                entrance = [] if known is not None and known.network.internal else published
                if self._names.domain:
                    await self._set(ident, address, self._names_in_zone(found, place, entrance))
                if entrance:  # one way into each container is enough
                    published = []

    def _endpoint(self, place: EndpointSettings) -> Endpoint | None:
        return self._ports.endpoints.at(port_of(place.endpoint)) if place.endpoint else None

    async def _correct_mac(self, place: EndpointSettings, known: Endpoint | None) -> None:
        """Replace the MAC address that Docker has set in a container because a former one had it."""
        if known is None or place.mac in ("", known.mac):
            return
        async with self._ports.locked(known.port) as endpoint:
            try:
                if endpoint is not None:
                    await self._ports.change_mac(endpoint, endpoint.mac)
            except OSError as error:
                log.debug("the container at %s has ended: %s", known.port, error)

    def _names_in_zone(
        self, found: Inspected, place: EndpointSettings, published: Sequence[str]
    ) -> list[str]:
        """The names of a container on one network, in the subdomain of that network."""
        domain = self._names.domain
        zone = self._zone_of(place.network_id)
        inside = f"{zone}.{domain}" if zone else domain
        names = [
            *names_of(found, place, inside),
            *(self._names.queued(f"{name}.{inside}") for name in published),
        ]
        if zone or not found.ready:
            names = [name if "." in name else f"{name}.{inside}" for name in names]
        return names if found.ready else [f"{UNHEALTHY}.{name}" for name in names]

    async def _set(self, ident: str, address: IPv4Address, names: Sequence[str]) -> None:
        """Replace the names of an address. Those that stay are never removed."""
        wanted = set[str]()
        for name in names:
            if not self._ipam.is_used(address, ident):  # the container can end while a name is saved
                return
            try:
                wanted.add(complete(name, self._names.domain).lower())
                await self._names.add(ident, name, [address])
            except UserError as error:
                log.info("the container %s does not get the DNS name %s: %s", names[0], name, error)
        for name, there in self._names.records_of(ident):
            if there == address and name.lower() not in wanted:
                await self._names.remove(NameRequest(ident, name, (address,)))


def names_of(found: Inspected, place: EndpointSettings, domain: str) -> list[str]:
    """The names of a container: its name, its aliases on the network, and its host name if a user chose one.

    Names and aliases are in our ``domain``, also with dots.
    """
    names = [found.name.lstrip("/")]
    names += [alias for alias in place.aliases or () if not _SHORT_ID.match(alias)]
    names = [f"{name}.{domain}" if "." in name and not is_under(name, domain) else name for name in names]
    if found.config.hostname and not _SHORT_ID.match(found.config.hostname):
        names.append(".".join(filter(None, [found.config.hostname, found.config.domainname])))
    return list(dict.fromkeys(names))
