"""The values that a host gossips about itself, its containers and its claims.

They are encoded as maps, and hosts pass on the bytes that they got. So add a new fact as a new field with a
default, which the previous release ignores. Beware of new members in an enum: the previous release cannot
decode a value that uses one, and ignores that whole value.

The field ``host`` is not encoded: the channel sets it when it reads a value. "0.16" is that release of tulle.
"""

from enum import StrEnum
from ipaddress import IPv4Address

import msgspec

from tulle.mesh.peername import UNKNOWN_PEER, PeerName
from tulle.names.hostname import is_truncated_id
from tulle.names.readiness import Reason
from tulle.names.short_names import container_name
from tulle.networks.zones import zone_of


class State(StrEnum):
    RUNNING = "running"
    STOPPED = "stopped"
    CREATED = "created"
    """A Compose container that has not run on tulle's networks yet. It only reserves its project's names."""


class BackendPort(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One port of the label ``tulle.publish``: all hosts forward ``port`` to ``target`` of the container."""

    port: str
    """As users write it, such as "443/tcp" or "127.0.0.1:8000-8010/udp"."""
    target: int
    place: int = 0
    """The position of its service in the queue for the port; 0 is first."""


class EndpointRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container on one network. Its names are relative to ``domain``, unless they end with a dot."""

    network: str = ""
    """The name of an isolated network; "" for the shared network."""
    addresses: tuple[str, ...] = ()
    """IPv4, without a prefix length."""
    has_ipv6: bool = False
    """It also has the IPv6 addresses that follow from ``addresses``."""
    holder: str = ""
    """The container ID in its DNS records; "" while it cannot have DNS records."""
    domain: str = ""
    """The DNS domain of its network, such as "shop.tulle.internal."; "" if its host has no DNS."""
    names: tuple[str, ...] = ()
    identities: tuple[str, ...] = ()
    """Further names by which allow rules know it. Clients cannot resolve them."""
    ports: tuple[BackendPort, ...] = ()
    is_backend: bool = False
    """A published port forwards to it, by its label or by ``tulle port add``."""

    def __post_init__(self) -> None:
        for address in self.addresses:
            IPv4Address(address)  # raises ValueError, so readers never get an invalid address

    @property
    def complete_names(self) -> list[str]:
        return [name if name.endswith(".") else f"{name}.{self.domain}" for name in self.names]

    @property
    def short_names(self) -> list[str]:
        """Its names as listings show them: with the network, but without the cluster's domain."""
        zone = f".{zone_of(self.network)}" if self.network else ""
        return [name[:-1] if name.endswith(".") else name + zone for name in self.names]


class ContainerRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container that uses tulle's networks. While it is stopped, it keeps its last ``endpoints``."""

    host: PeerName = UNKNOWN_PEER
    id: str
    """Its full ID in Docker or Podman. For other containers, the ID under which tulle has connected it."""
    name: str = ""
    image: str = ""
    runtime: str = ""
    """Either "docker" or "podman"; "" for other containers."""
    project: str = ""
    """Its Compose project or Nomad job."""
    service: str = ""
    """Its Compose service, or its group in a Nomad job."""
    aliases: tuple[str, ...] | None = None
    """Its further DNS names in its project. None without a project, and if 0.16 has written the record."""
    directory: str = ""
    """The directory of its Compose project on its host."""
    is_one_off: bool = False
    """It comes from ``compose run``, or runs a Compose hook."""
    state: State = State.RUNNING
    not_ready: Reason | None = None
    """Why it gets no new clients although it runs."""
    is_second_copy: bool = False
    """Another host has the data of its service, so it has no DNS names and no published ports."""
    is_single: bool = False
    """Its service is meant to run once: ``project up`` started it here as no other host seemed to have it."""
    volumes: tuple[str, ...] = ()
    """The named volumes that it mounts without keeping data in them. Volumes with data are in the claims."""
    endpoints: tuple[EndpointRecord, ...] = ()

    @property
    def runs(self) -> bool:
        return self.state is State.RUNNING

    @property
    def project_names(self) -> set[str]:
        """The DNS names that it reserves for its project, in lower case."""
        aliases = self.aliases
        if aliases is None:
            # 0.16 does not tell aliases from a host name. So take all its relative DNS names, except the
            # container's own name and those that look like a short container ID.
            names = {name for endpoint in self.endpoints for name in endpoint.names} - {self.name}
            aliases = tuple(
                name for name in names if not name.endswith(".") and not is_truncated_id(f"{name}.")
            )
        return {name.lower() for name in (self.service, *aliases) if name}

    @property
    def display_name(self) -> str:
        """Its name in its engine, or else its DNS name, or else its ID."""
        in_engine = "" if self.name in (self.id, self.id[:12]) else self.name
        return container_name(
            self.id, in_engine, [name for each in self.endpoints for name in each.short_names]
        )


class ClaimKind(StrEnum):
    """What a ``Claim`` states, and what its ``subject`` is."""

    DATA = "data"
    """The subject is a service with local data."""
    PROJECT = "project"
    """The project's name itself; there is no subject."""
    PORT = "port"
    """The subject is a published port, such as "443/tcp"."""
    UNCLAIMED = "unclaimed"
    """A *notice*: the subject is a volume with files that no host has claimed. A notice owns nothing, but
    keeps other hosts from starting first with an empty copy of the volume."""
    LATECOMER = "latecomer"
    """Like a notice, but another host had the volume first, so this claim blocks no host."""
    OUTDATED = "outdated"
    """The subject is a service whose ``volumes`` on this host have lost against another host's copy. Only a
    user's command puts them back into use."""
    LOST = "lost"
    """Replaces the claim in ``about``, whose host has left the cluster with the data or an outdated copy."""
    ENDED = "ended"
    """Cancels another host's claim in ``about``. Only that host can remove its claim, so this one stays until
    that host has learned of the cancellation."""


class Location(msgspec.Struct, frozen=True):
    """What is needed to recognize a directory later. ``mount_point`` is where its file system is mounted.

    ``fingerprint`` differs for a copy, and for a new directory at the same path; "" if it is not known.
    """

    path: str
    mount_point: str
    fingerprint: str


class Storage(StrEnum):
    NAMED = "named"
    DIRECTORY = "directory"
    CONTAINER = "container"
    """An anonymous volume, or the file system of a data store's container. It is lost with the container."""


class Volume(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A place where a project keeps data, as all hosts identify it."""

    storage: Storage
    key: str = ""
    """The name of a named volume, or else "SERVICE:TARGET". Empty for a directory that is only read."""
    path: str = ""
    """For a directory inside the project: its relative path, or "." for the project's root."""
    shown: str = ""
    """For messages, such as "the volume shop_data"."""
    locations: tuple[Location, ...] = ()
    """Where the data is on the claiming host; empty if that is not known."""
    is_awaited: bool = False
    """A user has moved the claim to the claiming host, where no container has used the volume yet."""

    def overlaps(self, other: Volume) -> bool:
        """Whether both are the same data. A directory, except the project root, includes those below it."""
        if self.key and self.key == other.key:
            return True
        ours, theirs = f"{self.path}/", f"{other.path}/"
        return bool(self.path and other.path) and (ours.startswith(theirs) or theirs.startswith(ours))


class Claim(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A host's statement that something belongs to a Compose project there. It outlasts the containers.

    ``claims.py`` decides between rival claims, first of all by the higher ``generation``. A first claim has
    generation 1. A takeover gets a higher generation than any that its host knows. A host that joins with its
    containers, or returns after its removal, claims with generation 0.
    """

    host: PeerName = UNKNOWN_PEER
    kind: ClaimKind
    project: str
    subject: str = ""
    generation: int = 1
    detail: str = ""
    """A text that depends on the kind, such as a mount or a directory. Messages may show it."""
    volumes: tuple[Volume, ...] | None = None
    """The data that it is about. None if 0.16 has written it, so read it with ``claims.volumes_of``."""
    locations: tuple[Location, ...] = ()
    """The directory of a project, or the locations of all ``volumes``."""
    mounts: tuple[str, ...] = ()
    """For 0.16: the keys of the ``volumes`` that outlast their container."""
    has_older_data: bool = False
    """A named volume had files before the container that made the claim, so it is not a new, empty copy."""
    tenure: int = 0
    """Grows with the time for which its service has run. It decides between otherwise equal claims."""
    is_shared: bool = False
    """Its service ran on several hosts under a release that allowed that. So the claim blocks only hosts
    that have no claim of their own."""
    is_upgraded: bool = False
    """It dates from 0.16, where services on different hosts could claim the same volume."""
    is_job: bool = False
    """Only one-off containers have run for it, so its service normally has no container."""
    is_confirmed: bool = False
    """A user has accepted this project name, so the claim outlasts the directory."""
    is_released: bool = False
    """On OUTDATED and ENDED: a user has given up the copy, and no other copy is known to have replaced it."""
    previous_host: PeerName = UNKNOWN_PEER
    """The peer ID under which the host made this claim, if the host has another ID now."""
    about: Claim | None = None
    """On LOST and ENDED: another claim, with its ``host``. ``detail`` has the name of that host."""

    @property
    def service(self) -> str:
        """The first word of ``subject``. Compose's ``container_name`` and ``hostname`` may follow there,
        which 0.16 compares."""
        return self.subject.partition(" ")[0]

    @property
    def key(self) -> tuple[ClaimKind, str, str]:
        """A host has at most one claim with each key."""
        return self.kind, self.project, self.subject


class HostRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Says that a host gossips its containers, even if it has none."""

    host: PeerName = UNKNOWN_PEER
    name: str = ""
    uid: int = 0
    """Its UID in the topology, which changes with each start of the daemon."""
    published_addresses: str | None = None
    """Its ``--published-addresses``, with commas. None from 0.16, and until the host inherits the option."""
