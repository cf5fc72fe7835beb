"""The rules of Podman's containers, from their label ``tulle.allow``. They are read before a container is
connected, so it is never open."""

import asyncio
import logging
from collections.abc import Iterable

from tulle.errors import UserError
from tulle.networks.container_reference import is_engine_id
from tulle.networks.endpoints import Endpoint
from tulle.resources.policy import LABEL
from tulle.runtimes.podman.labels import read_labels

log = logging.getLogger(__name__)

_NO_PREFIX = "\0"
"""No label begins with it, so the image is not read."""


class AllowLabel:
    """Containers also start if Podman's files cannot be read, because most have no rules."""

    def __init__(self, endpoints: Iterable[Endpoint]) -> None:
        self._endpoints = endpoints
        self._unread: dict[str, str] = {}
        """Why the labels of containers are not known."""

    async def read(self, ident: str) -> str | None:
        """The rules of the container with this id in its engine; None: it has none, or is not Podman's.

        Raises UserError if it has the label, but its image cannot be read.
        """
        if not is_engine_id(ident):
            return None
        self._unread.pop(ident, None)
        try:
            every = (await asyncio.to_thread(read_labels, ident, _NO_PREFIX)).every
        except UserError as error:
            log.warning("the container %s gets no rules: %s", ident[:12], error)
            running = {endpoint.engine_id for endpoint in self._endpoints}
            self._unread = {
                container_id: why for container_id, why in self._unread.items() if container_id in running
            }
            self._unread[ident] = str(error)
            return None
        if LABEL not in every:
            return None
        label = (await asyncio.to_thread(read_labels, ident, LABEL)).own.get(LABEL)
        if label is None:
            log.warning("the label %s of %s is that of its image, which does not count", LABEL, ident[:12])
        return label

    def problems(self) -> list[str]:
        """A line if running containers may lack their rules."""
        found = (
            [endpoint for endpoint in self._endpoints if endpoint.engine_id in self._unread]
            if self._unread
            else []
        )
        return [
            f"{endpoint.container.shown} has no rules even if it has the label {LABEL}, because"
            f" {self._unread[endpoint.engine_id]}; restart it, or set rules with `tulle allow`"
            for endpoint in found[:1]
        ]
