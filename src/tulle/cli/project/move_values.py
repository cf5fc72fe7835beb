"""What the two hosts of a ``project move`` tell each other. Both run the same version of tulle.

The *source* is the host that has the project's data, and the target is the host that receives it.
"""

import msgspec

from tulle.cli.project.docker import Process
from tulle.resources.containers.compose_spec import MountSpec


class Item(msgspec.Struct, frozen=True, kw_only=True):
    """One thing to copy: a named ``volume`` with its ``labels``, or else a ``directory`` relative to the
    project. ``size`` is in bytes."""

    volume: str = ""
    directory: str = ""
    labels: dict[str, str] = {}
    size: int = 0

    @property
    def shown(self) -> str:
        return f"the volume {self.volume}" if self.volume else f"./{self.directory}"


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """Where a host has a Compose project. ``files`` and ``env_files`` are relative if they are inside it."""

    project: str
    directory: str
    files: list[str] = []
    env_files: list[str] = []


class Image(msgspec.Struct, frozen=True, kw_only=True):
    """A service's image on one host. ``id`` is empty if it is missing. ``content`` is its creation time and
    layers, which identify it even though containerd's image store has other IDs than the classic store."""

    name: str
    id: str = ""
    content: str = ""
    defaults: Process = Process()


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """A service as its container on the source has it, or as the Compose file on the target defines it.

    The ``source`` of a bind mount is relative if it is inside the project. ``label``: ``tulle.hosts``.
    ``is_active``: it runs on the source, or needs no further profile on the target.
    ``process`` may contain passwords, so its values are never shown.
    """

    image: Image
    mounts: list[MountSpec]
    is_active: bool
    process: Process
    label: str | None = None


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """What would leave the source.

    ``containers``: their names, for messages. ``items``: the data to copy. ``inputs``: the volumes with files
    that the services only read. These are not copied, so the target must have filled its own.
    ``ports``: the host ports that the containers publish through Docker, which close on the source.
    """

    location: Location
    services: dict[str, Service]
    containers: list[str]
    items: list[Item]
    inputs: list[str]
    ports: list[str]


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The target's project. ``warnings`` are Compose's, such as about a variable that is not set."""

    location: Location
    services: dict[str, Service]
    warnings: str


class Journal(msgspec.Struct, frozen=True):
    """Lets a repeated command finish an interrupted move. The source stores it once the copy is complete.

    ``source`` and ``target`` are the hosts' stamps from when both had the same data. A *stamp* is a text that
    changes whenever a container starts with the data, or a process writes to it (``MoveHost.stamp``).

    ``is_settled``: it is confirmed that the target has the latest data. The source's stamp was still
    unchanged after the source had learned that the target claims the data.
    """

    source: str
    target: str
    is_settled: bool = False
