"""Reads the labels of Docker's containers."""

from urllib.parse import quote

from tulle.runtimes.docker.client import DockerClient, Image, Inspected
from tulle.runtimes.labels import Labels


async def read_labels(engine: DockerClient, container: Inspected, prefix: str) -> Labels:
    """The labels of a container. Its image is only asked for if one begins with ``prefix``.

    Raises EngineUnreachable and EngineRefused.
    """
    every = container.config.labels or {}
    if not any(key.startswith(prefix) for key in every):
        return Labels(every)
    image = await engine.get(f"/images/{quote(container.image, safe='')}/json", Image)
    of_image = (image.config.labels if image.config is not None else None) or {}
    return Labels.of(every, of_image.items(), prefix)
