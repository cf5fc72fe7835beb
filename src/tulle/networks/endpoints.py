"""The endpoints of this host: containers on networks.

``Endpoints`` is the only list of them. Each update returns a ``Change``, and the anti-spoofing checks, DNS
and gossip process only that change. So the cost of an update does not grow with the list.

An endpoint has several ids:

- ``veth``, the name of its host-side veth, identifies the endpoint.
- ``container.id`` identifies the container's addresses and names in tulle.
- ``container.namespace`` identifies its network namespace, and ``container.reference`` locates it.
- ``engine_key`` is what the engine's later calls refer to. Read it as ``docker_network_id`` for Docker's
  driver, and as ``plugin_attachment`` for CNI and Podman.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Interface

import msgspec

from tulle.networks.container_reference import AttachmentId, RuntimeId
from tulle.networks.ipv6 import interface_with_prefix
from tulle.networks.mac_address import SHARED as SHARED_NUMBER
from tulle.networks.mac_address import network_of
from tulle.networks.network import SHARED, Network


@dataclass(frozen=True, slots=True)
class Engine:
    """The properties in which the containers of one engine differ from other containers."""

    name: str  # stored with each endpoint
    moves_interface: bool = False  # the engine, not tulle, moves the interface into the container
    keeps_addresses: bool = False  # after an exit, the engine's service decides when the addresses are free
    routed: bool = False  # tulle gives its containers a default route through their host
    disables_ipv6: bool = False  # the engine turns IPv6 off in its containers

    @property
    def is_docker(self) -> bool:
        return self in (DOCKER, DOCKER_NETWORK)


NAMESPACE = Engine("namespace")
"""Containers that users name by their network namespace."""
DOCKER = Engine("docker", keeps_addresses=True, disables_ipv6=True)
"""Docker containers that are attached by a command or by the API proxy."""
DOCKER_NETWORK = Engine("docker-network", moves_interface=True, keeps_addresses=True, disables_ipv6=True)
"""Docker containers on a Docker network with tulle's driver."""
CNI = Engine("cni", routed=True)
"""Containers whose runtime calls the CNI plugin."""
PODMAN = Engine("podman", routed=True)
"""Podman containers with netavark, which calls a plugin of its own."""

ENGINES = {engine.name: engine for engine in (NAMESPACE, DOCKER, DOCKER_NETWORK, CNI, PODMAN)}

COPY = "@"
"""The separator in a ``plugin_attachment`` of the form ``CONTAINER-ID@HASH``. A user can copy a network's
CNI configuration under another name, and the hash of that name tells the endpoints of such copies apart."""


def id_in(plugin_attachment: str) -> RuntimeId:
    """The container id in an ``Endpoint.plugin_attachment``."""
    return RuntimeId(plugin_attachment.partition(COPY)[0])


@dataclass(frozen=True, slots=True)
class Container:
    """A container that exists, or existed a moment ago.

    - ``id``: Docker's id for an attached Docker container. Empty for Docker's network driver, because Docker
      does not tell the driver. For other containers, it is derived from the network namespace.
    - ``namespace``: the unique id of its network namespace; empty until it is known.
    - ``reference``: the name or file of that namespace; empty until the engine has reported it.
    - ``name``: the container's name in its engine, if that engine calls a tulle plugin.
    """

    id: AttachmentId
    namespace: str
    reference: str
    name: str = ""

    @property
    def shown(self) -> str:
        """The name for messages."""
        has_engine_id = self.id not in (self.namespace, self.reference)  # or else it is derived from them
        return self.name or (self.id[:12] if has_engine_id else self.reference)

    def may_share(self, other: Container) -> bool:
        """Whether both may be in the same network namespace: its id is equal, or one id is not known yet."""
        return "" in (self.namespace, other.namespace) or self.namespace == other.namespace


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A container on a network."""

    container: Container
    network: Network
    addresses: tuple[IPv4Interface, ...]
    mac: str  # of the container's end
    interface: str  # the name of the container's end; empty if the engine names it
    veth: str
    index: int  # the veth's interface index; 0 if the interface was removed
    engine: Engine = NAMESPACE
    engine_key: str = ""  # see the module's docstring
    ipv6: bool = False  # it also has the IPv6 addresses that follow from ``addresses``
    has_egress: bool = False  # its IPv6 default route points to this host, or will. Not stored
    requests_ipv6: bool | None = None  # set by its Docker network; None: ``network`` decides. Not stored

    @property
    def ipv6_addresses(self) -> tuple[IPv6Interface, ...]:
        """The IPv6 addresses that follow from ``addresses``, if the container has them."""
        return tuple(map(interface_with_prefix, self.addresses)) if self.ipv6 else ()

    @property
    def all_addresses(self) -> tuple[IPv4Interface | IPv6Interface, ...]:
        return *self.addresses, *self.ipv6_addresses

    @property
    def ips(self) -> tuple[IPv4Address | IPv6Address, ...]:
        """All IP addresses under which others reach the container."""
        return *(ipv4.ip for ipv4 in self.addresses), *(ipv6.ip for ipv6 in self.ipv6_addresses)

    @property
    def docker_network_id(self) -> str:
        """Docker's id of the endpoint's network; "" unless Docker's driver has created the endpoint."""
        return self.engine_key if self.engine.moves_interface else ""

    @property
    def plugin_attachment(self) -> str:
        """The container's id in CNI or Podman, possibly with a ``COPY`` suffix; "" for other containers.

        It is also set if a user has attached such a container by a command.
        """
        return "" if self.engine.moves_interface else self.engine_key

    @property
    def engine_id(self) -> RuntimeId:
        """The container's id in CNI or Podman, if their plugin has created the endpoint; otherwise ""."""
        return id_in(self.plugin_attachment if self.engine.routed else "")  # CNI and Podman are routed

    @property
    def lock(self) -> str:
        """The key of the container's lock: its id, or the host-side veth if tulle does not know the id."""
        return self.container.id or self.veth

    @property
    def lacks_interface(self) -> bool:
        """Whether its interface was removed, and tulle creates it again if the container still runs."""
        return not self.index and not self.engine.moves_interface

    @property
    def lacks_network(self) -> bool:
        """Whether it is on an isolated network that this host does not know, because its state was lost."""
        return not self.network.isolated and bool(self.mac) and network_of(self.mac) != SHARED_NUMBER


