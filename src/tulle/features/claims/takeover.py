"""Moves claims to this host (``tulle project claim``), and lists them (``tulle project ls``).

A move needs no other host: the new claim has a higher generation than all that this host knows, so it wins
wherever it arrives.
"""

from collections.abc import Sequence

import msgspec
from msgspec import structs

from tulle.core.node.runner import NodeRunner
from tulle.errors import StorageError, UserError
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.own_claims import OwnClaims
from tulle.features.claims.subjects import Subject
from tulle.names.short_names import some_of
from tulle.resources.containers.claims import next_generation, owners
from tulle.resources.containers.port_owners import PortOwners
from tulle.resources.containers.record import Claim, ClaimKind
from tulle.resources.port_forms import Port


class ClaimReport(msgspec.Struct, frozen=True):
    """One claim that is in effect. ``service`` is "" unless it is on data. ``detail``: the mounts, the
    project's directory, or the published port. ``reachable``: whether the ``host`` is."""

    kind: ClaimKind
    project: str
    service: str
    host: str
    reachable: bool
    detail: str


class Takeover(msgspec.Struct, frozen=True):
    """The result of a move. ``previous``: the claims of other hosts or projects that it has ended."""

    changed: bool
    previous: list[ClaimReport]


class Takeovers:
    def __init__(self, runner: NodeRunner, ledger: Ledger, own: OwnClaims) -> None:
        self._runner, self._node, self._ledger, self._own = runner, runner.node, ledger, own

    def reports(self) -> list[ClaimReport]:
        on_data_and_names = [
            claim
            for subject, claims in sorted(self._ledger.all().items(), key=lambda item: item[0][1:])
            for claim in (owners(claims) if subject.kind is ClaimKind.DATA else claims)
        ]
        return list(map(self._report, [*on_data_and_names, *self._port_owners().in_effect()]))

    def _port_owners(self) -> PortOwners:
        return PortOwners(self._node.containers.claims(ClaimKind.PORT))

    def _report(self, claim: Claim) -> ClaimReport:
        host, reachable = self._ledger.host_name(claim.host), self._node.hosts.is_connected(claim.host)
        if claim.kind is ClaimKind.PORT:
            return ClaimReport(claim.kind, claim.project, "", host, reachable, claim.subject)
        return ClaimReport(claim.kind, claim.project, claim.subject, host, reachable, claim.detail)

    async def claim(self, project: str, services: list[str], ports: Sequence[Port] = ()) -> Takeover:
        """Move the data claims of these services here, give these published ports to the project, and accept
        the project's name on this host.

        Raises UserError and StorageError, and then changes nothing.
        """
        if not self._ledger.applies:
            raise UserError("an ephemeral host makes no claims, and no claim stops its containers", 409)
        subjects = [subject for service in services for subject in self._subjects_of(project, service)]
        if self._ledger.claims(name := Subject(ClaimKind.PROJECT, project)):
            subjects.append(name)
        elif not services and not ports:
            raise UserError(self._explain_no_service(project), 404)
        rivals = [
            claim
            for subject in subjects
            if subject.kind is ClaimKind.DATA
            for claim in owners(self._ledger.claims(subject))
            if claim.host != self._node.hosts.me
        ]
        before = {subject: self._ledger.own(subject) for subject in subjects}
        claims, port_owners = list(map(self._winning_claim, subjects)), self._port_owners()
        own = {Subject.of(claim): claim for _, claim in port_owners.of_host(self._node.hosts.me)}
        for port in ports:
            claims.append(claim := port_owners.takeover(port, project))
            before[Subject.of(claim)] = own.get(Subject.of(claim))
            rivals += [rival for rival in port_owners.claims_on(port) if rival.project != project]
        await self._write(claims, before)
        await self._own.check.catch_up()
        return Takeover(bool(rivals) or None in before.values(), list(map(self._report, rivals)))

    def _winning_claim(self, subject: Subject) -> Claim:
        new = Claim(kind=subject.kind, project=subject.project, subject=subject.name)
        claim = self._ledger.own(subject) or new
        if subject.kind is not ClaimKind.DATA:  # hosts share a project's name
            return claim
        return structs.replace(
            claim, generation=next_generation(self._ledger.claims(subject)), is_shared=False
        )

    async def _write(self, claims: list[Claim], before: dict[Subject, Claim | None]) -> None:
        channel = self._node.containers
        self._node.raise_unsaved()
        try:
            for claim in claims:
                channel.claim(claim)
            await self._runner.saved()
        except UserError, StorageError:
            for claim in claims:
                if (old := before[Subject.of(claim)]) is not None:
                    channel.claim(old)
                else:
                    channel.release(claim)
            self._runner.pump()
            raise

    def _subjects_of(self, project: str, service: str) -> list[Subject]:
        """A service has several subjects if it is a clustered server whose members have their own names."""

        def is_meant(subject: Subject) -> bool:
            return (subject.kind, subject.project, subject.service) == (ClaimKind.DATA, project, service)

        if here := list(filter(is_meant, self._own.containers)):
            return here
        claimed = list(filter(is_meant, self._ledger.all()))
        if not claimed and self._ledger.of_project(ClaimKind.UNCLAIMED, project):
            raise UserError(
                f"no host has claimed {service[:80]} of {project}, and this host has no container of it; run"
                f" `docker compose create {service[:80]}` here first",
                404,
            )
        if not claimed:
            raise UserError(
                f"no host has data of {service[:80]} of {project[:80]}; see `tulle project ls`", 404
            )
        if len(claimed) > 1:
            raise UserError(
                f"{service} of {project} has members with different names; run `docker compose create"
                f" {service}` here first, so that tulle knows which member moves",
                409,
            )
        return claimed

    def _explain_no_service(self, project: str) -> str:
        services = sorted({subject.service for subject in self._ledger.all() if subject.project == project})
        if not services:
            return f"no host has a claim for the project {project[:80]}; see `tulle project ls`"
        return f"specify the services of {project} whose data is now on this host: {some_of(services)}"
