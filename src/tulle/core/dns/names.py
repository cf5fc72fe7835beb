"""Serves the requests that add, remove and look up DNS names on this host.

These are the names of attached containers and of the exposed host, and the names from ``tulle dns add``. The
module ``container_names`` writes the DNS records. The parameter ``container`` is a holder's ident.

A container's *default name* is derived from its name in the engine. While a container is not *ready*, its
names are registered with the prefix ``_unhealthy``, so that clients prefer other containers.
``when_not_ready`` adds that prefix to a name, and ``when_ready`` removes it.

The nameserver does no I/O, so a change is saved and gossiped only when the runner executes the node's events:
immediately with ``pump``, or with ``pump_soon`` together with the other changes of this event loop turn.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Address

from tulle.core.dns.container_names import add_name, remove_names
from tulle.core.dns.schema import NameRequest
from tulle.core.node.runner import NodeRunner, now
from tulle.errors import StorageError, UserError
from tulle.host.concurrency import failures
from tulle.host.state.store import Record
from tulle.names.catalog import resolvable, when_not_ready, when_ready
from tulle.names.hostname import of_container
from tulle.names.nameserver import Nameserver
from tulle.names.nearest import prefer_host, without_nearest
from tulle.names.short_names import short_name, truncated_id
from tulle.node.node import Node
from tulle.node.records import saved_values
from tulle.problems import Code
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.dns_records import DnsRecord
from tulle.resources.port_claims import name_of

_WORK = "default name"  # the key in ``failures`` for a container that gets no DNS name
_GIVE_NAME = "rename it, or give it a name with `tulle dns add`"
_KIND, _KEY = "daemon", "names-off"  # of the stored ``names_record``


def names_record(off: bool) -> Record:
    """The record that says whether DNS names are turned off in this run."""
    return Record(_KIND, _KEY, b"1" if off else b"")


def names_were_off(records: Iterable[tuple[str, str, bytes]]) -> bool:
    """Whether DNS names were turned off in the last run."""
    return any(saved_values(records, _KIND, _KEY))


def learn_from_others(node: Node, others_named: bool) -> None:
    """Prepare a starting daemon for the DNS names of other hosts.

    From now on, these names are saved on disk. Queries also wait until gossip has brought them, unless this
    host has always been alone. ``others_named``: whether this start has targets to connect to.
    """
    if node.names is None:
        return
    node.names.snapshot.is_enabled = True
    owners = frozenset() if node.ipam is None else node.ipam.ring.owners
    others_own_addresses = bool(owners - {node.mesh.self_name})
    if others_named or node.mesh.config.known_peers or others_own_addresses:
        node.names.learn(now())


def start_sync_timeout(runner: NodeRunner) -> None:
    """Start the time limit for which queries wait for other hosts' names. Call it when dialling begins."""
    if runner.node.names is not None and runner.node.names.learning is not None:
        runner.node.names.learning.extend_sync(now())
        runner.pump()


