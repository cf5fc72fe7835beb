"""Ports that containers of Docker publish on all hosts, by their label ``tulle.publish``."""

import logging

from tulle.resources.ingress import LABEL
from tulle.runtimes.docker.client import DockerClient, EngineRefused, Inspected
from tulle.runtimes.docker.labels import read_labels

log = logging.getLogger(__name__)


async def published_names(engine: DockerClient, container: Inspected) -> list[str]:
    """See ``Labels.published_names``. Raises EngineUnreachable."""
    name = container.name.lstrip("/")
    try:
        return (await read_labels(engine, container, LABEL)).published_names(name)
    except EngineRefused as error:
        log.warning("the container %s publishes no port: its image cannot be read: %s", name, error)
        return []
