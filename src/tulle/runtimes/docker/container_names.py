"""The names and images of Docker containers, for ``status``, ``ps`` and the map."""

from collections.abc import Sequence

from tulle.runtimes.docker.client import Event, Summary


class ContainerNames:
    """A listener (see ``events``) that knows the name and the image of each container by its id."""

    def __init__(self) -> None:
        self.by_id: dict[str, str] = {}
        self.images: dict[str, str] = {}

    def on_event(self, event: Event) -> None:
        """A container was created, removed or renamed."""
        if event.kind != "container":
            return
        name, image = (event.actor.attributes.get(key, "") for key in ("name", "image"))
        if event.action == "destroy":
            self.by_id.pop(event.actor.id, None)
            self.images.pop(event.actor.id, None)
        elif name:
            self.by_id[event.actor.id] = name.lstrip("/")
            self.images[event.actor.id] = image

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """The complete list."""
        self.by_id = {summary.id: summary.names[0].lstrip("/") for summary in containers if summary.names}
        self.images = {summary.id: summary.image for summary in containers}
