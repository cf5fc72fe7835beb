"""The definition of a container network: its name, subnet and options, which never change.

A network's id is a digest of its definition. So if two hosts that cannot reach each other create the same
isolated network, they have created one network.
"""

from functools import cached_property, lru_cache
from hashlib import blake2b
from ipaddress import IPv4Address, IPv4Network, IPv6Network

import msgspec

from tulle.control_characters import is_printable
from tulle.errors import BadMessage, UserError
from tulle.networks import options as chosen_options
from tulle.networks.mac_address import MIN_PREFIX_LENGTH, NetworkNumber

MAX_PREFIX_LENGTH = 29
"""The longest prefix length of a subnet."""

MAX_BODY_SIZE = 16_384
"""Maximum bytes of all properties of a network."""

MAX_NAME_LENGTH = 255

SWARM_ENGINE = "swarm"
"""The ``engine`` of networks whose addresses a Docker swarm allocates."""

OWN_LABELS = "com.docker.network.tulle."
"""The prefix of labels that tulle gives a network. Compose ignores labels that begin like this
(``check_remote_network_config`` in docker-compose 1.29's compose/network.py)."""

HOST_ADDRESS = f"{OWN_LABELS}host-address"
"""The label with ``Network.host_address``."""

IP_RANGE = f"{OWN_LABELS}ip-range"
"""The label with ``Network.ip_range``."""

ALLOCATES_IN_RANGE = f"{OWN_LABELS}allocates-in-range"
"""The label of networks whose ``Network.pool`` is their ``ip_range``. Networks from before tulle 0.16 lack
it. They keep their subnet as the pool, because their addresses were allocated from it.
"""

IPV6_LABEL = f"{OWN_LABELS}ipv6"
"""The label of networks that were created with Docker's ``--ipv6``."""

IPV4_ONLY = f"{OWN_LABELS}ipv4-only"
"""The label of networks that have no IPv6 because the user did not request it. It is a label and not a driver
option, because Compose would reject an added option (see ``OWN_LABELS`` for the source).
"""

ENGINE_IPV6_SUBNET = f"{OWN_LABELS}engine-ipv6-subnet"
"""The label with ``Network.engine_ipv6_subnet``."""

TRANSIENT = f"{OWN_LABELS}transient"
"""The label of networks that were created in the engine of an ephemeral host. Its value is random, so each
creation makes a new network. Such a network goes away with the ephemeral hosts, unless a permanent host uses
it.
"""

UNCONFIRMED = f"{OWN_LABELS}unconfirmed"
"""The label of networks that keep the subnet and allocator that Docker chose, although not all hosts have
confirmed that the choice is unique, as in a partition."""

_ID_SIZE = 8


class Network(msgspec.Struct, frozen=True, dict=True, kw_only=True):
    """A network's definition. Properties that tulle adds are in ``labels``, under the names above."""

    name: str
    subnet: str
    engine: str = ""
    """Who allocates addresses besides tulle. "": nobody. ``SWARM_ENGINE``: a swarm allocates all addresses.
    Otherwise the host whose Docker Engine allocates in the lower half of the subnet (``address_choice``)."""
    internal: bool = False
    gateway: str = ""  # a container or machine that routes to other networks; "": each container's host
    shared: tuple[str, ...] = ()  # addresses that all its containers may use; unrelated to ``SHARED``
    options: dict[str, str] = {}
    labels: dict[str, str] = {}
    generation: int = msgspec.field(name="attempt", default=0)
    """How often the definition under this name has changed. Each change makes a new network, which takes over
    the name.
    """

    @cached_property
    def body(self) -> bytes:
        """All properties, encoded for messages and records."""
        return msgspec.msgpack.encode(self, order="deterministic")

    @cached_property
    def id(self) -> str:
        """16 hexadecimal digits."""
        return id_of(self.body)

    @cached_property
    def range(self) -> IPv4Network:
        return IPv4Network(self.subnet)

    @property
    def isolated(self) -> bool:
        """Whether it is one of the networks that users create, not the shared network."""
        return bool(self.range.prefixlen)  # ``SHARED`` has 0.0.0.0/0

    @cached_property
    def mtu(self) -> int | None:
        """The MTU that the user chose; None: the default. Raises UserError if it is not valid."""
        return chosen_options.mtu(self.options)

    @cached_property
    def multicast(self) -> bool:
        """Whether containers send multicast through the network. Raises UserError for an invalid option."""
        return chosen_options.multicast(self.options)

    @cached_property
    def closed(self) -> bool:
        """Whether the network is default-deny: its containers accept only what their allow rules permit. True
        even if the option is invalid."""
        return chosen_options.is_default_deny(self.options)

    @cached_property
    def ipv6(self) -> bool:
        """Whether its containers get IPv6 addresses. True if the option is invalid."""
        try:
            return chosen_options.ipv6(self.options, default=IPV4_ONLY not in self.labels)
        except UserError:
            return True

    def with_ipv6_default(self, default: bool) -> Network:
        """Apply the cluster's IPv6 default to this new network, unless the user has turned IPv6 on or off.

        The result is a part of the definition, so a later change of the default does not affect the network.
        """
        if default or IPV6_LABEL in self.labels or chosen_options.specifies_ipv6(self.options):
            return self
        return msgspec.structs.replace(self, labels={**self.labels, IPV4_ONLY: "true"})

    @cached_property
    def engine_ipv6_subnet(self) -> IPv6Network | None:
        """The subnet from which Docker gives containers a second IPv6 address on the host ``engine``."""
        try:
            return IPv6Network(self.labels[ENGINE_IPV6_SUBNET])
        except KeyError, ValueError:
            return None

    @cached_property
    def host_address(self) -> IPv4Address | None:
        """The address in the subnet at which each container reaches its own host; None if there is none."""
        try:
            address = IPv4Address(self.labels[HOST_ADDRESS])
        except KeyError, ValueError:
            return None
        return address if self.routed and address in self.range else None

    @cached_property
    def ip_range(self) -> IPv4Network | None:
        """Docker's ``--ip-range``; None if there is none. See ``pool``."""
        try:
            return IPv4Network(self.labels[IP_RANGE])
        except KeyError, ValueError:
            return None

    @cached_property
    def pool(self) -> IPv4Network:
        """The part of the subnet from which tulle chooses addresses."""
        part = self.ip_range if ALLOCATES_IN_RANGE in self.labels else None
        return part if part is not None and part.subnet_of(self.range) else self.range

    @property
    def routed(self) -> bool:
        """Whether containers reach other networks through their host."""
        return not self.internal and not self.gateway

    @cached_property
    def bounds(self) -> tuple[int, int]:
        """The first and the last address of the subnet."""
        return int(self.range.network_address), int(self.range.broadcast_address)

    @property
    def shared_addresses(self) -> tuple[IPv4Address, ...]:
        return tuple(map(IPv4Address, self.shared))


