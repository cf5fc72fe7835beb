"""Writes the configuration files in the directories that Traefik containers mount, from the labels of the
containers on all hosts.

The mount is the only setting: tulle takes any container that mounts such a directory for a Traefik. That
Traefik gets the *backends*, the containers with Traefik labels, that share a network with it and match its
*constraints*, which are Traefik's expressions for selecting containers by label.

1. ``_publish`` computes this host's ``Offer``, which lists its Traefiks (``proxies``) and its backends. The
   offer is kept in ``_exchange.own``, which is None until this host's containers are known.
2. The ``Exchange`` fetches the other hosts' offers.
3. ``_write`` turns all offers into the files.

``Addresses`` maps the ID of each network of a container to its address there.
"""

import asyncio
from collections.abc import Iterator, Set
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.core import Core
from tulle.errors import UserError
from tulle.features.traefik.backend_labels import own_labels
from tulle.features.traefik.exchange import PACE, Exchange
from tulle.features.traefik.file_backends import addresses_of, desired_backend, docker_name
from tulle.features.traefik.files import Files, encode
from tulle.features.traefik.schema import Addresses, Backend, Offer
from tulle.features.traefik.servers import records_at, served_configuration
from tulle.features.traefik.static_configuration import UNREAD, Finding, Verdict, find_constraints
from tulle.host.concurrency.checks import Check
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.networks.endpoints import Endpoint
from tulle.networks.network import SHARED
from tulle.node.node_events import HostsChanged
from tulle.resources.traefik import Labelled
from tulle.resources.traefik_constraints import LABEL as CONSTRAINTS
from tulle.resources.traefik_constraints import check, is_label, selects
from tulle.resources.unapplied import RECREATE, Unapplied, label_of

REPAIR_INTERVAL = 60.0
"""Seconds between checks that the files still have the right content."""
STARTUP_INTERVAL = 1.0
"""Seconds between checks while this host's containers or the other hosts' names are incomplete."""


class _Encoded(NamedTuple):
    """A directory's configuration file, with the ``inputs`` that it was built from.

    ``conflicts``: the Traefik routers for which replicas have different labels.
    """

    data: bytes
    inputs: object
    conflicts: set[str]


