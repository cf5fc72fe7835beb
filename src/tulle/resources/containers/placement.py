"""Decides on which hosts each service of a Compose project runs, for ``tulle project up``.

Each host decides by itself, from the same claims and containers, so no protocol is needed. Services that
share data, sockets or a namespace form a *group*, which is placed as one. The first rule that applies
decides:

1. A group runs on the host that owns its data, or that alone has files in its volumes.
2. It runs on the hosts that the label ``tulle.hosts`` lists.
3. It runs here if the user has specified one of its services.
4. It stays on the hosts that have its containers, even stopped or unreachable ones.
5. It starts on the first connected, permanent host by name that has the project, or else here.

A group with data never gets several hosts, so for such a group the label only limits the rules 3 to 5.

"Here" is the host on which the command runs. A ``Replica`` is a container of a service, on any host.
``data_owners`` explains the claims, notices and marks from which rule 1 learns where the data is.
"""

from collections.abc import Iterable, Sequence, Set
from difflib import get_close_matches
from enum import StrEnum

import msgspec

from tulle.control_characters import shell_word
from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import covers
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.host_label import is_listed, names_in
from tulle.resources.containers.observations import Access, LocalContainer, Mount
from tulle.resources.containers.record import Claim, ClaimKind, Storage
from tulle.resources.containers.replicas import Host, Replica
from tulle.resources.labels import HOSTS, REPLICATED


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """What the placement needs to know about a service in a Compose file."""

    name: str
    label: str | None = None
    """The value of ``tulle.hosts``."""
    mounts: tuple[Mount, ...] = ()
    is_replicated: bool = False
    sockets: frozenset[str] = frozenset()
    """The volume names and host paths that it mounts below /run, where services share Unix sockets."""
    sources: frozenset[str] = frozenset()
    """The volume names and host paths of all its mounts."""
    attached_to: frozenset[str] = frozenset()
    """The services whose namespaces or volumes it uses."""
    jobs: tuple[str, ...] = ()
    """The services that must have finished before it starts."""
    store_directories: frozenset[str] = frozenset()
    """The sources of the bind mounts in which a data store has its data."""
    port_refusal: str = ""
    """The error with which this host would refuse its start, if another project owns its published port."""

    @property
    def written(self) -> list[Mount]:
        return [mount for mount in self.mounts if mount.access is Access.WRITES]

    @property
    def has_restored_files(self) -> bool:
        """Whether this host has data for it. Gossip lacks a backup that was restored without Compose."""
        return any(
            mount.has_files
            and (mount.volume.storage is Storage.NAMED or mount.source in self.store_directories)
            for mount in self.written
        )


class Rule(StrEnum):
    """Which of the module's rules 1 to 5 has placed a service, in that order."""

    DATA = "data"
    LABEL = "label"
    NAMED = "named"
    STAYS = "stays"
    NEW = "new"
    UNDECIDED = "undecided"
    """It is left out, because only a user can say which data it should use, or which project gets a port."""


class Placement(msgspec.Struct, frozen=True, kw_only=True):
    """Where a service runs, and why. ``hosts`` are names; ``is_here``: this host is among them."""

    service: str
    hosts: list[str]
    is_here: bool
    rule: Rule
    reason: str


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What ``tulle project up`` should do on this host."""

    host: str
    """The name of this host."""
    services: list[Placement]
    remove: list[Replica]
    """This host's containers without data whose service is ready where it belongs."""
    warnings: list[str]


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """One host's view of one project. ``hosts`` includes every host with a replica or a standing claim."""

    me: PeerName
    project: str
    hosts: Sequence[Host]
    owners: DataOwners
    replicas: Sequence[Replica]


def groups(services: Sequence[Service]) -> list[list[Service]]:
    """The sets of services that must run on the same host, each sorted by name."""
    found: list[list[Service]] = []
    for service in services:
        merged = [service]  # grows by each group to which the service is tied
        separate: list[list[Service]] = []
        for group in found:
            if any(_ties(service, member) or _ties(member, service) for member in group):
                merged += group
            else:
                separate.append(group)
        found = [*separate, sorted(merged, key=lambda member: member.name)]
    return found


def _ties(one: Service, other: Service) -> bool:
    """Whether ``one`` uses a namespace of ``other``, or ``other`` mounts the sockets or data of ``one``."""
    if other.name in one.attached_to or one.sockets & other.sources:
        return True
    mounts = () if other.is_replicated else other.mounts
    return any(written.volume.overlaps(mount.volume) for written in one.written for mount in mounts)


