"""Collects the ``Observations`` from which ``claim_plan`` decides: a project's containers on this host, its
named volumes, and the content of their directories.

The inventory only has each container's present state, but a plan also needs events: a job may have run and
exited since the last plan, or Compose may have just created a volume. So the observer works in three steps:

1. ``container_changed`` and ``volumes_listed`` record what the runtimes report.
2. ``look`` reads the disk, and returns the observations for one plan.
3. ``planned`` forgets the events that this plan has seen.

A container is *described* once the runtime has reported its labels and mounts. It is *preexisting* if it was
created before this daemon started, and *found* if its run also began before that. It is *tolerated* if it ran
under tulle 0.16 or earlier, which saw no data in it: it may go on running until a plan has given it a claim.
"""

import asyncio
from collections.abc import Iterable, Sequence

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.core import Core
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.subjects import local_container, mount_of, project_of
from tulle.host.containers.local_data import DataMount, has_files, is_deleted, locate
from tulle.mesh.peername import PeerName
from tulle.networks.endpoints import Endpoint
from tulle.resources.containers.claims import covers
from tulle.resources.containers.data_stores import is_scratch
from tulle.resources.containers.observations import Access, Directory, LocalContainer, Mount, Observations
from tulle.resources.containers.record import Claim, ClaimKind, Location, Storage


