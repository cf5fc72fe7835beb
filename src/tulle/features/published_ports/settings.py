"""Adds and removes the cluster settings behind ``tulle port add`` and ``tulle port rm``.

A setting (``PublishedPort``) forwards a port of all hosts to the containers with one DNS name. A container's
label can publish a port too. ``PortPlanner.services`` has the ports from both sources, but only the settings
can be changed here.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable

from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.features.published_ports.planner import PortPlanner
from tulle.features.published_ports.port_status import MAX_PORTS, Cause
from tulle.names.catalog import Catalog
from tulle.names.hostname import is_under
from tulle.resources.channel import ID_SIZE, PublishedPort, check
from tulle.resources.port_claims import name_of, port_of
from tulle.resources.port_forms import LABEL, Port, parts_outside
from tulle.resources.unapplied import Unapplied
from tulle.text import some_of


class PortSettings:
    """Checks and stores these settings. ``catch_up`` writes the published ports to this host's kernel."""

    def __init__(
        self, runner: NodeRunner, planner: PortPlanner, catch_up: Callable[[], Awaitable[bool]]
    ) -> None:
        self._runner, self._node, self._planner, self._catch_up = runner, runner.node, planner, catch_up

    async def add(self, wanted: PublishedPort) -> str:
        """Publish a port on all hosts. This replaces an earlier setting for the same port and name.

        This host's kernel has the port when this returns, unless ``status`` says why not. Raises UserError
        and StorageError.

        Returns "", or the reason why this host's own options keep the whole port or range closed. The setting
        is stored in both cases.
        """
        if self._node.names is None:
            raise UserError(
                "this host runs without DNS, and ports belong to names: publish it on another host"
            )
        check(wanted)
        self._check_name(name_of(wanted), self._node.names.domain)
        self._check_free(wanted)
        self._node.settings.add(secrets.token_bytes(ID_SIZE), wanted)
        port = port_of(wanted)
        for published_port in self._settings():  # remove the settings that the new one replaces
            if port_of(published_port).overlaps(port) and published_port != wanted:
                self._node.settings.remove(published_port)
        await self._runner.saved()
        await self._catch_up()
        if not self._planner.open_ports.has_address(port.address):
            return Cause.OTHER_ADDRESS.value
        open_parts = parts_outside(port, self._planner.open_ports.closed())
        return "" if open_parts else Cause.CLOSED.value

    def is_published(self, wanted: PublishedPort) -> bool:
        return wanted in self._settings()

    async def withdraw(self, port: Port) -> None:
        """Stop publishing a port on all hosts. Raises UserError and StorageError."""
        # Affinity is a field of ``Port``, but the user need not repeat it to remove the port.
        forms = port._replace(affinity=False), port._replace(affinity=True)
        found = [published for published in self._settings() if port_of(published) in forms]
        if not found:
            service = next(filter(None, map(self._planner.services().get, forms)), None)
            if service is None:
                raise UserError(f"port {port} is not published; {self._similar_to(port)}", 404)
            raise UserError(
                f"port {port} is published by the label {LABEL} of the container {service.name}:"
                " recreate the container without that label",
                409,
            )
        for published_port in found:
            self._node.settings.remove(published_port)
        await self._runner.saved()
        await self._catch_up()

    def _similar_to(self, port: Port) -> str:
        """Advice for a port that is not published, but may be with another address, protocol or range."""
        similar = [
            other
            for other in map(port_of, self._settings())
            if other._replace(protocol=port.protocol, address=port.address).overlaps(port)
        ]
        if not similar:
            return "`tulle port ls` lists those that are"
        return f"specify it as it was published: {some_of(sorted(map(str, similar)))}"

    def _settings(self) -> list[PublishedPort]:
        return self._node.settings.of_kind(PublishedPort)

    def _check_name(self, name: str, domain: str) -> None:
        """Raise UserError if ``name`` includes the domain, or is on an internal network.

        ``web.shop`` is on the network with the zone ``shop``, and ``web`` is on the shared network.
        """
        if is_under(name, domain):
            raise UserError(f"name the containers without the domain: {name[: -len(domain)]}")
        _, dot, zone = name.rpartition(".")
        is_internal = dot and self._planner.zones().get(zone)
        if is_internal:
            raise UserError(f"the network {zone} is internal: nobody outside reaches its containers")

    def _check_free(self, wanted: PublishedPort) -> None:
        """Raise UserError at the limit of ports, or if the port overlaps a published port.

        An overlap is allowed if both have the same name and the same port numbers.
        """
        port, published = port_of(wanted), self._planner.services()
        if port not in published and len(published) >= MAX_PORTS:
            raise UserError(f"{MAX_PORTS} ports are published, which is the limit; remove some first", 409)
        for other, service in published.items():
            if other.overlaps(port) and service.name != name_of(wanted):
                raise UserError(
                    f"port {other} of all hosts belongs to {service.name}: choose another port, or"
                    f" {self._how_to_free(other)} first",
                    409,
                )
            if other.overlaps(port) and other.numbers != port.numbers:
                raise UserError(f"port {other} overlaps it; {self._how_to_free(other)} first", 409)

    def _how_to_free(self, port: Port) -> str:
        if any(port_of(setting).overlaps(port) for setting in self._settings()):
            return f"run `tulle port rm {port}`"
        return f"recreate its containers without the label {LABEL}"


def without_containers(settings: Iterable[PublishedPort], catalog: Catalog, domain: str) -> list[Unapplied]:
    """The ports that `tulle port add` has given to a name that no container has, healthy or not."""
    found = []
    for setting in settings:
        name, port = name_of(setting), port_of(setting)
        if not catalog.named(f"{name}.{domain}"):
            reason = f"has no backend, because no running container is called {name}"
            remedy = "start one, or bring its host back if that is unreachable"
            if "." not in name:
                reason += " on the shared network"
                remedy += "; for another network, add the port with --network"
            remedy += f". Only if the port is no longer needed, run `tulle port rm {port}`"
            found.append(Unapplied(f"port {port}", reason, remedy))
    return found
