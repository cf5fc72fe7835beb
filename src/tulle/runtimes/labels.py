"""The labels of a container, in any engine: see ``runtimes.docker.labels`` and ``runtimes.podman.labels``.

Engines add the labels of the image to those of the container. Those do not count: whoever pulls an image must
not open a port with it.
"""

import logging
from collections.abc import Iterable, Mapping

import msgspec

from tulle.errors import UserError
from tulle.resources.ingress import LABEL, names_for

log = logging.getLogger(__name__)

_SERVICES = {"com.docker.compose.": "service", "com.docker.swarm.": "service.name"}
"""The labels of programs that start containers, and the one with the name that all replicas have."""
_PROJECT = "com.docker.compose.project"


class Labels(msgspec.Struct, frozen=True):
    """``every``: the labels that the engine shows. ``own``: those of them that were asked for by their
    prefix, if whoever started the container has set them. With these come ``service``, the name that all
    replicas of the container have, and its ``project``; "" if it has none."""

    every: Mapping[str, str] = msgspec.field(default_factory=dict)
    own: Mapping[str, str] = msgspec.field(default_factory=dict)
    service: str = ""
    project: str = ""

    @classmethod
    def of(cls, every: Mapping[str, str], of_image: Iterable[tuple[str, str]], prefix: str) -> "Labels":
        """A label with the same value as in the image counts as that of the image.

        Compose also writes the service into the images that it builds. So that counts if any of its
        labels does.
        """
        inherited = set(map(_comparable, of_image))
        started = dict(label for label in every.items() if _comparable(label) not in inherited)
        programs = [service for service in _SERVICES if any(key.startswith(service) for key in started)]
        service = next(filter(None, (every.get(program + _SERVICES[program]) for program in programs)), "")
        own = {key: value for key, value in started.items() if key.startswith(prefix)}
        return cls(
            every, own, service, every.get(_PROJECT, "") if _PROJECT.startswith(tuple(programs)) else ""
        )

    def published_names(self, container: str) -> list[str]:
        """The further DNS names with which the container of this name publishes ports: see
        ``resources.ingress``. None if its label cannot be used, which is logged."""
        if not self.every.get(LABEL, "").strip():
            return []
        try:
            if LABEL not in self.own:
                raise UserError(
                    "it is that of the image, which does not count; `tulle publish` opens ports, too"
                )
            return names_for(self.own[LABEL], self.service or container)
        except UserError as error:
            log.warning("the container %s publishes no port: its label %s: %s", container, LABEL, error)
            return []


def _comparable(label: tuple[str, str]) -> tuple[bytes, ...]:
    """Only ASCII: engines replace invalid characters in their own ways."""
    return tuple(text.encode("ascii", "ignore") for text in label)
