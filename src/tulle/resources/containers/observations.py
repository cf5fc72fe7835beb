"""What a host sees of one project: the input from which ``claim_plan`` decides its claims.

A second copy is a container that runs although another host owns its data. ``features/claims`` cuts it off,
so that it loses its DNS names, published ports and connections. "0.16" is that release of tulle.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from enum import Enum, auto

import msgspec

from tulle.mesh.peername import PeerName
from tulle.resources.containers.record import Location, Volume


class Access(Enum):
    """How a container uses a mount."""

    WRITES = auto()
    """The container keeps data there."""
    READS = auto()
    SCRATCH = auto()
    """The container writes what each host may have for itself, such as logs or a replica's data."""


class Mount(msgspec.Struct, frozen=True, kw_only=True):
    """A volume on this host. ``source`` is its directory, or "" for a data store's container."""

    volume: Volume
    source: str = ""
    access: Access = Access.WRITES
    has_files: bool = False
    is_new: bool = False
    """Compose has just created it, so its files can only come from the image."""


class LocalContainer(msgspec.Struct, frozen=True, kw_only=True):
    """A container of the project on this host.

    ``subject`` is the subject of its claim: the service, and any ``container_name`` and ``hostname``.
    """

    id: str
    subject: str
    mounts: tuple[Mount, ...] = ()
    anonymous_sources: frozenset[str] = frozenset()
    """The directories of all anonymous volumes that it mounts, even those that are not among ``mounts``."""
    directory: str = ""
    """The directory of its project, if the project has a generic name such as "app"; otherwise "". Unrelated
    projects may share such a name, so hosts claim it."""
    is_one_off: bool = False
    """It comes from ``compose run``, or runs a Compose hook."""
    is_replicated: bool = False
    """A label says that its service has separate data on each host."""
    has_older_data: bool = False
    """One of its named volumes had files before the container was created."""
    has_run: bool = False
    runs: bool = False
    """It runs, or has run since the last plan."""
    uses_tulle: bool = True
    """It has a tulle network. Other containers neither claim their data nor are cut off."""
    is_found: bool = False
    """It started before this daemon, so possibly outside of this cluster."""
    is_tolerated: bool = False
    """It already ran under 0.16, which saw no data in it. So it is not cut off, even if another host owns its
    data."""
    is_removed: bool = False
    """It was removed since the last plan."""

    @property
    def service(self) -> str:
        return self.subject.partition(" ")[0]

    @property
    def written(self) -> list[Mount]:
        return [mount for mount in self.mounts if mount.access is Access.WRITES]

    def with_borrowed(self, siblings: Iterable[LocalContainer]) -> LocalContainer:
        """The container as a reader of the anonymous volumes that it shares with other services.

        Compose's ``volumes_from`` shares them. An anonymous volume has another name on each host, so it is
        claimed under the service that writes to it. That service's mount is found among the ``siblings``, the
        project's containers on this host, and is added to the result with the access READS.
        """
        borrowed = [
            msgspec.structs.replace(mount, access=Access.READS)
            for sibling in (siblings if self.anonymous_sources else ())
            for mount in sibling.written
            if mount.source in self.anonymous_sources and sibling.service != self.service
        ]
        return msgspec.structs.replace(self, mounts=(*self.mounts, *borrowed)) if borrowed else self


class Directory(msgspec.Struct, frozen=True):
    """A directory that exists on this host."""

    location: Location
    has_files: bool


class Observations(msgspec.Struct, frozen=True, kw_only=True):
    """One host's view of one project, at one moment."""

    host: PeerName
    project: str
    is_ephemeral: bool = False
    members: Set[PeerName]
    """The hosts that gossip their containers and claims, reachable or not."""
    connected: Set[PeerName] = frozenset()
    """Those hosts with claims on the project that are reachable."""
    has_contact: bool = True
    """Whether this host is in a cluster with other hosts."""
    containers: Sequence[LocalContainer] = ()
    knows_all_containers: bool = True
    """False while the mounts of a new container are still unknown: it may use a claimed anonymous volume."""
    volumes: Sequence[Mount] = ()
    """The project's named volumes, including those without a container."""
    directories: Mapping[str, Directory] = {}
    """By path: the directories of the mounts and of the claims that exist on this host."""
    deleted: Set[Location] = frozenset()
    """The locations that are known to be gone. A directory on an unmounted disk is only missing."""
    same_containers: Set[PeerName] = frozenset()
    """The other peer IDs whose records have one of ``containers``: a clone, or this host's previous ID."""
    clones: Set[PeerName] = frozenset()
    """The other machines that are known to have the same directories as this host."""
    cut_off_elsewhere: Set[tuple[PeerName, str]] = frozenset()
    """The host and the service of each second copy on another host."""
