"""Carries out ``tulle project ls``, ``claim`` and ``release`` in the daemon.

The commands only read and write this host's copy of the gossiped claims, so they work while other hosts are
off.

``owners`` is one project's ``DataOwners``. It has all ``claims``, and these selections:

- ``standing``: the claims on data that are in effect, the best one first. A claim that has lost against
  another host's claim is beaten, and may take effect again if the better claim ends.
- ``lost``: the claims on data of hosts that have left the cluster.
- ``names()``: the claims on the project's name.

An *ending* is a claim of the kind ENDED, which cancels another claim.
"""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec import structs

from tulle.core.node.runner import NodeRunner
from tulle.errors import StorageError, UserError
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.observer import Observer
from tulle.features.claims.own_claims import OwnClaims
from tulle.features.claims.refusals import claim_command, command
from tulle.features.claims.subjects import KAMAL
from tulle.resources.containers.claim_commands import released_by, takeover
from tulle.resources.containers.claims import ending, volumes_of
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.departures import is_elsewhere
from tulle.resources.containers.observations import Observations
from tulle.resources.containers.port_owners import port_in
from tulle.resources.containers.record import Claim, ClaimKind, ContainerRecord, Storage
from tulle.resources.port_forms import Port
from tulle.text import some_of


class ClaimReport(msgspec.Struct, frozen=True):
    """One claim that is in effect, for the HTTP API.

    ``service`` is "" unless the claim is on data. ``detail``: the mounts, the project's directory, or the
    published port. ``reachable``: whether the claim's ``host`` is reachable. ``lost``: that host has left the
    cluster with the data. ``needed``: this host has the data, and other hosts have the project, so the data
    would be lost if this host left.
    """

    kind: ClaimKind
    project: str
    service: str
    host: str
    reachable: bool
    detail: str
    lost: bool = False
    needed: bool = False


class Takeover(msgspec.Struct, frozen=True):
    """The result of ``project claim``. ``previous``: the claims of other hosts or projects that it has ended.

    ``readers``: other services that run on those hosts, and mount what has moved. ``empty``: the services
    that ran elsewhere, and have no files here.
    """

    changed: bool
    previous: list[ClaimReport]
    readers: list[str] = []
    empty: list[str] = []


class Release(msgspec.Struct, frozen=True):
    """The result of ``project release``: the claims that it has ended."""

    released: list[ClaimReport]


