"""Remembers the last holder of each address, so that a restarted or updated Docker container gets it again.

Other hosts may still associate the address with its last holder: they learn of changes late, and not at all
during a partition or while their daemon is down. So only a *successor* gets it: a container that is meant to
have that holder's names, rights and published ports anyway. Against all other containers, the address is
reserved (``core.networks.reservations``), and ``features.quarantine`` covers those that get it nevertheless.

A successor is the same container, a replica of the same Compose service, or else a container with the same
name, if the holder had no other names. It must publish at least the holder's ports. A quarantined container
is cut off from each other host until that host confirms that it has dropped the last holder's names.

The quarantine asks ``displaced_by`` whom a new endpoint replaces. Two cases need no quarantine:

- The IPAM driver has given the address to a successor (``allocated``).
- All hosts have confirmed in advance that they have dropped the last holder's names: ``begin_confirmation``
  lists the holders to ask about, and ``mark_dropped`` records each success.
"""

import string
from collections.abc import Callable, Iterable, Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network
from itertools import count

import msgspec

from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.core.networks.reservations import Reservations
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.networks.endpoints import Change, Endpoint, Endpoints
from tulle.networks.network import SHARED, Network
from tulle.resources.labels import PROJECT, SERVICE
from tulle.resources.port_forms import LABEL as PUBLISH
from tulle.runtimes.docker.client import Summary

KIND = "docker-former-address"

MAX_REMEMBERED = 4096
"""Beyond that, a sixteenth of the holders is evicted."""