class Observer:
    """Follows this host's Compose containers and Kamal accessories, by project."""

    def __init__(self, core: Core, ledger: Ledger) -> None:
        self._core, self._inventory, self._ledger = core, core.inventory, ledger
        self._node = core.runner.node
        self.projects: dict[str, dict[str, LocalContainer]] = {}
        """This host's containers, by project and ID."""
        self._volumes: dict[str, dict[str, Mount]] = {}  # by project and name
        self._has_files: dict[str, dict[str, bool]] = {}  # by project and path, as of the last look
        self._unplanned: dict[str, dict[str, LocalContainer]] = {}
        """By project and ID: the containers that have run or were removed since the last plan."""
        self._undescribed: set[str] = set()  # new containers whose labels or mounts are not read yet
        self._found_veths: set[str] = set()  # of the endpoints that existed before this daemon
        self._earlier = {container.id for container in core.inventory}  # the preexisting containers
        self._tolerated = {each.id for each in core.inventory if _had_no_data(each)}

    def start(self) -> None:
        self._found_veths = {endpoint.veth for endpoint in self._core.containers.endpoints}
        for container in self._inventory:
            self.container_changed(None, container)

    # -- events ----------------------------------------------------------------------------------------------

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> set[str]:
        """Returns the projects that need a new plan."""
        changed = set()
        if before is not None and (after is None or project_of(after) != project_of(before)):
            changed |= self._remove(project_of(before), before.id)
        if after is None:
            for ids in (self._undescribed, self._earlier, self._tolerated):
                ids.discard(before.id if before is not None else "")
            return changed
        is_from_first_listing = before is None and after.runtime in self._inventory.unlisted
        if is_from_first_listing:
            self._earlier.add(after.id)
        if not after.is_described and after.id not in self._earlier:
            self._undescribed.add(after.id)
        else:
            self._undescribed.discard(after.id)
        if (project := project_of(after)) and after.is_described:
            changed |= self._put(project, after)
        return changed

    def volumes_listed(self, volumes: Iterable[tuple[str, DataMount]]) -> list[str]:
        """Returns the projects that need a new plan."""
        for project, mount in volumes:
            self._volumes.setdefault(project, {}).setdefault(mount.volume, mount_of(mount, Access.WRITES))
        return list(self._volumes)

    def forget_volumes(self, project: str) -> None:
        self._volumes.pop(project, None)

    def _remove(self, project: str, container_id: str) -> set[str]:
        """Record that a container is gone from a project. Returns the project if it needs a new plan."""
        if (old := self.projects.get(project, {}).pop(container_id, None)) is None:
            return set()
        if not self.projects[project]:
            del self.projects[project]
        if not self._matters(project, old):
            return set()
        unplanned = self._unplanned.setdefault(project, {})
        unplanned[container_id] = structs.replace(unplanned.get(container_id, old), is_removed=True)
        return {project}

    def _put(self, project: str, container: ContainerInfo) -> set[str]:
        """Record a new or changed container. Returns its project if that needs a new plan."""
        old = self.projects.get(project, {}).get(container.id)
        new = self._observed(project, container, old)
        self.projects.setdefault(project, {})[container.id] = new
        if not self._matters(project, new):
            return set()
        is_first_run = new.has_run and not new.is_found and not (old is not None and old.has_run)
        if new != old and (new.runs or is_first_run):
            # The next plan must see this run, even if the container has exited by then.
            self._unplanned.setdefault(project, {})[container.id] = structs.replace(new, runs=True)
        if old is None and container.id not in self._earlier:
            # The mounts of a new container were just examined, so they replace what the last look found.
            self._has_files.get(project, {}).update((each.source, each.has_files) for each in new.mounts)
        if old is None or old.mounts != new.mounts:
            self._add_volumes(project, container, new)
        return {project} if new != old else set()

    def _matters(self, project: str, container: LocalContainer) -> bool:
        """Whether a change of this container can change the claims. A stateless replica cannot, and its start
        must not cost a plan for all containers of its project."""
        is_claimed = self._ledger.of(project).is_owner(self._ledger.me, container.service)
        return bool(container.mounts or container.directory) or is_claimed

    def _observed(self, project: str, container: ContainerInfo, old: LocalContainer | None) -> LocalContainer:
        """A container with its run state. ``old`` is the previous result, from which a stopped container
        keeps how it last ran."""
        described, endpoints = local_container(container), self._endpoints_of(container)
        uses_tulle = bool(endpoints) or self._uses_tulle_without_endpoints(container, old)
        if endpoints:
            is_found = any(endpoint.veth in self._found_veths for endpoint in endpoints)
        else:
            is_found = container.has_run and (
                old.is_found if old is not None else container.id in self._earlier
            )
        has_run = container.has_run or (container.runs and bool(endpoints))
        has_older_data = old.has_older_data if old is not None else self._has_older_data(project, container)
        return structs.replace(
            described,
            has_run=has_run,
            runs=bool(endpoints) or (container.runs and not uses_tulle),  # on tulle, the endpoints decide
            uses_tulle=uses_tulle,
            is_found=is_found,
            is_tolerated=container.id in self._tolerated,
            has_older_data=has_older_data,
        )

    def _uses_tulle_without_endpoints(self, container: ContainerInfo, old: LocalContainer | None) -> bool:
        """Whether a container that has no endpoint now belongs on a tulle network."""
        owner = self._inventory.network_owner(container) or container  # differs only for a sidecar
        if old is not None and old.has_run and not container.runs:  # it has stopped
            return old.uses_tulle
        if owner.interfaces and not self._inventory.endpoints_of(owner):
            # It has interfaces, but none from tulle. Either it is on a bridge, which may have the name of a
            # tulle network, or it is exiting, and has lost its endpoints first. Only its past tells which.
            return old is not None and old.has_run and old.uses_tulle
        return self._core.projects.uses_tulle(owner)

    def _endpoints_of(self, container: ContainerInfo) -> list[Endpoint]:
        """A sidecar has the endpoints of the container whose network it uses, until it stops."""
        if container.network_of and container.state is RunState.STOPPED:
            return []
        return self._inventory.endpoints_of(self._inventory.network_owner(container) or container)

    def _has_older_data(self, project: str, container: ContainerInfo) -> bool:
        """Whether a named volume of a new container had files before the container was created.

        The engine fills a new volume with the image's files. So files in a volume that Compose has created
        prove nothing, unless this host already has a notice about them: an UNCLAIMED claim, which reports
        files that no host has claimed.
        """
        notices = [
            each
            for each in self._ledger.of(project).of_kind(ClaimKind.UNCLAIMED)
            if each.host == self._ledger.me
        ]
        return any(
            not mount.is_from_compose
            or any(covers(each, mount_of(mount, Access.WRITES).volume) for each in notices)
            for mount in container.data or ()
            if mount.is_named_volume and not mount.is_empty
        )

    def _add_volumes(self, project: str, container: ContainerInfo, local: LocalContainer) -> None:
        """Remember a container's named volumes, which must still be watched after it is removed."""
        is_new_container = container.id not in self._earlier
        mounted = (*(container.data or ()), *(container.other_mounts or ()))
        created = {mount.volume for mount in mounted if mount.is_from_compose and is_new_container}
        for mount in local.mounts:
            if mount.volume.storage is Storage.NAMED:
                volumes = self._volumes.setdefault(project, {})
                key = mount.volume.key
                # A read-only mount does not replace the mount that is known for the volume. And a volume that
                # is only read is added only if Compose has created it.
                kept = volumes.get(key, mount) if mount.access is Access.READS else mount
                if kept.access is not Access.READS or key in created:
                    volumes[key] = structs.replace(kept, is_new=key in created)

    # -- observations ----------------------------------------------------------------------------------------

    def current(self, container: ContainerInfo) -> LocalContainer:
        """A container's present state, to decide whether to refuse it or to cut it off as a second copy.

        This does not read the disk: ``has_files`` is what the last ``look`` found. The mounts include the
        anonymous volumes that it shares with other services (``with_borrowed``). The container may be so new
        that the inventory lacks it.
        """
        project = project_of(container)
        known = self.projects.get(project, {}).get(container.id)
        if known is None or container is not self._inventory.get(container.id):
            known = local_container(container)
        is_recorded = container.id in self.projects.get(project, {})
        last_look = self._has_files.get(project, {}) if is_recorded else {}
        mounts = (
            structs.replace(each, has_files=last_look.get(each.source, each.has_files))
            for each in known.mounts
        )
        siblings = self.projects.get(project, {}).values()
        return structs.replace(known, mounts=tuple(mounts)).with_borrowed(siblings)

    def containers(self, project: str) -> list[LocalContainer]:
        return list(self.projects.get(project, {}).values())

    def is_tolerated(self, container: LocalContainer) -> bool:
        """Whether a container from before the upgrade still waits for the claim that lets it go on."""
        return container.id in self._tolerated

    async def look(self, project: str, claims: Sequence[Claim]) -> Observations:
        """Read the disk, and return a project's observations. ``claims`` come from all hosts.

        A container that has run or was removed since the last plan stays in the result until ``planned``.
        """
        me, channel = self._ledger.me, self._node.containers
        containers = list((self.projects.get(project, {}) | self._unplanned.get(project, {})).values())
        volumes = list(self._volumes.get(project, {}).values())
        own = [location for claim in claims if claim.host == me for location in claim.locations]
        mounts = [*volumes, *(mount for each in containers for mount in each.mounts)]
        paths = {mount.source for mount in mounts}
        paths |= {location.path for location in own} | {each.directory for each in containers}
        paths -= {""}  # mounts and containers without a directory
        # A LOST or ENDED claim stands for another host's claim, which is in its ``about``.
        originals = [claim.about or claim for claim in claims if claim.kind is not ClaimKind.PROJECT]
        claimed_paths = {
            location.path for claim in originals for location in claim.locations if location.fingerprint
        }
        directories, deleted = dict[str, Directory](), set[Location]()
        if paths or claimed_paths:
            directories, deleted = await asyncio.to_thread(_read, paths, claimed_paths, own)
        hosts = {
            host for claim in originals for host in (claim.host, claim.previous_host) if host and host != me
        }
        return Observations(
            host=me,
            project=project,
            is_ephemeral=self._ledger.is_ephemeral,
            members=channel.peers,
            connected=set(filter(self._ledger.is_reachable, hosts)),
            has_contact=bool(self._node.hosts.others()),
            containers=containers,
            knows_all_containers=not self._undescribed,
            volumes=volumes,
            directories=directories,
            deleted=deleted,
            same_containers={  # their records have one of our container IDs: a clone, or our previous peer ID
                host for host in hosts if any(channel.get(host, each.id) for each in containers)
            },
            cut_off_elsewhere=self._cut_off_elsewhere(project) if own or containers else frozenset(),
        )

    def _cut_off_elsewhere(self, project: str) -> set[tuple[PeerName, str]]:
        """The host and the service of each second copy on another host."""
        records = self._node.containers.of_project(project)
        return {
            (each.host, each.service)
            for each in records
            if each.is_second_copy and each.host != self._ledger.me
        }

    def planned(self, seen: Observations, is_waiting: bool) -> bool:
        """Forget the events that a plan has seen in ``seen``, and remember the content of its directories.

        ``is_waiting``: the plan has postponed claims, as in ``Plan``.

        Returns whether another plan is needed, because a container's present state differs from ``seen``.
        """
        project, is_different = seen.project, False
        unplanned, present = self._unplanned.pop(project, {}), self.projects.get(project, {})
        for container in seen.containers:
            if container.is_tolerated and not self._may_still_get_claim(project, container, is_waiting):
                self._tolerated.discard(container.id)
                if container.id in present:
                    present[container.id] = structs.replace(present[container.id], is_tolerated=False)
            if unplanned.get(container.id) is container:  # no newer event has replaced it since the look
                is_different |= unplanned.pop(container.id) != present.get(container.id)
        mounted = {mount.volume.key for container in present.values() for mount in container.mounts}
        volumes = self._volumes.pop(project, {})
        for mount in seen.volumes:
            key = mount.volume.key
            if volumes.get(key) is mount:  # no newer event has replaced it since the look
                volumes[key] = structs.replace(mount, is_new=False)
                is_missing = mount.source not in seen.directories
                if is_missing and key not in mounted:
                    del volumes[key]
        self._has_files.pop(project, None)
        # The project was removed from the three tables above. Put back only what is not empty.
        if unplanned:
            self._unplanned[project] = unplanned
        if volumes:
            self._volumes[project] = volumes
        if present:
            sources = (mount.source for container in seen.containers for mount in container.mounts)
            found = seen.directories
            self._has_files[project] = {path: path in found and found[path].has_files for path in sources}
        return is_different

    def _may_still_get_claim(self, project: str, container: LocalContainer, is_waiting: bool) -> bool:
        """Whether a later plan may find that a tolerated container needs a claim to go on.

        That needs its mounts. And a claim of 0.16 lacks the paths of its directories, so only the upgrade of
        the claim's host shows whether the container mounts one of them.
        """
        if not container.mounts:
            return True
        owners, me = self._ledger.of(project), self._ledger.me
        lacks_paths = any(claim.volumes is None and claim.host != me for claim in owners.standing)
        mounts_directory = any(mount.volume.path for mount in container.mounts)
        return (is_waiting or (lacks_paths and mounts_directory)) and not owners.is_owner(
            me, container.service
        )


def _had_no_data(container: ContainerInfo) -> bool:
    """Whether a stored container has run under 0.16 or earlier, and wrote at most to logs and caches."""
    has_run = container.has_run or container.data is None  # 0.15 did not store that
    is_stored_by_old_version = container.other_mounts is None
    is_scratch_only = all(is_scratch(mount.target) for mount in container.data or ())
    return container.may_have_data and is_stored_by_old_version and has_run and is_scratch_only


def _read(
    paths: set[str], claimed_paths: set[str], own: Sequence[Location]
) -> tuple[dict[str, Directory], set[Location]]:
    """The directories that exist, and the deleted locations among ``own``. Blocking.

    ``paths`` are searched for files. ``claimed_paths`` come from any host's claims, and only their
    fingerprints are needed.
    """
    locations = filter(None, map(locate, paths | claimed_paths))
    found = {each.path: Directory(each, each.path in paths and has_files(each.path)) for each in locations}
    return found, {location for location in own if location.path not in found and is_deleted(location)}