class ProjectCommands:
    """The three commands. If one raises UserError or StorageError, it has changed nothing."""

    def __init__(self, runner: NodeRunner, ledger: Ledger, observer: Observer, own: OwnClaims) -> None:
        self._runner, self._channel = runner, runner.node.containers
        self._ledger, self._observer, self._own, self._me = ledger, observer, own, ledger.me

    def reports(self) -> list[ClaimReport]:
        """All claims in effect: each project's name and data, and then the published ports."""
        reports: list[ClaimReport] = []
        for project in self._ledger.projects(ClaimKind.DATA, ClaimKind.LOST, ClaimKind.PROJECT):
            owners = self._ledger.of(project)
            # ``reversed`` lets the best claim of each service and host overwrite the others.
            on_data = {
                (each.service, each.host): each for each in reversed(owners.standing) if volumes_of(each)
            }
            is_spread = is_elsewhere(self._me, owners.claims, self._channel.of_project(project))
            reports += map(self._report, owners.names())
            for service_and_host in sorted(on_data):
                claim = on_data[service_and_host]
                reports.append(
                    structs.replace(self._report(claim), needed=is_spread and claim.host == self._me)
                )
        return [*reports, *map(self._report, self._channel.port_owners.in_effect())]

    def _report(self, claim: Claim) -> ClaimReport:
        host, reachable = self._ledger.host_name(claim), self._ledger.is_reachable(claim.host)
        if claim.kind is ClaimKind.PORT:
            return ClaimReport(claim.kind, claim.project, "", host, reachable, claim.subject)
        is_lost = claim in self._ledger.of(claim.project).lost
        return ClaimReport(claim.kind, claim.project, claim.service, host, reachable, claim.detail, is_lost)

    # -- claim -----------------------------------------------------------------------------------------------

    async def claim(
        self, project: str, services: Sequence[str], ports: Sequence[Port] = (), is_preview: bool = False
    ) -> Takeover:
        """Move these services here, give these published ports to the project, and accept the project's name
        on this host. With ``is_preview``, only return what would happen."""
        self._require_permanent()
        # What this host has of the project: its containers, volumes and directories.
        seen = await self._observer.look(project, self._ledger.of(project).claims)
        owners = self._ledger.of(project)
        claims: list[Claim] = []  # what this host will write
        # 1. The services. ``rivals`` are the other hosts' claims that stand now, but not afterwards.
        for service in services:
            moved = takeover(owners, self._me, project, service, self._observer.containers(project))
            if not moved:
                raise UserError(self._explain_no_data(project, service), 404)
            claims += moved
        replaced = self._replaced(claims)
        after = DataOwners([*(each for each in owners.claims if each not in replaced), *claims], seen.members)
        rivals = [
            claim for claim in owners.standing if claim.host != self._me and claim not in after.standing
        ]
        readers = self._readers(rivals)
        empty = {rival.service for rival in rivals if self._running(rival) and not _has_files(seen, rival)}
        # 2. The project's name, if any host claims it.
        if names := owners.names():
            own = next((claim for claim in names if claim.host == self._me), None)
            # ``renewed`` raises the generation, so that no earlier ending cancels the new claim.
            new = owners.endings.renewed(Claim(host=self._me, kind=ClaimKind.PROJECT, project=project))
            claims.append(structs.replace(own or new, is_confirmed=True))
        elif not services and not ports:
            raise UserError(self._explain_no_service(project), 404)
        # 3. The ports.
        port_owners = self._channel.port_owners
        for port in ports:
            claims.append(port_owners.takeover(port, project))
            rivals += [rival for rival in port_owners.claims_on(port) if rival.project != project]
        adds_claim = len(self._replaced(claims)) < len(claims)  # not all of them overwrite a present claim
        result = Takeover(
            changed=bool(rivals) or adds_claim,
            previous=list(map(self._report, rivals)),
            readers=sorted(readers),
            empty=sorted(empty),
        )
        if not is_preview:
            await self._write(claims)
        return result

    def _readers(self, losers: Sequence[Claim]) -> set[str]:
        """The running services that only read a volume of these claims, each like "backup on h1"."""
        services = {claim.service for claim in losers}
        return {
            f"{record.service} on {self._ledger.host_name(claim)}"
            for claim in losers
            for record in self._channel.of_project(claim.project)
            if record.host == claim.host and record.runs and record.service not in services
            if any(volume.key in record.volumes for volume in volumes_of(claim))
        }

    def _explain_no_data(self, project: str, service: str) -> str:
        if self._ledger.of(project).of_kind(ClaimKind.UNCLAIMED):
            return (
                f"no host has claimed {service[:80]} of {project}, and this host has no container of it that"
                f" writes data; run {command('docker', 'compose', 'create', service[:80])} here first"
            )
        return f"no host has data of {service[:80]} of {project[:80]}; see `tulle project ls`"

    def _explain_no_service(self, project: str) -> str:
        services = sorted({claim.service for claim in self._ledger.of(project).standing})
        if not services:
            return f"no host has a claim for the project {project[:80]}; see `tulle project ls`"
        return f"specify the services of {project}: {some_of(services)}"

    # -- release ---------------------------------------------------------------------------------------------

    async def release(self, project: str, services: Sequence[str], ports: Sequence[Port] = ()) -> Release:
        """End the claims on these services and ports. If neither is given, end the claims on the name."""
        self._require_permanent()
        owners = self._ledger.of(project)
        released: list[Claim] = []  # the claims in effect, which are checked and reported
        endings: list[Claim] = []  # for the beaten claims, which would otherwise win in their place
        for service in services:
            if not (claims := released_by(owners, service)):
                raise UserError(
                    f"no host has a claim on {service[:80]} of {project[:80]}; see `tulle project ls`", 404
                )
            released += [claim for claim in claims if claim in owners.standing]
            endings += [ending(claim) for claim in claims if claim not in owners.standing]
        for port in ports:
            claims = [each for each in self._channel.port_owners.claims_on(port) if each.project == project]
            if not claims:
                raise UserError(f"{project[:80]} has no claim on port {port}; see `tulle project ls`", 404)
            released += claims
        if not services and not ports:
            names = owners.names()
            released = [claim for claim in names if not self._running(claim)] or names  # prefer unused ones
            if not released:
                raise UserError(self._explain_no_service(project), 404)
        for claim in released:
            self._require_releasable(claim, is_lost=claim in owners.lost)
        result = Release(list(map(self._report, released)))
        await self._write([*endings, *(ending(claim, is_released=True) for claim in released)])
        return result

    def _require_releasable(self, claim: Claim, is_lost: bool) -> None:
        host = self._ledger.host_name(claim)
        if self._ledger.is_reachable(claim.host) and (running := self._running(claim)):
            raise UserError(
                f"{host} still runs {some_of(sorted(each.name for each in running))}; stop that first", 409
            )
        if claim.kind is ClaimKind.DATA and claim.volumes is None and not is_lost:  # 0.16 wrote it
            raise UserError(
                f"{host} runs tulle 0.16, and would keep starting {claim.service}; upgrade it first, or run"
                f" {claim_command(claim.project, claim.service)} on another host",
                409,
            )

    # -- both ------------------------------------------------------------------------------------------------

    def _require_permanent(self) -> None:
        if self._ledger.is_ephemeral:
            raise UserError(
                "an ephemeral host can neither make nor end a claim; run this on a permanent host", 409
            )

    def _running(self, claim: Claim) -> list[ContainerRecord]:
        """The containers that use a claim, as far as is known."""
        records = self._channel.of_host(claim.host)
        running = [each for each in records if each.runs and not each.is_second_copy]
        if claim.project == KAMAL:  # each of Kamal's accessories is a service with its container's name
            return [each for each in running if each.name == claim.service]
        running = [each for each in running if each.project == claim.project]
        if claim.kind is ClaimKind.PORT:
            return [each for each in running if _publishes(each, claim)]
        # A claim on the project's name has no service, so all containers of the project use it.
        return [each for each in running if claim.service in ("", each.service)]

    def _replaced(self, claims: Iterable[Claim]) -> list[Claim]:
        """This host's present claims that writing these ``claims`` would overwrite."""
        keys = {claim.key for claim in claims}
        known = (claim for _, project, _ in keys for claim in self._ledger.of(project).claims)
        return list({claim for claim in known if claim.host == self._me and claim.key in keys})

    async def _write(self, claims: Sequence[Claim]) -> None:
        """Store and gossip these claims, and wait until ``OwnClaims`` has reconciled this host's claims.

        After an error, restore the old claims.
        """
        before = self._replaced(claims)
        self._runner.node.raise_unsaved()  # if the last disk write has failed
        try:
            for claim in claims:
                self._channel.claim(claim)
            await self._runner.saved()
        except UserError, StorageError:
            for claim in claims:
                self._channel.release(claim)  # removes it; this writes no ending
            for claim in before:
                self._channel.claim(claim)
            self._runner.pump()
            raise
        await self._own.check.catch_up()


def _has_files(seen: Observations, claim: Claim) -> bool:
    """Whether this host has files in the volumes of another host's claim.

    Users copy directories with settings to each host. So if the claim has named volumes, only those count.
    """
    volumes = [each for each in volumes_of(claim) if each.storage is Storage.NAMED] or volumes_of(claim)
    mounts = *seen.volumes, *(mount for container in seen.containers for mount in container.written)
    filled = {path for path, directory in seen.directories.items() if directory.has_files}
    return any(mount.source in filled and any(map(mount.volume.overlaps, volumes)) for mount in mounts)


def _publishes(record: ContainerRecord, claim: Claim) -> bool:
    """Whether a container is a backend of the port that a claim is on."""
    claimed = port_in(claim.subject)
    ports = (port_in(backend.port) for endpoint in record.endpoints for backend in endpoint.ports)
    return claimed is not None and any(map(claimed.overlaps, filter(None, ports)))
