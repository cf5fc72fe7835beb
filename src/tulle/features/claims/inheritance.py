"""Keeps this host's claims when it gets a new peer ID, as after the loss of its state.

Other hosts still have the claims of the previous ID. This host recognizes them by the fingerprints of their
directories, and *inherits* them. A clone of a machine has the same fingerprints. So nothing is inherited from
a host that is connected, or that has been connected for a while.
"""

import asyncio
import logging
from collections.abc import Mapping

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.record_kinds import RecordKind
from tulle.events import Save
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.subjects import Subject
from tulle.host.concurrency.timers import Timers
from tulle.host.containers.local_data import locate
from tulle.mesh.peername import PeerName
from tulle.resources.containers.record import Claim, ClaimKind, Location

log = logging.getLogger(__name__)

CLONES = RecordKind("claim-clone", lambda record: record.key.isdecimal(), of_cluster=True)
"""The peer IDs of other machines that have the same directories as this host."""
CLONE_AFTER = 60.0
"""Seconds for which such a host must be connected. The previous peer ID may seem so until it has timed
out."""


class Inheritance:
    def __init__(self, core: Core, ledger: Ledger, timers: Timers) -> None:
        self._core, self._node, self._ledger, self._timers = core, core.runner.node, ledger, timers
        self._clones = {PeerName(int(record.key)) for record in core.records if CLONES.describes(record)}
        self._about_own_data: set[tuple[PeerName, Subject]] = set()
        self._unexamined: set[Subject] = set()  # their claims have changed since the last complete pass

    @property
    def waits(self) -> bool:
        """Whether it matters which hosts are connected."""
        return bool(self._about_own_data)

    async def reconcile(self, containers: Mapping[Subject, Mapping[str, ContainerInfo]]) -> None:
        """``containers`` are this host's, by subject and ID."""
        hosts, examined = self._node.hosts, self._ledger.examined
        self._unexamined |= self._ledger.changed_subjects()
        subjects = {*self._unexamined, *containers, *(subject for _, subject in self._about_own_data)}
        foreign = {
            (claim.host, subject): claim
            for subject in subjects
            for claim in self._ledger.claims(subject)
            if claim.host != hosts.me and claim.kind is ClaimKind.DATA
        }
        due = [  # a disk may have been mounted since the first look
            (host, subject)
            for host, subject in foreign
            if host not in examined.get(subject, ())
            or (subject in containers and not hosts.is_connected(host))
        ]
        if due:
            self._about_own_data |= await asyncio.to_thread(
                lambda: {key for key in due if any(map(_is_here, foreign[key].locations))}
            )
        for host, subject in due:  # for file systems without fingerprints
            if any(self._node.containers.get(host, ident) for ident in containers.get(subject, ())):
                self._about_own_data.add((host, subject))
        self._about_own_data = {
            key for key in self._about_own_data if key in foreign and key[0] not in self._clones
        }
        for key in self._about_own_data:
            self._inherit(foreign[key])
        for subject in subjects:
            examined.pop(subject, None)
        for host, subject in foreign:
            examined.setdefault(subject, set()).add(host)
        self._unexamined.clear()

    def _inherit(self, claim: Claim) -> None:
        subject, channel = Subject.of(claim), self._node.containers
        own, claims = self._ledger.own(subject), self._ledger.claims(subject)
        if self._node.hosts.is_connected(claim.host):
            if own is not None and own.previous_host == claim.host:
                channel.release(own)
            if self._timers.is_due(("clone", claim.host), CLONE_AFTER):
                self._clones.add(claim.host)
                self._core.keep(Save(CLONES.kind, str(claim.host), b""))
        elif not any(
            other.previous_host == claim.host or other.generation > claim.generation for other in claims
        ):
            log.info("this host keeps %s of %s from its previous peer ID", subject.service, claim.project)
            channel.claim(structs.replace(claim, previous_host=claim.host))


def _is_here(location: Location) -> bool:
    here = locate(location.path) if location.fingerprint else None
    return here is not None and here.fingerprint == location.fingerprint
