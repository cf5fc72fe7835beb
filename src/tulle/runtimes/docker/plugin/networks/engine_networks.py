"""Lists, inspects, creates and removes networks through the Docker Engine API."""

import logging
from collections.abc import Mapping, Sequence, Set
from ipaddress import IPv4Network
from typing import Any

import msgspec

from tulle.networks.network import HOST_ADDRESS
from tulle.networks.options import is_default_deny
from tulle.runtimes.docker.client import SWARM_TIMEOUT, TIMEOUT, DockerClient, Summary, unless_missing
from tulle.runtimes.docker.plugin.driver_names import driver_names
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, make_network
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import IpamData, NetworkCreation
from tulle.runtimes.docker.plugin.protocol.pools import SPACE

log = logging.getLogger(__name__)


class IpamConfig(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """One subnet of a network."""

    subnet: str = ""
    gateway: str = ""
    ip_range: str = msgspec.field(name="IPRange", default="")
    auxiliary: dict[str, str] | None = msgspec.field(name="AuxiliaryAddresses", default=None)


class _Ipam(msgspec.Struct, frozen=True, rename="pascal"):
    driver: str = ""
    config: list[IpamConfig] | None = None
    options: dict[str, str] | None = None


class ListedNetwork(msgspec.Struct, frozen=True, rename="pascal"):
    """A Docker network as the Engine API lists it, with the fields that tulle reads."""

    id: str
    name: str
    driver: str = ""
    internal: bool = False
    attachable: bool = False
    enable_ipv6: bool = msgspec.field(name="EnableIPv6", default=False)
    ipam: _Ipam = msgspec.field(name="IPAM", default=_Ipam())
    options: dict[str, str] | None = None
    labels: dict[str, str] | None = None

    @property
    def is_default_deny(self) -> bool:
        return is_default_deny(self.options or {})

    def ipv4_configs(self) -> Sequence[IpamConfig]:
        return [config for config in self.ipam.config or () if config.subnet and ":" not in config.subnet]

    @property
    def ipv6_config(self) -> IpamConfig | None:
        """Its first IPv6 subnet."""
        return next((config for config in self.ipam.config or () if ":" in config.subnet), None)

    def without_ipv6_subnet(self) -> ListedNetwork:
        ipam = msgspec.structs.replace(self.ipam, config=list(self.ipv4_configs()))
        return msgspec.structs.replace(self, ipam=ipam)

    def ip_ranges(self) -> Sequence[IPv4Network]:
        """The parts of its subnets from which Docker chooses addresses, if a user has limited them."""
        given = (config.ip_range for config in self.ipv4_configs())
        return [IPv4Network(text, strict=False) for text in given if text]

    def subnets(self) -> Sequence[IPv4Network]:
        """Its IPv4 subnets, normalized. Older engines list a subnet as typed: 10.9.0.1/24."""
        return [IPv4Network(config.subnet, strict=False) for config in self.ipv4_configs()]

    def overlaps(self, other: ListedNetwork) -> bool:
        """Whether the two networks have IPv4 addresses in common."""
        return any(subnet.overlaps(another) for subnet in self.subnets() for another in other.subnets())

    def as_network(self, driver: str, largest_mtu: int, multicast: bool, ipv6: bool = True) -> NetworkRecord:
        """Rebuild the driver's record of this network, by imitating Docker's ``CreateNetwork`` call.
        Raises UserError.

        ``driver`` is the --plugin-name. The other arguments are this host's settings: ``multicast`` applies
        unless the network has that option, and with ``ipv6`` the record always has IPv6.
        """
        # tulle's copies of a network show the host's address as their gateway, but no user chose it.
        host_address = (self.labels or {}).get(HOST_ADDRESS)
        has_own_ipam = self.ipam.driver in driver_names(driver)
        data = [
            IpamData(
                address_space=SPACE if has_own_ipam else "",  # this marks the pools of tulle's IPAM driver
                pool=config.subnet,
                gateway="" if config.gateway == host_address else _as_cidr(config.gateway, config.subnet),
                aux_addresses={
                    name: _as_cidr(address, config.subnet)
                    for name, address in (config.auxiliary or {}).items()
                },
            )
            for config in self.ipv4_configs()
        ]
        options: dict[str, Any] = {
            plugin_messages.GENERIC: self.options or {},
            plugin_messages.INTERNAL: self.internal,
        }
        return make_network(
            NetworkCreation(self.id, options, data), largest_mtu, multicast, ipv6 or self.enable_ipv6
        )


async def list_networks(engine: DockerClient, driver: str = "") -> list[ListedNetwork]:
    """All networks, or tulle's for this --plugin-name. Raises EngineUnreachable, EngineRefused."""
    networks = await engine.get("/networks", list[ListedNetwork])
    return [network for network in networks if not driver or network.driver in driver_names(driver)]


def networks_of(containers: Sequence[Summary]) -> set[str]:
    """The Docker IDs of these containers' networks. A container has them from its first start on."""
    return {endpoint.network_id for summary in containers for endpoint in summary.networks.values()}


def id_references(containers: Sequence[Summary], network_names: Set[str]) -> set[str]:
    """The Docker IDs, or prefixes of them, with which these containers were created instead of a network's
    name. Such a container starts on no other copy of that network.

    ``network_mode`` is the first ``--network``. Further networks are listed by ID only until the first start.
    """
    names_and_ids = {
        each for summary in containers for each in (summary.host_config.network_mode, *summary.networks)
    }
    return names_and_ids - {"", *network_names}


async def create_network(engine: DockerClient, settings: Mapping[str, object]) -> None:
    """Create a network. Raises EngineUnreachable, EngineRefused."""
    body = {**settings, "CheckDuplicate": True}
    await engine.request("POST", "/networks/create", body=body, timeout=SWARM_TIMEOUT)
    log.info("created the network %s in Docker", settings["Name"])


async def remove_network(engine: DockerClient, ident: str) -> None:
    """Remove a network if it exists. Raises EngineUnreachable, EngineRefused."""
    await unless_missing(engine.request("DELETE", f"/networks/{ident}"))


async def inspect_network(engine: DockerClient, ident: str, timeout: float = TIMEOUT) -> ListedNetwork | None:
    """A network by ID or name; None if the engine does not have it. Raises EngineUnreachable,
    EngineRefused."""
    return await unless_missing(engine.get(f"/networks/{ident}", ListedNetwork, timeout=timeout))


def _as_cidr(address: str, subnet: str) -> str:
    """The address with the prefix length of the subnet, such as 10.9.0.1/24; "" without an address."""
    return f"{address.partition('/')[0]}/{subnet.partition('/')[2]}" if address else ""