class Change(msgspec.Struct, frozen=True):
    """An endpoint ``before`` and ``after`` a change; None: it did not exist, or no longer does."""

    before: Endpoint | None
    after: Endpoint | None

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """``before`` and ``after``, except where they are None."""
        return tuple(endpoint for endpoint in (self.before, self.after) if endpoint is not None)


class Endpoints:
    """All endpoints, indexed by veth, address, container and network, so a look-up takes constant time."""

    def __init__(self) -> None:
        self._by_veth: dict[str, Endpoint] = {}
        self._veths: defaultdict[str, dict[object, dict[str, None]]] = defaultdict(dict)
        """The indexes of ``_keys``: ``_veths["address"][ip]`` has the veths with that IP, oldest first."""

    def __iter__(self) -> Iterator[Endpoint]:
        return iter(list(self._by_veth.values()))

    def __len__(self) -> int:
        return len(self._by_veth)

    def put(self, endpoint: Endpoint) -> Change:
        """Add an endpoint, or replace the endpoint with the same host-side veth."""
        before = self._by_veth.get(endpoint.veth)
        if before is not None:
            self._forget(before)
        self._by_veth[endpoint.veth] = endpoint
        for kind, value in _keys(endpoint):
            self._veths[kind].setdefault(value, {})[endpoint.veth] = None
        return Change(before, endpoint)

    def remove(self, veth: str) -> Change:
        """Remove the endpoint with this host-side veth, if there is one."""
        before = self._by_veth.pop(veth, None)
        if before is not None:
            self._forget(before)
        return Change(before, None)

    def at(self, veth: str) -> Endpoint | None:
        return self._by_veth.get(veth)

    def with_index(self, index: int) -> Endpoint | None:
        """The endpoint whose host-side veth has this interface index."""
        return next(self._with("index", index), None)

    def with_address(self, address: IPv4Address) -> list[Endpoint]:
        """The endpoints with an address. One may be left over from a container that exited while no daemon
        ran."""
        return list(self._with("address", address))

    def of(self, container_id: str, network: Network | None = None) -> list[Endpoint]:
        """The endpoints of a container, oldest first: all, or only the endpoints on one network."""
        return [
            endpoint
            for endpoint in self._with("container", container_id)
            if network in (None, endpoint.network)
        ]

    def beside(self, container: Container) -> list[Endpoint]:
        """The endpoints in the network namespace of a container, whichever engine connected them.

        An equal ``reference`` is not enough if both ids are known: a later namespace can reuse the name.
        """
        places = [place for place in (container.namespace, container.reference) if place]
        by_veth = {endpoint.veth: endpoint for place in places for endpoint in self._with("place", place)}
        return [endpoint for endpoint in by_veth.values() if endpoint.container.may_share(container)]

    def on(self, network: Network) -> list[Endpoint]:
        return list(self._with("network", network.id))

    def is_used(self, network_id: str) -> bool:
        return network_id in self._veths["network"]

    def networks(self) -> list[Network]:
        """The isolated networks that have endpoints here."""
        one_veth_per_network = [next(iter(veths)) for veths in self._veths["network"].values()]
        networks = (self._by_veth[veth].network for veth in one_veth_per_network)
        return [network for network in networks if network != SHARED]

    def _with(self, kind: str, value: object) -> Iterator[Endpoint]:
        return (self._by_veth[veth] for veth in list(self._veths[kind].get(value, ())))

    def _forget(self, endpoint: Endpoint) -> None:
        for kind, value in _keys(endpoint):
            veths = self._veths[kind][value]
            del veths[endpoint.veth]
            if not veths:
                del self._veths[kind][value]


def _keys(endpoint: Endpoint) -> set[tuple[str, object]]:
    """The index entries of an endpoint, as (index, value). A "place" is a namespace's id or its reference."""
    container = endpoint.container
    return {
        ("index", endpoint.index),
        ("container", container.id),
        ("place", container.namespace),
        ("place", container.reference),
        ("network", endpoint.network.id),
        *(("address", address.ip) for address in endpoint.addresses),
    }
