"""The label ``tulle.publish``: turns it into *claims*, the DNS names that make a container a backend of a
published port on all hosts.

It writes only this host's names (see ``resources.published_ports``). They follow the container's
readiness like all its names, and are removed with its address.

Services that claim the same port queue for it, and each claim's name includes its *place* in that queue. It
also includes the network, so replicas share a port only if they publish it on the same network. A container
on several networks must therefore choose the network that its replicas use (``PublishLabels._backend``).
"""

import logging
from collections.abc import Iterable, Sequence, Set
from typing import NamedTuple

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.core.dns.views import belongs_to
from tulle.errors import UserError
from tulle.features.published_ports.port_status import OpenPorts
from tulle.features.published_ports.projects import project_of
from tulle.host.concurrency import failures
from tulle.names.catalog import Catalog, Kind
from tulle.names.hostname import is_hostname
from tulle.names.short_names import some_of
from tulle.networks.endpoints import Endpoint
from tulle.problems import Code
from tulle.resources.channel import PublishedPort
from tulle.resources.published_ports import (
    LABEL,
    claim_of_name,
    name_of,
    names_for,
    parse_ports,
    parts_outside,
    port_of,
    ports_in_label,
)
from tulle.resources.unapplied import RECREATE, Unapplied, label_of

log = logging.getLogger(__name__)


class DesiredBackend(NamedTuple):
    """The ``names``, without a domain, that a container has at its ``endpoint``; and what was left out.

    ``moves_from``: the endpoint whose places in the ports' queues it takes over.
    """

    endpoint: Endpoint | None = None
    names: Sequence[str] = ()
    unapplied: Sequence[Unapplied] = ()
    moves_from: Endpoint | None = None


class _Rank(NamedTuple):
    """Orders the claims of one service on several networks; the lowest wins."""

    place_in_queue: int
    is_foreign: bool
    """The network is not its Compose project's. That loses a tie, so replicas follow a moved claim."""
    name: str


def desired_backend(
    container: ContainerInfo, endpoints: Sequence[Endpoint], open_ports: OpenPorts, is_old: bool = False
) -> DesiredBackend:
    """What the label of a container asks for. The first endpoint that is not internal gets the clients.

    ``is_old``: the container is from before the upgrade to 0.16, so it keeps exactly the ports that it had.
    """
    labels, subject = container.labels, label_of(LABEL, container.shown)
    if labels.one_off or not endpoints:  # `compose run` gives a container no ports, either
        return DesiredBackend()
    if labels.inherited.get(LABEL, "").strip():
        reason = "is ignored: it is inherited from the image"
        remedy = "set another value on the container (an empty one for no port), or use `tulle port add`"
        return DesiredBackend(unapplied=[Unapplied(subject, reason, remedy)])
    text, unapplied = labels.own.get(LABEL, "").strip(), []
    try:
        text = text if is_old else ports_in_label(text)
        if not text:
            return DesiredBackend()
        names = names_for(text, labels.service or container.name)
    except UserError as error:
        reason, remedy = f"publishes no port: {error}", f"correct the label, and {RECREATE}"
        return DesiredBackend(unapplied=[Unapplied(subject, reason, remedy)])
    endpoint = next((endpoint for endpoint in endpoints if not endpoint.network.internal), None)
    if endpoint is None:
        reason = "publishes no port, because all its networks are internal"
        return DesiredBackend(unapplied=[Unapplied(subject, reason, "connect it to a network that is not")])
    try:
        ports_in_label(text)
    except UserError as error:  # only for an old container
        reason = f"opens a port to everybody, and is refused for new containers: {error}"
        unapplied.append(Unapplied(subject, reason, f"then {RECREATE}"))
    closed = [
        str(port) for port, _ in parse_ports(text) if list(parts_outside(port, open_ports.closed())) != [port]
    ]
    if closed and open_ports.allowed:  # a host that opens no port at all only runs backends
        reason = f"names {some_of(closed)}, which this host does not open"
        remedy = "choose another port, or add it to --published-ports unless tulle itself uses it"
        unapplied.append(Unapplied(subject, reason, remedy))
    return DesiredBackend(endpoint, names, tuple(unapplied))


def without_containers(settings: Iterable[PublishedPort], catalog: Catalog, domain: str) -> list[Unapplied]:
    """The ports that `tulle port add` has given to a name that no container has, healthy or not."""
    found = []
    for setting in settings:
        name, port = name_of(setting), port_of(setting)
        if not catalog.named(f"{name}.{domain}"):
            reason = f"has no backend, because no running container is called {name}"
            remedy = f"start one, or run `tulle port rm {port}`"
            if "." not in name:
                reason += " on the shared network"
                remedy += "; for another network, add the port with --network"
            found.append(Unapplied(f"port {port}", reason, remedy))
    return found


