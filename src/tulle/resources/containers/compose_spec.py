"""What ``tulle project up`` and ``tulle project move`` exchange with their daemon."""

import msgspec

from tulle.resources.containers.observations import Access
from tulle.resources.containers.record import Volume


class MountSpec(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A volume or bind mount of a service. ``target`` is the path in the container.

    ``source`` is the path on the host, and ``volume`` the volume's name. An anonymous volume has neither.
    ``driver`` and ``options`` belong to a named volume.
    """

    target: str
    source: str = ""
    volume: str = ""
    read_only: bool = False
    driver: str = ""
    options: dict[str, str] = {}


class ServiceSpec(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The part of a service in ``docker compose config`` that decides where it runs.

    ``labels`` are only tulle's. ``attached_to``: the services whose namespaces or volumes it uses. ``jobs``:
    the services that must have finished before it starts.
    """

    name: str
    image: str = ""
    labels: dict[str, str] = {}
    mounts: list[MountSpec] = []
    attached_to: list[str] = []
    jobs: list[str] = []


class PlacementBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /services/placement, which asks on which hosts a project's services should run.

    ``directory``: the Compose project's directory. ``named``: the services on the command line. Without
    ``preview``, the daemon remembers the new services that it places here, so that ``status`` can report it
    if another host starts them too.
    """

    project: str
    directory: str = ""
    services: list[ServiceSpec]
    named: list[str] = []
    preview: bool = False


class MountedData(msgspec.Struct, frozen=True):
    """Local data that a container mounts. ``source`` is its directory. ``is_foreign``: another host owns it.

    ``is_written``: the container keeps data there. If neither that nor ``is_read_only`` is set, it writes
    only what each host may have for itself, such as logs (``Access.SCRATCH``).
    """

    volume: Volume
    source: str
    is_written: bool
    is_read_only: bool
    is_foreign: bool = False

    @classmethod
    def of(cls, volume: Volume, source: str, access: Access, is_foreign: bool = False) -> MountedData:
        return cls(volume, source, access is Access.WRITES, access is Access.READS, is_foreign)


class Member(msgspec.Struct, frozen=True):
    """A container on this host that must move together with a service.

    ``is_replicated``: its label ``tulle.replicated`` says that its service is meant to run on several hosts.
    """

    id: str
    service: str
    mounts: list[MountedData]
    is_replicated: bool = False


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """The response to GET /services/group. ``peer`` and ``host`` identify the responding host.

    ``connected``: the peer IDs of the connected hosts. ``members``: the containers that must move together.
    ``owners``: for each of the project's services with data, the peer ID of the host that owns the data.
    """

    peer: str
    host: str
    is_ephemeral: bool
    connected: list[str]
    members: list[Member]
    owners: dict[str, str]