SHARED = Network(name="", subnet="0.0.0.0/0")
"""The network of all containers whose user chose no other network. Its addresses come from the whole range,
its names have no zone, and hosts with Weave Net see no other network."""


def without_subnet(network: Network) -> Network:
    """The definition without its subnet, and without the labels that depend on the choice of the subnet."""
    labels = {
        name: value for name, value in network.labels.items() if name not in (HOST_ADDRESS, UNCONFIRMED)
    }
    return msgspec.structs.replace(network, subnet="", labels=labels)


def with_subnet(network: Network, subnet: IPv4Network) -> Network:
    """The definition with another subnet. The host's address is the first in it, as Docker's gateway is."""
    labels = {**network.labels, HOST_ADDRESS: str(subnet[1])}
    return msgspec.structs.replace(network, subnet=str(subnet), labels=labels)


def id_of(body: bytes) -> str:
    return blake2b(body, digest_size=_ID_SIZE).hexdigest()


def is_id(text: str) -> bool:
    return len(text) == 2 * _ID_SIZE and not text.strip("0123456789abcdef")


def number_of(ident: str, attempt: int = 0) -> NetworkNumber:
    """The 16-bit number in the MAC addresses of a network's containers, by which eBPF isolates networks.

    It is never 0, the shared network's number. Each ``attempt`` gives another candidate, for collisions; it
    is unrelated to ``Network.generation``. ``ident`` is the network's id.
    """
    digits = ident if not attempt else id_of(f"{ident} {attempt}".encode())
    return NetworkNumber(int(digits[:4], 16) or 1)


@lru_cache(maxsize=8192)
def parse_body(body: bytes) -> Network:
    """Decode a network from a message or record. Raises BadMessage.

    Its id is the digest of these bytes, even if a later version has added properties that are unknown here.
    """
    try:
        network = msgspec.msgpack.decode(body, type=Network)
        check(network)
    except (msgspec.MsgspecError, ValueError, RecursionError, UserError) as error:
        raise BadMessage(f"a network cannot be read: {error}") from None
    network.__dict__["body"] = body  # presets the cached property
    return network


def check(network: Network) -> None:
    """Raise UserError if the properties are invalid."""
    check_name(network.name)
    try:
        subnet = network.range
        inside = [IPv4Address(text) for text in (*network.shared, *filter(None, [network.gateway]))]
    except ValueError as error:
        raise UserError(f"the network {network.name} cannot be created: {error}") from None
    check_size(subnet)
    if outside := [address for address in inside if address not in subnet]:
        raise UserError(f"{outside[0]} is not inside {subnet}, the subnet of the network {network.name}")
    if len(network.body) > MAX_BODY_SIZE:
        raise UserError(
            f"the network {network.name} has more than {MAX_BODY_SIZE} bytes of labels and options"
        )


def check_size(subnet: IPv4Network) -> None:
    """Raise UserError if a network cannot have a subnet of this size."""
    if not MIN_PREFIX_LENGTH <= subnet.prefixlen <= MAX_PREFIX_LENGTH:
        raise UserError(
            f"{subnet} cannot be the subnet of a network; choose a "
            f"/{MIN_PREFIX_LENGTH} to /{MAX_PREFIX_LENGTH}"
        )


def check_name(name: str) -> None:
    """Raise UserError if the name is invalid."""
    if not 0 < len(name) <= MAX_NAME_LENGTH or not is_printable(name) or name != name.strip() or "/" in name:
        raise UserError(
            f"{name[:60]!r} cannot be the name of a network: use at most "
            f"{MAX_NAME_LENGTH} printable characters"
            " without '/', and no space at the beginning or end"
        )
