"""A host with a disk and the containers of one Compose project, for simulations of the claims.

A *claim* is a gossiped record by which a host reserves a service's data, so that no other host starts that
service on an empty or outdated volume. The host uses the daemon's real gossip channel, and its real
decisions (``plan``, ``DataOwners``). Only the ``Observations`` of containers and disks are simulated.
"""

from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass, field
from itertools import count

from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.claim_commands import released_by, takeover
from tulle.resources.containers.claim_plan import Deadlines, plan
from tulle.resources.containers.claims import ending
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.observations import Access, Directory, LocalContainer, Mount, Observations
from tulle.resources.containers.record import Claim, ContainerRecord, HostRecord, Location, Storage, Volume

PROJECT = "shop"
SERVICES: dict[str, dict[str, Access]] = {
    "db": {"data": Access.WRITES},
    "postgres": {"data": Access.WRITES},  # db after a rename
    "backup": {"data": Access.READS},
    "web": {"uploads": Access.WRITES},
    "worker": {"uploads": Access.WRITES},
    "search": {"index": Access.WRITES, "uploads": Access.WRITES},
    "wiki": {"./pages": Access.WRITES},
    "proxy": {"./pages": Access.READS},
    "queue": {"queue:": Access.WRITES},  # a data store without a volume
}
"""The mounts of each service, by the name of their volume. The name also tells the kind of storage:
``./pages`` is a directory of the project, ``queue:`` is inside the container, and others are named volumes.
"""


@dataclass(eq=False)
class Copy:
    """One host's copy of a volume."""

    location: Location
    has_files: bool = False


@dataclass
class Container:
    has_run: bool = False
    runs: bool = False


@dataclass
class ClaimHost:
    """One host. ``disk`` has its copy of each volume, by name."""

    id: PeerName
    disk: dict[str, Copy] = field(default_factory=dict)
    containers: dict[str, Container] = field(default_factory=dict)
    """By service."""
    is_on: bool = True
    _deadlines: Deadlines = field(default_factory=dict)  # the timers that each ``plan`` passes to the next
    _serials: Iterator[int] = field(default_factory=count)  # tell a recreated volume from the deleted one

    def __post_init__(self) -> None:
        self.channel = ContainersChannel(HostRecord(host=self.id, name=str(self)))

    def __str__(self) -> str:
        return f"h{self.id}"

    @property
    def owners(self) -> DataOwners:
        return DataOwners(self.channel.project_claims(PROJECT), self.channel.peers)

    # -- what users do ---------------------------------------------------------------------------------------

    def create(self, service: str) -> None:
        self.containers.setdefault(service, Container())
        for name in SERVICES[service].keys() - self.disk.keys():
            fingerprint = f"{self} {name} {next(self._serials)}"
            self.disk[name] = Copy(Location(path=name, mount_point="/", fingerprint=fingerprint))

    def start(self, service: str) -> bool:
        """Returns whether the start was allowed."""
        self.create(service)
        if self.owners.refusal(self.id, self._observed(service), self._all_observed()):
            return False
        self.containers[service] = Container(has_run=True, runs=True)
        self.channel.put(ContainerRecord(id=f"{self} {service}", project=PROJECT, service=service))
        return True

    def down(self, *, with_volumes: bool) -> None:
        """``docker compose down``: remove all containers, and the data inside them."""
        for service in self.containers:
            self.channel.remove(f"{self} {service}")
        self.containers.clear()
        for name in list(self.disk):
            if with_volumes or _volume(name).storage is Storage.CONTAINER:
                del self.disk[name]

    def claim(self, service: str) -> None:
        """Take the service's data over from its owner."""
        self.create(service)
        for claim in takeover(self.owners, self.id, PROJECT, service, self._all_observed()):
            self.channel.claim(claim)

    def release(self, service: str) -> None:
        """End the claims on a service's data, by gossiping a record that ends each claim.

        The claims that were in effect (``standing``) end as released: no other copy has replaced their data.
        """
        owners = self.owners
        for claim in released_by(owners, service):
            self.channel.claim(ending(claim, is_released=claim in owners.standing))

    # -- what the daemon does --------------------------------------------------------------------------------

    def serving(self) -> list[str]:
        """The services that run, and that no other host's claim cuts off from the network."""
        owners, running = self.owners, (name for name, each in self.containers.items() if each.runs)
        return [name for name in running if self.is_on and not owners.obstacle(self.id, self._observed(name))]

    def hear(self, other: ClaimHost, hosts: Set[PeerName], now: Instant) -> None:
        """Receive what ``other`` knows about these ``hosts``."""
        gossip(other.channel, other.id, self.channel, hosts, now)

    def reconcile(self, connected: Set[PeerName], now: Instant) -> None:
        """Let the daemon's ``plan`` decide which claims this host should have, and write them."""
        claims = self.channel.project_claims(PROJECT)
        own = [claim for claim in claims if claim.host == self.id]
        seen = Observations(
            host=self.id,
            project=PROJECT,
            members=self.channel.peers,
            connected=connected,
            containers=self._all_observed(),
            volumes=[
                self._mount(name, Access.WRITES)
                for name in self.disk
                if _volume(name).storage is Storage.NAMED
            ],
            directories={name: Directory(copy.location, copy.has_files) for name, copy in self.disk.items()},
            deleted={each for claim in own for each in claim.locations if each.path not in self.disk},
        )
        result = plan(claims, seen, self._deadlines, now.mono)
        self._deadlines = result.deadlines
        write_claims(self.channel, own, result.claims)

    def _all_observed(self) -> list[LocalContainer]:
        return [self._observed(service) for service in self.containers]

    def _observed(self, service: str) -> LocalContainer:
        container = self.containers[service]
        return LocalContainer(
            id=f"{self} {service}",
            subject=service,
            mounts=tuple(self._mount(name, access) for name, access in SERVICES[service].items()),
            has_run=container.has_run,
            runs=container.runs,
        )

    def _mount(self, name: str, access: Access) -> Mount:
        return Mount(volume=_volume(name), source=name, access=access, has_files=self.disk[name].has_files)


def gossip(
    source: ContainersChannel, sender: PeerName, target: ContainersChannel, hosts: Set[PeerName], now: Instant
) -> None:
    """Send all that the ``sender``'s channel knows about these ``hosts`` to another host's channel."""
    dialect = ""
    for payload in source.encode_some(dialect, frozenset(hosts), now):
        target.merge(dialect, payload, sender, broadcast=False, now=now)


def write_claims(channel: ContainersChannel, before: Sequence[Claim], wanted: Sequence[Claim]) -> None:
    """Replace a host's own claims on one project with the result of a plan."""
    for claim in wanted:
        channel.claim(claim)
    for claim in before:
        if claim.key not in {each.key for each in wanted}:
            channel.release(claim)  # deletes the host's own record, unlike a user's ``ClaimHost.release``


def _volume(name: str) -> Volume:
    """The identity of a volume in ``SERVICES``."""
    if name.startswith("./"):  # a directory's key is WRITER:TARGET, and only wiki writes to a directory
        return Volume(storage=Storage.DIRECTORY, key=f"wiki:{name[1:]}", path=name[2:], shown=name)
    return Volume(storage=Storage.CONTAINER if ":" in name else Storage.NAMED, key=name, shown=name)
