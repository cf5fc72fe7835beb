"""Connects the containers of another engine, which says when they start and end."""

from tulle.core.containers import Containers
from tulle.core.requests import AttachRequest
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import Engine

BOXES = Engine("boxes")
"""Belongs into ``ENGINES``, so that the next daemon recognizes its containers."""


class Boxes:
    def __init__(self, containers: Containers) -> None:
        self._containers = containers

    async def started(self, namespace: str, name: str) -> list[str]:
        """Connect the container with this network namespace; returns its addresses."""
        container = parse_container(namespace)  # for example /run/netns/box-1234
        request = AttachRequest(container, engine=BOXES, interface="eth0", names=(name,))
        return [str(address) for address in await self._containers.attach(request)]

    async def ended(self, namespace: str) -> None:
        for endpoint in self._containers.endpoints.of(parse_container(namespace).id):
            await self._containers.disconnect(endpoint)
