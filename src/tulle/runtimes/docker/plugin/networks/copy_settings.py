"""Translates a user's Docker network into a cluster-wide network, and that into copies for other engines.

Tools such as Ansible compare ``docker network inspect`` with their task, and create the network again if
they differ. So each copy shows what the user asked for, including the settings that tulle does not use.

``listed`` is a Docker network as the Engine API shows it, and ``record`` is what tulle's driver has stored
about it. ``record.gateway`` is None unless the gateway looked like a user's choice to the driver.

A copy shows the first of three gateway addresses that is set:

1. ``Network.gateway``: a gateway that the user chose.
2. The label ``HOST_ADDRESS``: Docker's default choice, if each host responds at that address.
3. ``_Declared.gateway``: whatever the original network shows. tulle does not use it.
"""

from ipaddress import IPv4Address, IPv4Network

import msgspec

from tulle.networks.ipv6 import PREFIX, subnet_with_prefix
from tulle.networks.network import ENGINE_IPV6_SUBNET, HOST_ADDRESS, IP_RANGE, IPV6_LABEL, OWN_LABELS, Network
from tulle.runtimes.docker.plugin.networks.engine_networks import IpamConfig, ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord

DECLARED = f"{OWN_LABELS}declared"
"""The label with ``_Declared`` as JSON."""


class _Declared(msgspec.Struct, frozen=True, omit_defaults=True):
    """Settings that tulle does not use, as shown by the engine in which the user created the network."""

    attachable: bool = False
    gateway: str = ""
    auxiliary: dict[str, str] = {}
    ipv6: IpamConfig | None = None
    ipam_options: dict[str, str] = {}


def definition(listed: ListedNetwork, record: NetworkRecord, engine: str, in_shared_range: bool) -> Network:
    """The cluster-wide network for a Docker network that a user has created here.

    ``engine``: the name of this host. ``in_shared_range``: the subnet is inside the cluster's address
    range.

    A gateway that Docker chose by default means that each container uses its own host. The host then also
    responds at that address (``HOST_ADDRESS``), unless tulle could allocate it to a container.
    """
    gateway = IPv4Address(record.gateway or record.subnet.network_address + 1)
    # With --ip-range, Docker's default is that range's first or second address, depending on its version.
    is_default_gateway = record.gateway is None or any(
        gateway in (ip_range.network_address, ip_range.network_address + 1) for ip_range in listed.ip_ranges()
    )
    labels = dict(listed.labels or {})
    if listed.enable_ipv6:
        labels[IPV6_LABEL] = "true"
    if listed.enable_ipv6 and listed.ipv6_config:
        labels[ENGINE_IPV6_SUBNET] = listed.ipv6_config.subnet
    if ip_ranges := listed.ip_ranges():
        labels[IP_RANGE] = str(ip_ranges[0])
    # tulle allocates nothing in the lowest quarter of the subnet, unless that is in the cluster's range.
    if is_default_gateway and not in_shared_range and gateway in _lowest_quarter(record.subnet):
        labels[HOST_ADDRESS] = str(gateway)
    network = Network(
        name=listed.name,
        subnet=record.subnet_text,
        engine=engine,
        internal=record.internal,
        gateway="" if is_default_gateway else str(gateway),
        shared=record.reserved,  # never allocated automatically, so any container may use them
        options=listed.options or {},
        labels=labels,
    )
    return _with_declared(network, listed)


def _lowest_quarter(subnet: IPv4Network) -> IPv4Network:
    return next(subnet.subnets(prefixlen_diff=2))


def definition_of_copy(listed: ListedNetwork, record: NetworkRecord, engine: str) -> Network:
    """The inverse of ``creation_request``: rebuilds a lost definition from its copy.

    A network's ID is derived from its definition. So a network that this ``engine`` has created gets its ID
    back.
    """
    network = Network(
        name=listed.name,
        subnet=record.subnet_text,
        engine=engine,
        internal=record.internal,
        shared=record.reserved,
        options=listed.options or {},
        labels=listed.labels or {},
    )
    # A gateway that the copy only shows (the third in the module's list) is not part of the definition.
    is_chosen = record.gateway is not None and record.gateway != _declared(network).gateway
    return msgspec.structs.replace(network, gateway=record.gateway) if is_chosen else network


def _with_declared(network: Network, listed: ListedNetwork) -> Network:
    """The network with the label ``DECLARED``, if it needs one."""
    ipv4 = listed.ipv4_configs()[0]
    declared = _Declared(
        attachable=listed.attachable,
        gateway="" if _gateway(network) else ipv4.gateway,
        auxiliary=ipv4.auxiliary or {},
        ipv6=listed.ipv6_config,
        ipam_options=listed.ipam.options or {},
    )
    labels = {name: value for name, value in network.labels.items() if name != DECLARED}
    if declared != _Declared():
        labels[DECLARED] = msgspec.json.encode(declared, order="sorted").decode()
    return msgspec.structs.replace(network, labels=labels)


def creation_request(network: Network, name: str, driver: str, host_has_ipv6: bool) -> dict[str, object]:
    """The body for ``POST /networks/create``."""
    declared = _declared(network)
    gateway = _gateway(network) or declared.gateway
    is_range_in_subnet = network.ip_range is not None and network.ip_range.subnet_of(network.range)
    ip_range = str(network.ip_range) if is_range_in_subnet else ""
    configs = [IpamConfig(network.subnet, gateway, ip_range, auxiliary=declared.auxiliary or None)]
    has_ipv6 = network.labels.get(IPV6_LABEL) == "true" and host_has_ipv6
    ipv6_subnet = network.engine_ipv6_subnet  # the original's; tulle's own subnets are inside PREFIX
    if has_ipv6 and ipv6_subnet is not None and not ipv6_subnet.overlaps(PREFIX):
        # The copy gets two IPv6 subnets: tulle's, and the subnet of the original network. Docker takes
        # automatic addresses from the first, and a fixed address from the subnet that contains it.
        ipv6 = declared.ipv6 or IpamConfig(str(ipv6_subnet))
        configs.append(IpamConfig(str(subnet_with_prefix(network.range))))
        without_prefix_length = ipv6.gateway.partition("/")[0]
        configs.append(msgspec.structs.replace(ipv6, gateway=without_prefix_length))
    return {
        "Name": name,
        "Driver": driver,
        "Internal": network.internal,
        "EnableIPv6": has_ipv6,
        "Attachable": declared.attachable,
        "Labels": network.labels,
        "Options": network.options,
        "IPAM": {"Driver": driver, "Config": msgspec.to_builtins(configs), "Options": declared.ipam_options},
    }


def _gateway(network: Network) -> str:
    """The gateway that a copy shows: the user's, or else the label ``HOST_ADDRESS``. Empty if it is
    outside the subnet, as when a user has copied the label from another network.
    """
    gateway = network.gateway or network.labels.get(HOST_ADDRESS, "")
    try:
        return gateway if IPv4Address(gateway) in network.range else ""
    except ValueError:
        return ""


def _declared(network: Network) -> _Declared:
    """Decode the label ``DECLARED``. An invalid value is ignored: users can set any label, and a copy
    works without this one.
    """
    try:
        return msgspec.json.decode(network.labels.get(DECLARED, "{}"), type=_Declared)
    except msgspec.MsgspecError, RecursionError:
        return _Declared()
