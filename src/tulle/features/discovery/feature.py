"""Applies readiness to names, and gives one-off containers the identity of their service."""

import logging

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.errors import UserError
from tulle.features.discovery.replicas import unintended_replicas
from tulle.names.hostname import ONE_OFF, is_hostname, wire_form
from tulle.names.visible import UNHEALTHY
from tulle.networks.endpoints import Change, Endpoint
from tulle.resources.unapplied import Unapplied

log = logging.getLogger(__name__)


class Discovery(Feature):
    def __init__(self, core: Core) -> None:
        self._containers, self._inventory, self._names = core.containers, core.inventory, core.names
        self._node = core.runner.node

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if after is not None and after.runs and self._names.domain:
            self._names.refresh(after.attachment_id)  # the driver does that for Docker's networks
            self._name_one_off(after)

    def endpoint_changed(self, change: Change) -> None:
        container = self._inventory.of(change.after) if change.after is not None else None
        if container is not None and container.runs and self._names.domain:
            self._name_one_off(container)

    def unapplied(self) -> list[Unapplied]:
        return [
            item
            for container in self._inventory.active()
            for item in unintended_replicas(
                container, self._inventory.endpoints_of(container), self._elsewhere
            )
        ]

    def _name_one_off(self, container: ContainerInfo) -> None:
        """Rules that allow ``web`` also look for ``_oneoff.web``, which no client asks for."""
        for endpoint in self._inventory.endpoints_of(container) if container.labels.one_off else ():
            holder = self._containers.name_holder(endpoint)
            name = self._containers.full_name(f"{ONE_OFF}.{container.labels.service}", endpoint)
            try:
                if holder:
                    self._names.put(holder, name, [address.ip for address in endpoint.addresses])
            except UserError as error:
                log.warning("policy does not know %s as its service: %s", container.shown, error)

    def _elsewhere(self, name: str, endpoint: Endpoint) -> set[str]:
        """The other hosts that have a container with this name on the network of an endpoint."""
        names, mesh = self._node.names, self._node.mesh
        full = self._containers.full_name(name, endpoint)
        if names is None or not is_hostname(full):
            return set()
        keys = [
            key for form in (full, f"{UNHEALTHY}.{full}") for key in names.directory.named(wire_form(form))
        ]
        return {
            mesh.nickname(key.origin) or mesh.label(key.origin)
            for key in keys
            if key.origin != mesh.self_name
        }