class FileProvider:
    def __init__(self, core: Core) -> None:
        self._runner, self._node = core.runner, core.runner.node
        self._inventory, self._networks = core.inventory, core.networks
        self._files = Files(core.options.state_dir)
        self._offer_check = Check("the list of containers for Traefik", self._publish, pace=PACE)
        self._file_check = Check("Traefik's configuration", self._write, pace=PACE)
        self._exchange = Exchange(core.runner, core.rpc, self._file_check.request)
        self._tracked = {container.id for container in self._inventory if self._is_relevant(container)}
        """The IDs of this host's Traefiks and containers with Traefik labels."""
        self._directories: dict[Path, set[str]] = {}
        """The IDs of the networks of each directory's Traefiks."""
        self._constraints: dict[Path, set[str]] = {}
        """The constraints of each directory's Traefiks. A backend must match all of them."""
        self._encoded: dict[Path, _Encoded] = {}
        self._findings: dict[str, Finding] = {}
        """By container ID: what was found in the static configuration of each Traefik that lacks tulle's
        constraints label. See ``_writable_directories``."""

    async def load(self) -> None:
        self._exchange.offers = await asyncio.to_thread(self._files.read_offers)

    def start(self) -> None:
        self._runner.subscribe(HostsChanged, self._hosts_changed)
        self._runner.spawn(self._offer_check.run())
        self._runner.spawn(self._file_check.run(immediately=False))

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if before is not None and before.id in self._tracked:
            self._tracked.remove(before.id)
            self._offer_check.request()
        if after is not None and self._is_relevant(after):
            self._tracked.add(after.id)
        self.attachments_changed()

    def attachments_changed(self) -> None:
        """Containers may have other networks or addresses."""
        if self._tracked:
            self._offer_check.request()

    def names_changed(self) -> None:
        if self._directories:
            self._file_check.request()

    def _hosts_changed(self, _: HostsChanged) -> None:
        self._exchange.reconcile()
        if self._exchange.offers:
            self._file_check.request()

    async def catch_up(self) -> bool:
        """Update the files now. Returns whether that worked."""
        return not self._directories or await self._file_check.catch_up()

    def proxies(self) -> list[Addresses]:
        """The addresses of each known Traefik, on any host."""
        return [proxy for offer in self._offers().values() for proxy in offer.proxies]

    def endpoints_of(self, container: ContainerInfo) -> list[Endpoint]:
        """A container's endpoints, or those of the container whose network namespace it shares."""
        return self._inventory.endpoints_of(self._inventory.network_owner(container) or container)

    @property
    def conflicts(self) -> set[str]:
        """The Traefik routers for which replicas have different labels."""
        return {router for encoded in self._encoded.values() for router in encoded.conflicts}

    def unapplied(self) -> Iterator[Unapplied]:
        own = self._exchange.own or Offer()
        has_traefik_or_backend = own != Offer()
        is_dns_off = self._node.names is None
        if is_dns_off and self.proxies() and has_traefik_or_backend:
            yield Unapplied("Traefik", "needs DNS, which is off on this host", "remove the option --no-dns")
        for container in self._containers():
            is_running = container.state is RunState.RUNNING
            if is_running and self._mounted(container) and not self.endpoints_of(container):
                reason = f"gets no routes, because {container.shown} is on no tulle network"
                yield Unapplied("Traefik", reason, "create its network with `-d tulle`")
            if is_running:
                yield from self._unapplied_constraints(container)
        if not own.proxies:  # only a host with a Traefik needs the labels of other hosts
            return
        for peer, error in self._exchange.errors().items():
            host = self._node.hosts[peer].display_name
            remedy = f"see `tulle status` on {host}"
            yield Unapplied("Traefik", f"gets no new labels from {host} ({error})", remedy)

    def _unapplied_constraints(self, container: ContainerInfo) -> Iterator[Unapplied]:
        subject, directories = f"Traefik in {container.shown}", self._mounted(container)
        own_constraints = set(container.constraints)
        if not directories:
            if CONSTRAINTS in container.labels.own:
                reason = "has no effect, because it does not mount tulle's directory for Traefik"
                yield Unapplied(label_of(CONSTRAINTS, container.shown), reason, "give the label to Traefik")
            return
        finding = self._findings.get(container.id, UNREAD)
        if finding.verdict is Verdict.WITHHELD:
            remedy = f"copy the expression to the container's label {CONSTRAINTS}; an empty one selects all"
            yield Unapplied(subject, f"gets no routes, because {finding.reason}", remedy)
        elif any(self._constraints.get(path, own_constraints) != own_constraints for path in directories):
            reason = "is limited by the constraints of another Traefik with the same directory"
            yield Unapplied(subject, reason, f"let one of them mount {directories[0]}-NAME instead")
        for expression in own_constraints:
            try:
                check(expression)
            except UserError as error:
                yield Unapplied(subject, f"gets no routes: {error}", f"correct that, and {RECREATE}")

    # -- this host's containers

    def _is_relevant(self, container: ContainerInfo) -> bool:
        return bool(own_labels(container) or self._mounted(container) or container.constraints)

    def _mounted(self, container: ContainerInfo) -> list[Path]:
        """The directories for Traefik that this container mounts. It is a Traefik if there are any."""
        return list(filter(self._files.is_for_traefik, map(Path, container.bind_mounts)))

    def _containers(self) -> list[ContainerInfo]:
        return list(filter(None, map(self._inventory.get, sorted(self._tracked))))

    def _publish(self) -> float | None:
        if self._inventory.is_incomplete:
            return STARTUP_INTERVAL
        directories: dict[Path, set[str]] = {}
        proxies, backends = [], []
        self._constraints = {}
        for container in self._containers():
            for directory in self._mounted(container):
                addresses = self._proxy(container)
                proxies.append(addresses)
                directories.setdefault(directory, set()).update(addresses.keys())
                self._constraints.setdefault(directory, set()).update(set(container.constraints))
            if backend := desired_backend(container, self.endpoints_of(container)):
                backends.append(backend)
        # The first offer always causes a write, because the previous daemon's files may be obsolete.
        if directories or self._directories or self._exchange.own is None:
            self._file_check.request()
        self._directories = directories
        self._exchange.publish(Offer(tuple(proxies), tuple(backends)))
        return None

    def _proxy(self, container: ContainerInfo) -> Addresses:
        """A Traefik's addresses.

        A stopped Traefik still lists its networks, with "" as the address. So its file stays up to date, and
        it finds current routes when it starts.
        """
        addresses = addresses_of(self.endpoints_of(container))
        if container.state is RunState.RUNNING:
            return addresses
        known = SHARED, *self._networks.all()
        return {network.id: "" for network in known if docker_name(network) in container.networks} | addresses

    # -- the files

    def _offers(self) -> dict[PeerName, Offer]:
        return self._exchange.offers | {self._node.hosts.me: self._exchange.own or Offer()}

    async def _write(self) -> float | None:
        names = self._node.names  # None if DNS is off
        if self._exchange.own is None:
            return None  # this host's containers are not known yet, so the previous daemon's files stay
        writable = await self._writable_directories()
        if names is not None:
            self._forget_lost_hosts(names)
            self._encoded = {directory: self._encode(directory, names) for directory in writable}
        configurations = {directory: encoded.data for directory, encoded in self._encoded.items()}
        await asyncio.to_thread(self._files.write, configurations, dict(self._exchange.offers))
        if names is None or not self._directories:
            return None
        return STARTUP_INTERVAL if names.is_learning else REPAIR_INTERVAL

    async def _writable_directories(self) -> list[Path]:
        """The directories that get a file: those whose Traefiks would serve no container that they exclude.

        A Traefik without tulle's constraints label may have constraints in its static configuration, which
        tulle does not apply. That configuration can be read only while Traefik runs. Until then, an existing
        file from tulle is kept up to date, so that a restart finds its routes, but none is created.
        """
        traefiks = [container for container in self._containers() if self._mounted(container)]
        unlabelled = [traefik for traefik in traefiks if not _has_constraints_label(traefik)]
        pids = {traefik.id: traefik.pid for traefik in unlabelled if traefik.runs and traefik.pid}
        directories = list(self._directories)

        def read() -> tuple[dict[str, Finding], set[Path]]:
            """The findings for the Traefiks that still run, and the directories that have a file."""
            with_file = set(filter(self._files.has_configuration, directories))
            findings = {ident: find_constraints(pid) for ident, pid in pids.items()}
            return {ident: finding for ident, finding in findings.items() if finding != UNREAD}, with_file

        fresh, with_file = await asyncio.to_thread(read)
        known = self._findings | fresh  # a stopped Traefik keeps its last finding
        self._findings = {traefik.id: known.get(traefik.id, UNREAD) for traefik in unlabelled}

        def may_write(directory: Path) -> bool:
            verdicts = {
                self._findings[traefik.id].verdict if traefik in unlabelled else Verdict.ALLOWED
                for traefik in traefiks
                if directory in self._mounted(traefik)
            }
            if Verdict.WITHHELD in verdicts:
                return False
            return Verdict.ALLOWED in verdicts or directory in with_file

        return list(filter(may_write, self._directories))

    def _forget_lost_hosts(self, names: Nameserver) -> None:
        """Drop the offers of disconnected hosts whose backends have no DNS names left. A host without a
        daemon keeps its names for as long as its containers are reachable."""
        for peer, offer in list(self._exchange.offers.items()):
            if names.is_learning or self._node.hosts.is_connected(peer):
                continue
            addresses = (address for backend in offer.backends for address in backend.addresses.values())
            if not any(records_at(address, peer, names.catalog) for address in addresses):
                del self._exchange.offers[peer]

    def _encode(self, directory: Path, names: Nameserver) -> _Encoded:
        """A directory's configuration. Cached: most changes of DNS names do not concern Traefik."""
        networks, catalog = self._directories[directory], names.catalog
        constraints = self._constraints[directory]
        by_host = {
            host: [
                backend for backend in _reachable(offer.backends, networks) if selects(constraints, backend)
            ]
            for host, offer in self._offers().items()
        }
        records = [
            records_at(backend.address, host, catalog) for host in by_host for backend in by_host[host]
        ]
        inputs = by_host, records, self._node.failed, self._node.drained, names.is_learning
        if (last := self._encoded.get(directory)) and last.inputs == inputs:
            return last
        conflicts: set[str] = set()  # ``served_configuration`` fills it
        data = encode(served_configuration(by_host, catalog, names.is_learning, conflicts))
        return _Encoded(data, inputs, conflicts)


def _has_constraints_label(traefik: ContainerInfo) -> bool:
    return any(map(is_label, {**traefik.labels.own, **traefik.labels.inherited}))


def _reachable(backends: tuple[Backend, ...], networks: Set[str]) -> Iterator[Labelled]:
    """The backends on any of these networks, each with its address there."""
    for backend in backends:
        if common := [address for network, address in backend.addresses.items() if network in networks]:
            yield structs.replace(backend.labelled, address=common[0])
