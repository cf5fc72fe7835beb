"""Decides which Compose project owns a published port, from the gossiped claims of all hosts.

Each host that runs a backend claims the port for the backend's project. A ``Port`` may be a range, or be
limited to one host address. Two claims are rivals if one connection could match both ports.
``claims.winner`` decides between them, first by their ``generation``. All containers without a project share
the project "".
"""

from collections.abc import Iterable
from functools import lru_cache

from msgspec import structs

from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import Endings, next_generation, winner
from tulle.resources.containers.record import Claim, ClaimKind
from tulle.resources.labels import Labels
from tulle.resources.port_forms import LABEL, Port, parse_ports, ports_in_label


class PortOwners:
    """An index of the claims of the kind ``PORT``, without those that a user has released."""

    def __init__(self, claims: Iterable[Claim]) -> None:
        listed = list(claims)
        self.endings = Endings(listed)  # the statements that cancel a claim until its own host removes it
        current = (claim for claim in listed if claim.kind is ClaimKind.PORT and not self.endings.of(claim))
        self._all = [(port, claim) for claim in current if (port := port_in(claim.subject)) is not None]
        self._ranges = [(port, claim) for port, claim in self._all if port.size > 1]
        self._singles: dict[int, list[tuple[Port, Claim]]] = {}
        for port, claim in self._all:
            if port.size == 1:
                self._singles.setdefault(port.number, []).append((port, claim))

    def claims_on(self, port: Port) -> list[Claim]:
        candidates = self._all if port.size > 1 else [*self._singles.get(port.number, ()), *self._ranges]
        return [claim for claimed, claim in candidates if claimed.overlaps(port)]

    def owner(self, port: Port) -> Claim | None:
        """The winning claim on a port; None if no project has it."""
        return winner(self.claims_on(port))

    def in_effect(self) -> list[Claim]:
        """The claims of the projects that own their ports, ordered by port."""
        by_port = sorted(self._all, key=lambda pair: (pair[0].number, pair[0], pair[1].host))
        return [claim for port, claim in by_port if claim.project == (self.owner(port) or claim).project]

    def blocking(self, port: Port, project: str, host: PeerName) -> Claim | None:
        """The claim that keeps a project's containers on a host from a port; None if they may serve it.

        During a handover, the previous project may serve the port on each host that still has its claim.
        """
        claims = self.claims_on(port)
        if (owner := winner(claims)) is None or owner.project == project:
            return None
        still_has_claim = any((claim.host, claim.project) == (host, project) for claim in claims)
        return None if still_has_claim else owner

    def takeover(self, port: Port, project: str) -> Claim:
        """The claim that gives a port to a project, whichever project has it."""
        claim = structs.replace(new_claim(port, project), generation=next_generation(self.claims_on(port)))
        return self.endings.renewed(claim)  # also outranks the ended claims, whose statements could cancel it


def new_claim(port: Port, project: str) -> Claim:
    """A project's first claim on a port. ``affinity`` only chooses among backends, so it is left out."""
    return Claim(kind=ClaimKind.PORT, project=project, subject=str(port._replace(affinity=False)))


def requested_ports(labels: Labels) -> list[Port]:
    """The ports in a container's label; none if the label is invalid, which ``PublishLabels`` reports.

    A ``one_off`` container, as from ``compose run``, requests none.
    """
    if labels.one_off or not (text := labels.own.get(LABEL, "").strip()):
        return []
    try:
        return [port for port, _ in parse_ports(ports_in_label(text))]
    except UserError:
        return []


@lru_cache(4096)
def port_in(text: str) -> Port | None:
    """The port of a claim or a record; None if another host has sent an invalid port."""
    try:
        port, _target = parse_ports(text)[0]
        return port
    except UserError:
        return None