class PublishLabels:
    def __init__(
        self, containers: Containers, open_ports: OpenPorts, pre_upgrade: Set[str] = frozenset()
    ) -> None:
        self._pre_upgrade = pre_upgrade
        self._containers, self._inventory, self._names = containers, containers.inventory, containers.names
        self._open_ports = open_ports
        self._logged: dict[str, Sequence[Unapplied]] = {}  # the last warnings, by container id
        self._chosen: dict[str, Endpoint] = {}
        """The endpoint that gets the clients, for each container that has several."""

    def reconcile(self, container: ContainerInfo) -> None:
        """A container or one of its endpoints has changed. While its label is not known, its names stay."""
        labels = container.labels
        self._chosen.pop(container.id, None)
        if not container.runs or not self._names.domain or LABEL not in {*labels.own, *labels.inherited}:
            return
        endpoints = self._inventory.endpoints_of(container)
        backend = self._backend(container, endpoints)
        if self._logged.get(container.id, ()) != backend.unapplied:
            self._logged[container.id] = backend.unapplied
            for item in backend.unapplied:
                log.warning("%s", item)
        # The holder of an endpoint's names is "" while the endpoint can have none.
        chosen_holder = self._containers.name_holder(backend.endpoint) if backend.endpoint is not None else ""
        moved = self._moved_names(container, backend)
        for holder in set(map(self._containers.name_holder, endpoints)) - {"", chosen_holder}:
            self._names.publish(holder, (), ())  # withdraw the claims on its other networks
        if backend.endpoint is not None and chosen_holder:
            names = [self._containers.full_name(name, backend.endpoint) for name in backend.names]
            try:
                addresses = [address.ip for address in backend.endpoint.addresses]
                # The moved claims come first, or ``publish`` would queue the container at the end.
                self._names.add_internal(chosen_holder, Kind.PUBLISHED_PORT, moved, addresses)
                self._names.publish(chosen_holder, names, addresses, project_of(container))
            except UserError as error:
                effect = f"the container {container.shown} publishes no port"
                failures.report(LABEL, Code.SETTING_UNAPPLIED, effect, error, of=backend.endpoint.veth)
            else:
                failures.cured(LABEL, of=backend.endpoint.veth)
        if backend.endpoint is not None and len(endpoints) > 1:
            self._chosen[container.id] = backend.endpoint

    def follow_replicas(self) -> None:
        """Names have changed. Replicas that started at the same time may have chosen different networks."""
        for container in filter(None, map(self._inventory.get, list(self._chosen))):
            wanted = self._backend(container, self._inventory.endpoints_of(container)).endpoint
            if container.id in self._chosen and wanted != self._chosen[container.id]:
                self.reconcile(container)

    def _desired(self, container: ContainerInfo, endpoints: Sequence[Endpoint]) -> DesiredBackend:
        return desired_backend(container, endpoints, self._open_ports, container.id in self._pre_upgrade)

    def _backend(self, container: ContainerInfo, endpoints: Sequence[Endpoint]) -> DesiredBackend:
        """Like ``desired_backend``, but chooses among several networks, so that replicas share the port.

        The *default* is the endpoint that ``desired_backend`` chooses. Only the label's first port decides.
        """

        def is_foreign(endpoint: Endpoint) -> bool:
            return not (container.labels.project and belongs_to(endpoint.network, container.labels.project))

        if container.runtime is not Runtime.DOCKER:  # only Docker tells which network came first
            endpoints = sorted(endpoints, key=is_foreign)
        default = self._desired(container, endpoints)
        if default.endpoint is None or len(endpoints) == 1:
            return default
        holder_of = self._containers.name_holder
        claims: dict[_Rank, Endpoint] = {}  # the networks on which its service has claimed the port already
        for endpoint in endpoints:
            name = self._claim_name(container, default.names[0], endpoint)
            exists = is_hostname(name) and self._names.nameserver.catalog.named(name)
            claim = claim_of_name(name, self._names.domain) if exists else None
            if claim is not None and not endpoint.network.internal and holder_of(endpoint):
                claims.setdefault(_Rank(claim.place, is_foreign(endpoint), claim.name), endpoint)
        if not claims:
            return default
        # Join the claim that is first in the port's queue. But if it is on a foreign network, and no other
        # replica has it, move it to the default, which must be on a network of the project.
        claimed = claims[min(claims)]
        if is_foreign(claimed) and not is_foreign(default.endpoint) and holder_of(default.endpoint):
            name = self._claim_name(container, default.names[0], claimed)
            if all(record.ip in claimed.ips for record in self._names.nameserver.catalog.named(name)):
                return default._replace(moves_from=claimed)
        return default._replace(endpoint=claimed)

    def _claim_name(self, container: ContainerInfo, name: str, endpoint: Endpoint) -> str:
        """The complete DNS name of a claim on an endpoint's network, with its place in the queue."""
        return self._names.queued(self._containers.full_name(name, endpoint), project_of(container)).lower()

    def _moved_names(self, container: ContainerInfo, backend: DesiredBackend) -> list[str]:
        """The complete names on the new network, each with the place that it has on the former network."""
        if backend.endpoint is None or backend.moves_from is None:
            return []
        zone = self._containers.full_name("", backend.moves_from).lower()
        former = (self._claim_name(container, name, backend.moves_from) for name in backend.names)
        return [self._containers.full_name(name.removesuffix(zone), backend.endpoint) for name in former]

    def forget(self, container_id: str) -> None:
        self._logged.pop(container_id, None)
        self._chosen.pop(container_id, None)

    def unapplied(self) -> list[Unapplied]:
        found: list[Unapplied] = []
        for container in self._inventory.active():
            backend = self._desired(container, self._inventory.endpoints_of(container))
            found += backend.unapplied
            if backend.names and not self._names.domain:
                reason = "publishes no port, because this host runs with --no-dns"
                found.append(Unapplied(label_of(LABEL, container.shown), reason, "turn DNS on"))
        return found