class Names:
    """Wraps the node's nameserver. With ``--no-dns``, most calls do nothing."""

    def __init__(
        self, runner: NodeRunner, is_ready: Callable[[str, IPv4Address], bool] = lambda holder, address: True
    ) -> None:
        """``is_ready``: whether a container may get new clients."""
        self._is_ready = is_ready
        self._runner = runner
        self.unnamed: dict[str, str] = {}
        """Containers that could not have their own name in DNS, with the reason."""
        self.listeners: list[Callable[[str], None]] = []
        """Called with a container whose names change. For a removal, the call comes before the change."""

    @property
    def nameserver(self) -> Nameserver:
        """Raises UserError when names are off."""
        if self._runner.node.names is None:
            raise UserError("names are turned off here (--no-dns)", 404)
        return self._runner.node.names

    @property
    def domain(self) -> str:
        """The domain of all names, with its final dot; "" when names are off."""
        return self._runner.node.names.domain if self._runner.node.names is not None else ""

    async def add(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> None:
        """Give a container a name at each of these addresses. Raises UserError, or StorageError."""
        new = self.put(container, hostname, addresses)
        try:
            await self._runner.saved()
        except StorageError:
            for address in new:
                self._remove(container, hostname, address)
            self._runner.pump()
            raise

    def put(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> list[IPv4Address]:
        """Like ``add``, without waiting for the disk. Returns the addresses at which the name is new.

        Raises UserError.
        """
        nameserver = self.nameserver
        new = []
        for address in addresses:
            record = DnsRecord(container, hostname, address)
            is_new = add_name(nameserver, record, self._is_ready(container, address))
            if is_new:
                new.append(address)
        self.unnamed.pop(container, None)
        failures.resolved(_WORK, of=container)
        if new:
            self._changed(container)
            self._runner.pump_soon()
        return new

    def _changed(self, container: str) -> None:
        for listener in self.listeners:
            listener(container)

    def _remove(self, container: str | None, hostname: str | None, address: IPv4Address | None) -> int:
        """Remove the matching names, and return their number. An argument of None matches all."""
        affected = self.holders() if container is None else [container]
        for holder in affected:
            self._changed(holder)
        return remove_names(self.nameserver, container, hostname, address)

    async def remove(self, request: NameRequest) -> int:
        """Remove the matching names of this host; returns their number. Raises UserError, or StorageError."""
        if self._runner.node.names is None:
            return 0
        wanted: Sequence[IPv4Address | None] = request.addresses or (None,)  # None: at any address
        removed = sum(self._remove(request.container, request.hostname, address) for address in wanted)
        await self._runner.saved()
        return removed

    def lookup(self, name: str) -> list[IPv4Address]:
        """The addresses of a name on any network, for `tulle dns lookup`.

        Two prefixes are special, unless the whole name is registered. ``tasks.web`` also includes the
        containers of ``web`` that are not ready, and ``nearest.web`` prefers this host's containers.
        """
        if found := self._best_addresses(name):
            return found
        prefix, _, service = name.partition(".")
        if service and prefix.lower() == "tasks":
            ready, unready = self._ready_then_unready(service)
            return sorted({*ready, *unready})
        if plain := without_nearest(name):
            candidates, directory = self._best_addresses(plain), self.nameserver.directory
            records = [key for address in candidates for key in directory.at(int(address))]
            return list(prefer_host(candidates, records, self.nameserver.peer))
        return []

    def _best_addresses(self, name: str) -> list[IPv4Address]:
        """The addresses of a name's ready containers; if there are none, of those that are not ready."""
        for addresses in self._ready_then_unready(name):
            if addresses:
                return list(addresses)
        return []

    def _ready_then_unready(self, name: str) -> Iterator[Sequence[IPv4Address]]:
        yield self.nameserver.lookup(name)
        yield self.nameserver.lookup(when_not_ready(of_container(name, self.domain)))

    def last_holder(self, address: IPv4Address, zone: str = "") -> tuple[str, str] | None:
        """For messages: the container that has an address or had it last, and its host; None if unknown.

        This also finds a stopped container, which keeps an address that a user chose, because its names are
        still known for a while. ``zone``: the suffix of the names on an isolated network, which is left out.
        """
        nameserver = self._runner.node.names
        last = nameserver.latest_at(address) if nameserver is not None else None
        if nameserver is None or last is None:
            return None
        # ``absent`` has the last known names of the hosts whose daemons are unreachable.
        known = (entry.key for entry in (*nameserver.entries(), *nameserver.absent.entries()))
        of_holder = (
            key.hostname
            for key in known
            if (key.origin, key.container, key.address) == (last.origin, last.container, last.address)
        )
        hostnames = resolvable(of_holder) or [last.hostname]  # without prefixes and internal names
        names = dict.fromkeys(short_name(name, zone.lstrip(".") or self.domain) for name in hostnames)
        return f"the container {' or '.join(names)}", self._runner.node.mesh.label(last.origin)

    def add_derived(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> None:
        """``put`` a container's default name in our domain. If that fails, ``unnamed`` has the reason."""
        if self._runner.node.names is None:
            return
        try:
            self.put(container, of_container(hostname, self.nameserver.domain), addresses)
        except UserError as error:
            self.unnamed[container] = f"{error}; give it one with --hostname"
            if not self.records_of(container):
                effect = f"{truncated_id(container)} gets no name in DNS"
                failures.report(_WORK, Code.SETTING_UNAPPLIED, effect, error, _GIVE_NAME, of=container)

    def rename(self, container: str, former: str, hostname: str) -> None:
        """Give a container another default name at each address where it has the former name."""
        domain = self.domain.lower()
        qualified = f"{former.rstrip('.')}.".lower()
        if not qualified.endswith(f".{domain}"):
            qualified += domain
        addresses = [address for name, address in self.records_of(container) if name.lower() == qualified]
        if addresses:
            self._remove(container, former, None)
            self.add_derived(container, hostname, addresses)
            self._runner.pump_soon()  # one write, so that a crash cannot leave it without a name

    def keep_only(self, container: str, records: Collection[tuple[str, IPv4Address]]) -> None:
        """Remove the names of a container, except these at these addresses."""
        for name, address in self.records_of(container):
            if (name, address) not in records:
                self._remove(container, name, address)
                self._runner.pump_soon()

    def published_ports(self, container: str) -> set[tuple[str, int]]:
        """The ports of a container to which published ports forward, each with "tcp" or "udp"."""
        node, records = self._runner.node, self.records_of(container)
        names = {name.lower() for name, _ in records}
        from_label = {  # `tulle.publish`, which the container record has for each endpoint
            (port.protocol, backend.target)
            for address in {int(address) for _, address in records}
            for endpoint in node.containers.endpoints.at(address)
            if (endpoint.origin, endpoint.holder) == (node.hosts.me, container)
            for port, backend in endpoint.ports.items()
        }
        from_settings = {  # `tulle port add`, which selects containers by name
            (setting.protocol, setting.target)
            for setting in node.settings.of_kind(PublishedPort)
            if f"{name_of(setting)}.{self.domain}" in names
        }
        return from_label | from_settings

    def container_gone(self, container: str) -> None:
        self.unnamed.pop(container, None)
        failures.resolved(_WORK, of=container)
        if self._runner.node.names is not None:
            remove_names(self.nameserver, container, None, None)
            self._runner.pump()

    def address_gone(self, container: str, address: IPv4Address) -> None:
        if self._runner.node.names is not None:
            self._remove(container, None, address)
            self._runner.pump()

    def holders(self) -> Collection[str]:
        names = self._runner.node.names
        return names.containers() if names is not None else ()

    def records_of(self, container: str) -> list[tuple[str, IPv4Address]]:
        """Each name of a container with each of its addresses. Names lack the prefix for "not ready"."""
        names = self._runner.node.names
        records = names.records_of(container) if names is not None else []
        return list(dict.fromkeys((when_ready(name), at) for name, at in records))

    def of(self, container: str) -> list[str]:
        """The names of a container, for ``ps`` and the report."""
        names = self._runner.node.names
        return names.names_of(container) if names is not None else []