class Holder(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The last container that had an address, with what is needed to recognize its successor.

    - ``service``: what its replicas have in common (``_service``); "" outside of Compose.
    - ``has_other_names``: it has aliases or a host name.
    - ``published``: the entries of its label ``tulle.publish``.
    - ``sequence``: greater for later holders.
    - ``is_one_off``: it is from ``docker compose run``, or has ``--rm``. It reserves nothing.
    - ``is_expired``: its network was removed, which has ended the reservation. The network may exist again.
    """

    address: int
    network_id: str
    container_id: str
    name: str
    service: str = ""
    has_other_names: bool = False
    published: frozenset[str] = frozenset()
    sequence: int = 0
    is_one_off: bool = False
    is_expired: bool = False

    @property
    def key(self) -> str:
        return _key(self.network_id, IPv4Address(self.address))

    def is_succeeded_by(self, container: Summary) -> bool:
        """Whether a container may get the address.

        While a container starts, Docker tells only its name and labels. So outside of a Compose service,
        nothing shows that it has the holder's other names.
        """
        labels = container.labels or {}
        service = _service(labels.get(PROJECT, ""), labels.get(SERVICE, ""), container.name)
        return self._is_successor(container.id, container.name, service, _published(labels))

    def precedes(self, other: Holder) -> bool:
        """Like ``is_succeeded_by``, for a container that has the address already."""
        return self._is_successor(other.container_id, other.name, other.service, other.published)

    def _is_successor(self, container_id: str, name: str, service: str, published: frozenset[str]) -> bool:
        if container_id == self.container_id:
            return True
        has_same_name = self.name == name and not self.has_other_names
        is_same = (self.service == service) if self.service else has_same_name
        keeps_all_ports = self.published <= published
        return is_same and keeps_all_ports


class FormerAddresses:
    """The table of last holders, which outlives their containers and the daemon.

    ``records`` are from the state file, and ``keep`` queues a change for it. ``networks`` returns the
    isolated networks that exist.
    """

    def __init__(
        self,
        inventory: Inventory,
        endpoints: Endpoints,
        records: Iterable[Record],
        keep: Callable[[Save], None],
        networks: Callable[[], Iterable[Network]],
        reservations: Reservations,
    ) -> None:
        self._endpoints, self._keep, self._networks = endpoints, keep, networks
        self._reservations = reservations
        stored = [msgspec.json.decode(value, type=Holder) for kind, _, value in records if kind == KIND]
        self._holders = {holder.key: holder for holder in sorted(stored, key=lambda holder: holder.sequence)}
        """By ``Holder.key``, the most recently described holder last."""
        self._sequence = count(max((holder.sequence for holder in stored), default=0) + 1)
        self._for_successors: set[str] = set()
        """The keys of the addresses that were allocated to successors, until their endpoints exist."""
        self._names_dropped: dict[str, bool] = {}
        """By ``Holder.key``: False from ``begin_confirmation`` on, and True from ``mark_dropped`` on. Any use
        of the address deletes its entry. This is not stored, because a holder can run again under a version
        that would not delete the entry."""
        inventory.listeners.append(self._container_changed)
        existing = {network.id: network for network in (SHARED, *networks())}
        for holder in self._holders.values():
            if holder.network_id in existing and not holder.is_expired:
                self._reserve(holder, existing[holder.network_id])
        self._expire({holder.network_id for holder in stored} - existing.keys())

    def networks_changed(self) -> None:
        """End the reservations on removed networks. Their holders stay, for the quarantine."""
        if removed := self._reservations.network_ids() - self._network_ids():
            self._expire(removed)

    def _expire(self, network_ids: set[str]) -> None:
        for key, holder in self._holders.items():
            if holder.network_id in network_ids and not holder.is_expired:
                self._reservations.forget(holder.network_id, holder.address)
                self._holders[key] = expired = msgspec.structs.replace(holder, is_expired=True)
                self._keep(Save(KIND, key, msgspec.json.encode(expired)))

    def _reserve(self, holder: Holder, network: Network) -> None:
        """Replace the address's reservation by one for the holder's name, or by none for a one-off holder."""
        self._reservations.record(network, holder.address, replica="" if holder.is_one_off else holder.name)

    def holders(self, network: Network, subnet: IPv4Network) -> list[Holder]:
        """The last holders of the addresses in a subnet of a network, the latest first."""
        addresses = range(int(subnet.network_address), int(subnet.broadcast_address))
        latest_first = reversed(self._holders.values())
        return [
            holder
            for holder in latest_first
            if holder.network_id == network.id and holder.address in addresses
        ]

    def allocated(self, network: Network, address: IPv4Address, to_successor: bool) -> None:
        """tulle's IPAM driver has given out an address, to the last holder's successor or to another
        container."""
        key = _key(network.id, address)
        if to_successor:
            self._for_successors.add(key)
        else:
            self._for_successors.discard(key)

    def displaced_by(self, endpoint: Endpoint) -> Holder | None:
        """The last holder of a new endpoint's address, unless no host can mistake the endpoint for it."""
        key = _key(endpoint.network.id, endpoint.addresses[0].ip)
        is_dropped = self._names_dropped.pop(key, False)
        if key in self._for_successors:
            self._for_successors.remove(key)
            return None
        return None if is_dropped else self._holders.get(key)

    def begin_confirmation(self) -> list[Holder]:
        """Return the stopped holders that other hosts may still know, and mark them as unconfirmed."""
        networks = self._network_ids()
        stopped = {
            key: holder
            for key, holder in self._holders.items()
            if not self._names_dropped.get(key)
            and holder.network_id in networks
            and not self._endpoints.with_address(IPv4Address(holder.address))
        }
        self._names_dropped |= dict.fromkeys(stopped, False)
        return list(stopped.values())

    def mark_dropped(self, holder: Holder) -> None:
        """All hosts have confirmed. That is void if the address was used since ``begin_confirmation``."""
        if holder.key in self._names_dropped:
            self._names_dropped[holder.key] = True

    def remembers(self, holder: Holder) -> bool:
        """Whether its address still has a last holder, this or a later one."""
        return holder.key in self._holders

    def endpoint_changed(self, change: Change) -> None:
        """Forget the last holder of an address that is now used outside of Docker's network driver."""
        # Only the endpoints of that driver have ``moves_interface``.
        if change.after is not None and not change.after.engine.moves_interface:
            for address in change.after.addresses:
                self._remove(_key(change.after.network.id, address.ip))

    def holders_of(self, container: ContainerInfo) -> Iterator[Holder]:
        """A container as the holder of each of its addresses."""
        return (holder for holder, _ in self._with_networks(container))

    def _with_networks(self, container: ContainerInfo) -> Iterator[tuple[Holder, Network]]:
        """Like ``holders_of``, each with its network. Networks that this host does not know are skipped."""
        labels = container.labels
        is_service = labels.project and labels.service
        for interface in container.interfaces:
            endpoint = self._endpoints.at(interface.veth)
            if endpoint is None or endpoint.lacks_network:
                continue
            holder = Holder(
                address=int(endpoint.addresses[0].ip),
                network_id=endpoint.network.id,
                container_id=container.id,
                name=container.name,
                service=_service(labels.project, labels.service, container.name) if is_service else "",
                has_other_names=bool({*interface.aliases, container.hostname} - {container.name, ""}),
                published=_published({**labels.undecided, **labels.own}),
                is_one_off=labels.one_off or container.is_auto_removed,
            )
            yield holder, endpoint.network

    def _container_changed(self, _before: ContainerInfo | None, container: ContainerInfo | None) -> None:
        if container is None:  # it was removed, but stays the last holder
            return
        for holder, network in self._with_networks(container):
            self._reserve(holder, network)
            self._put(holder)

    def _put(self, holder: Holder) -> None:
        """Record a container that has its address now, as the latest holder."""
        self._names_dropped.pop(holder.key, None)
        known = self._holders.pop(holder.key, None)
        # ``holder`` has no ``sequence`` yet, so the comparison ignores that field.
        if known is None or msgspec.structs.replace(known, sequence=0) != holder:
            self._store_as_latest(holder)
        else:
            self._holders[holder.key] = known  # unchanged: it moves to the end, without a write to disk
        if len(self._holders) > MAX_REMEMBERED:
            self._evict()

    def _evict(self) -> None:
        """Make room in the table. Holders on removed networks go first, then the oldest other holders, and
        only then the latest address of a replica. Running containers are never evicted."""
        in_use = {
            _key(endpoint.network.id, address.ip)
            for endpoint in self._endpoints
            for address in endpoint.addresses
        }
        networks = self._network_ids()
        stopped = [holder for key, holder in self._holders.items() if key not in in_use]
        latest_of_replicas = {network_id: self._reservations.latest(network_id) for network_id in networks}
        stopped.sort(  # False comes first, and equal holders keep their order: the oldest first
            key=lambda holder: (
                holder.network_id in networks,
                holder.address in latest_of_replicas.get(holder.network_id, ()),
            )
        )
        for holder in stopped[: MAX_REMEMBERED // 16 + 1]:
            self._remove(holder.key)
        # Running containers become the latest holders, so a later eviction during their restart spares them.
        for key in [key for key in self._holders if key in in_use]:
            self._store_as_latest(self._holders.pop(key))

    def _network_ids(self) -> set[str]:
        return {SHARED.id, *(network.id for network in self._networks())}

    def _store_as_latest(self, holder: Holder) -> None:
        holder = msgspec.structs.replace(holder, sequence=next(self._sequence))
        self._holders[holder.key] = holder
        self._keep(Save(KIND, holder.key, msgspec.json.encode(holder)))

    def _remove(self, key: str) -> None:
        self._names_dropped.pop(key, None)
        if (holder := self._holders.pop(key, None)) is not None:
            self._reservations.forget(holder.network_id, holder.address)
            self._keep(Save(KIND, key, None))


def without_number(container_name: str) -> str:
    return container_name.rstrip(string.digits)


def _key(network_id: str, address: IPv4Address) -> str:
    return f"{network_id} {address}"


def _service(project: str, service: str, container_name: str) -> str:
    """What the replicas of a Compose service have in common.

    Labels are not enough: one-off containers have them too, and so do containers of an image that Compose
    has built. Only replicas have the same name, apart from its number.
    """
    return f"{project} {service} {without_number(container_name)}"


def _published(labels: Mapping[str, str]) -> frozenset[str]:
    return frozenset(labels.get(PUBLISH, "").replace(",", " ").split())