def place(services: Sequence[Service], cluster: Cluster, named: Set[str] = frozenset()) -> Plan:
    """``named``: the services on the command line. Raises UserError if labels cannot be followed."""
    planner = _Planner(cluster, named)
    decided: dict[str, _Decision] = {}  # by service
    for group in groups(services):
        decided |= planner.decide(group)
    placements = [planner.describe(each, decided) for each in sorted(services, key=lambda each: each.name)]
    remove = [
        replica
        for replica in cluster.replicas
        if replica.service in decided and planner.is_replaced(replica, decided[replica.service].hosts)
    ]
    host = next(host.name for host in cluster.hosts if host.id == cluster.me)
    return Plan(host=host, services=placements, remove=remove, warnings=planner.warnings)


class _Decision(msgspec.Struct, frozen=True):
    """Where one service runs. ``hosts`` is empty if it is left out (``Rule.UNDECIDED``)."""

    hosts: Set[PeerName]
    rule: Rule
    reason: str


class _Planner:
    def __init__(self, cluster: Cluster, named: Set[str]) -> None:
        self._cluster, self._owners, self._me, self._named = cluster, cluster.owners, cluster.me, named
        self._hosts = {host.id: host for host in cluster.hosts}
        self.warnings: list[str] = []

    def decide(self, group: Sequence[Service]) -> dict[str, _Decision]:
        """Place one group. Returns the decision for each of its services."""
        labelled = [(service, self._listed(service)) for service in group if service.label is not None]
        # The hosts that every label lists. Without labels, all hosts are allowed.
        allowed = set(self._hosts).intersection(*(hosts for _, hosts in labelled))
        if not allowed:
            names = " and ".join(service.name for service, _ in labelled)
            raise UserError(
                f"{names} must run on the same host, because they share a volume or a namespace, but their"
                f" labels {HOSTS} have no host in common; give them the same label",
                409,
            )
        by_data = {service.name: self._by_data(service, group) for service in group}
        for service, hosts in labelled:
            decision = by_data[service.name]
            if decision is not None and decision.hosts and hosts.isdisjoint(decision.hosts):
                raise self._contradiction(service, decision.hosts)
        by_other_rules = self._without_owner(group, allowed, has_label=bool(labelled))
        decided = {name: decision or by_other_rules for name, decision in by_data.items()}
        # Finally, leave out the services that this host would refuse to start.
        decided |= self._refused_here(group, decided)
        return decided | self._without_port(group, decided)

    # -- rule 1 ----------------------------------------------------------------------------------------------

    def _by_data(self, service: Service, group: Sequence[Service]) -> _Decision | None:
        """Where a service must run because of its own data or its group's; None if no host has any.

        The service's own claim comes first, because a group may already be split between hosts: two databases
        on different hosts may both mount ./backups.
        """
        # The service itself, then the services to which it is attached, then the rest of its group.
        partners = sorted(group, key=lambda one: (one is not service, one.name not in service.attached_to))
        for partner in partners:
            if claims := self._claims(partner):
                return self._by_claims(service, claims)
        return self._by_unclaimed_files(partners)

    def _by_claims(self, service: Service, claims: Sequence[Claim]) -> _Decision:
        """Place a service with the data of these claims, the best one first."""
        best, lost = claims[0], self._owners.lost
        if best in lost:
            facts = f"the data of {best.service} has left the cluster with {lost[best]}"
            return self._undecided(facts, best.service)
        hosts = {claim.host for claim in claims if claim not in lost}
        reason = "has its data" if best.service == service.name else f"with {best.service}"
        return _Decision(hosts, Rule.DATA, reason)

    def _by_unclaimed_files(self, group: Sequence[Service]) -> _Decision | None:
        """Place a group without claims on the host that has files in its volumes; None if no files decide."""
        written = [mount for member in group for mount in member.written]
        store_mounts = [
            mount for member in group for mount in member.written if mount.source in member.store_directories
        ]
        # Files in named volumes and in a data store's directories are data. If several hosts have data, a
        # user must choose.
        volume_hosts = self._with_files(mount for mount in written if mount.volume.storage is Storage.NAMED)
        store_hosts = self._with_files(store_mounts)
        if any(mount.has_files for mount in store_mounts):  # ``has_files`` is about this host
            store_hosts.add(self._me)
        data_hosts = volume_hosts | store_hosts
        if len(data_hosts) > 1:
            writer = next(member.name for member in group if member.written)
            facts = f"{' and '.join(self._names(data_hosts))} have files in its volumes"
            return self._undecided(facts, writer)
        # Users copy directories to each host, so files in a directory decide only if it is empty here.
        # ``_without_owner`` uses a data store's files on this host, unless they are outdated.
        other_hosts = self._with_files(mount for mount in written if not mount.has_files)
        hosts = volume_hosts or (store_hosts - {self._me} if store_hosts else other_hosts)
        if not hosts:
            return None
        return _Decision({min(hosts, key=self._order)}, Rule.DATA, "has files in its volumes")

    def _claims(self, service: Service) -> list[Claim]:
        """The claims on a service, or else the first claim on a volume that it mounts."""
        if service.is_replicated:
            return []
        of_mounts = (claim for mount in service.mounts for claim in self._owners.of_volume(mount.volume))
        return self._owners.of_service(service.name) or list(of_mounts)[:1]

    def _with_files(self, mounts: Iterable[Mount]) -> set[PeerName]:
        """The hosts that have unclaimed files in any of these mounts."""
        notices = self._owners.of_kind(ClaimKind.UNCLAIMED)
        return {notice.host for mount in mounts for notice in notices if covers(notice, mount.volume)}

    def _refused_here(self, group: Sequence[Service], decided: dict[str, _Decision]) -> dict[str, _Decision]:
        """Leave out a group if the daemon would refuse one of its services, because Compose would stop there.

        The services that this host owns still run.
        """
        here = [service for service in group if self._me in decided[service.name].hosts]
        containers = [  # as Compose would create them
            LocalContainer(id="", subject=one.name, mounts=one.mounts, is_replicated=one.is_replicated)
            for one in here
        ]
        for container in containers:
            if (obstacle := self._owners.refusal(self._me, container, containers)) is not None:
                others = self._names({claim.host for claim in obstacle.claims} - {self._me})
                state = f"has data on {' and '.join(others)}" if others else "is outdated here"
                decision = self._undecided(f"{obstacle.mount.volume.shown} {state}", container.service)
                return {one.name: decision for one in here if not self._owners.is_owner(self._me, one.name)}
        return {}

    def _without_port(self, group: Sequence[Service], decided: dict[str, _Decision]) -> dict[str, _Decision]:
        """Leave out the services whose published port belongs to another project, and their sidecars.

        Compose would remove the old container of such a service, and then stop at the refusal of the new one.
        """
        here = [service for service in group if self._me in decided[service.name].hosts]
        left_out: dict[str, _Decision] = {}
        for service in (service for service in here if service.port_refusal):
            if service.name in self._named:
                raise UserError(f"cannot start {service.name}: {service.port_refusal}", 409)
            self.warnings.append(f"{service.name} is left out: {service.port_refusal}")
            left_out[service.name] = _Decision(set(), Rule.UNDECIDED, "another project has its port")
        if not left_out:
            return {}
        for _ in range(len(here)):  # a sidecar can have sidecars, and no such chain is longer than this
            for service in here:
                if needed := service.attached_to & left_out.keys():
                    left_out.setdefault(service.name, _Decision(set(), Rule.UNDECIDED, f"with {min(needed)}"))
        return left_out

    def _undecided(self, facts: str, service: str) -> _Decision:
        command = f"tulle project claim {shell_word(self._cluster.project)} {shell_word(service)}"
        return _Decision(set(), Rule.UNDECIDED, f"{facts}; run `{command}` on the host with the right data")

    def _contradiction(self, service: Service, hosts: Set[PeerName]) -> UserError:
        owner = self._names(hosts)[0]
        subject = f"{shell_word(self._cluster.project)} {shell_word(service.name)}"
        return UserError(
            f"the data of {service.name} is on {owner}, which its label {HOSTS} does not list; remove the"
            f" label, or run `tulle project move {subject} SSH_TARGET` on {owner}",
            409,
        )

    # -- rules 2 to 5 ----------------------------------------------------------------------------------------

    def _listed(self, service: Service) -> set[PeerName]:
        """The hosts in a service's label. An unknown name is a warning, or an error if no name is known."""
        label, known = service.label or "", self._names(self._hosts)
        unknown = [name for name in names_in(label) if not any(is_listed(host, name) for host in known)]
        hosts = {host.id for host in self._hosts.values() if is_listed(host.name, label)}
        invalid = unknown or ([] if hosts else [label])  # a label without any name is invalid as a whole
        for name in invalid:
            nearest = get_close_matches(name, known, 1, cutoff=0.4)
            hint = f"did you mean {nearest[0]}?" if nearest else "`tulle host ls` lists the hosts"
            text = f"the label {HOSTS} of {service.name} lists {name[:80]!r}, which is not a host; {hint}"
            if not hosts:
                raise UserError(text, 409)
            self.warnings.append(text)
        return hosts

    def _without_owner(self, group: Sequence[Service], allowed: set[PeerName], has_label: bool) -> _Decision:
        """Place a group whose data no host owns. ``allowed``: the hosts that all its labels list.

        After the label, rule 1 gets a second chance, for restored files that only this host knows about.
        """
        names, has_data = {service.name for service in group}, any(service.written for service in group)
        if has_label and (not has_data or len(allowed) == 1):
            labelled = [service.name for service in group if service.label is not None]
            return _Decision(allowed, Rule.LABEL, f"label {HOSTS} of {labelled[0]}")
        outdated = self._with_outdated_copy(group)
        if self._me in allowed - outdated and any(service.has_restored_files for service in group):
            return _Decision({self._me}, Rule.DATA, "has files in its volumes")
        # The allowed hosts that have containers of the group.
        present = allowed & {replica.host for replica in self._cluster.replicas if replica.service in names}
        if has_data and present:  # a group with data gets only one host
            present = {self._me if self._me in present else min(present, key=self._order)}
        if names & self._named and self._me in allowed:
            return _Decision({self._me} if has_data else {self._me, *present}, Rule.NAMED, "you specified it")
        if present:
            return _Decision(present, Rule.STAYS, "has its container")
        return self._as_new(allowed, outdated, has_label)

    def _as_new(self, allowed: set[PeerName], outdated: set[PeerName], has_label: bool) -> _Decision:
        """Rule 5. ``outdated``: the hosts that have an outdated copy of the group's data."""
        with_project = {replica.host for replica in self._cluster.replicas}
        with_project |= {claim.host for claim in self._owners.standing}
        usable = {
            host
            for host in allowed - outdated
            if self._hosts[host].connected and not self._hosts[host].is_ephemeral
        }
        # With a label, the fallback is not this host: each listed host would then start its own copy.
        fallback = (usable or allowed) if has_label else {self._me}
        candidates = (usable & with_project) or fallback
        return _Decision({min(candidates, key=self._order)}, Rule.NEW, "new")

    def _with_outdated_copy(self, group: Sequence[Service]) -> set[PeerName]:
        volumes = [mount.volume for service in group for mount in service.written]
        return {mark.host for mark in self._owners.outdated() if any(covers(mark, each) for each in volumes)}

    # -- the result ------------------------------------------------------------------------------------------

    def describe(self, service: Service, decided: dict[str, _Decision]) -> Placement:
        """The service's row in the command's output. ``decided`` has the decisions for all services."""
        decision = decided[service.name]
        # In the row of "web" itself, "label tulle.hosts of web" becomes "label tulle.hosts".
        notes = [decision.reason.removesuffix(f" of {service.name}")]
        if decision.rule in (Rule.STAYS, Rule.NAMED) and len(decision.hosts) > 1:
            notes.append(f"on several hosts without the label {HOSTS}")
        listed = [host for host in self._hosts.values() if is_listed(host.name, service.label or "")]
        if service.written and len(decision.hosts) == 1 and len(listed) > 1:
            notes.append(f"on one host only, because it has data and no label {REPLICATED}")
        if decision.rule is Rule.NEW and self._me not in decision.hosts:
            notes.append("run this command there")
        if absent := self._names(host for host in decision.hosts if not self._hosts[host].connected):
            notes.append(f"{' and '.join(absent)} {'is' if len(absent) == 1 else 'are'} unreachable")
        for job in service.jobs if self._me in decision.hosts else ():
            if job in decided and self._me not in decided[job].hosts:
                elsewhere = ", ".join(self._names(decided[job].hosts)) or "no host"
                notes.append(f"does not wait for {job} on {elsewhere}")
        return Placement(
            service=service.name,
            hosts=self._names(decision.hosts),
            is_here=self._me in decision.hosts,
            rule=decision.rule,
            reason="; ".join(notes),
        )

    def is_replaced(self, replica: Replica, hosts: Set[PeerName]) -> bool:
        """Whether to remove a container from this host, given the ``hosts`` on which its service belongs."""
        if replica.host != self._me or self._me in hosts or replica.has_data:
            return False
        others = (other for other in self._cluster.replicas if other.service == replica.service)
        return any(
            other.is_ready and other.host in hosts and self._hosts[other.host].connected for other in others
        )

    def _order(self, host: PeerName) -> tuple[str, PeerName]:
        """The sort key with which all hosts choose the same one of several candidates."""
        return self._hosts[host].name, host

    def _names(self, hosts: Iterable[PeerName]) -> list[str]:
        return sorted(self._hosts[host].name for host in hosts if host in self._hosts)
