"""Finds the options of Docker's networks and containers that have no effect, for ``status``.

They are reported and not refused, so that files for a bridge work. They are read from the engine's
descriptions: in the requests to a driver, they are mixed with options that Docker adds.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence

from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.errors import UserError
from tulle.networks import options as network_options
from tulle.networks.endpoints import Endpoint
from tulle.networks.mac_address import PREFIX, SHARED_PREFIX, mac_bytes
from tulle.resources.labels import KNOWN, is_for_tulle
from tulle.resources.unapplied import Unapplied
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_records import SWARM

_DOCKER_PREFIX = "com.docker."
"""The prefix of options that Docker itself sets or handles."""
_DOCKER_IPAM = ("", "default")
_MULTICAST, _WEAVE_MULTICAST = network_options.MULTICAST
_, _DOCKER_IPV6 = network_options.IPV6  # tulle's name of the option, and Docker's
_RECREATE = "create the network again without it"


def of_network(network: ListedNetwork, is_isolated: bool = True) -> Iterator[Unapplied]:
    """The options and labels of a tulle network that have no effect, outside of swarms."""
    owner, given = f"the network {network.name}", network.options or {}
    if network.ipam.driver in (network.driver, *_DOCKER_IPAM):  # other IPAM drivers have their own options
        for name in network.ipam.options or {}:
            if not name.startswith(_DOCKER_PREFIX):
                yield _no_effect(_subject("IPAM option", name, owner), name, _RECREATE)
    for name, value in (network.labels or {}).items():
        if name == network_options.CLOSED and given.get(name, "false") == value:
            continue  # a Compose file for Podman repeats the option, or its default, as a label
        if is_for_tulle(name) or name in network_options.ALL:
            yield _misplaced_label(_subject("label", name, owner), name)
    if not is_isolated and _turns_ipv6_off(given):
        reason = "has no effect, because the network is a part of the shared network"
        remedy = "create the network again without --ipam-driver, or without this option"
        yield Unapplied(_subject("option", _DOCKER_IPV6, owner), reason, remedy)
    if _is_multicast_overridden(given):
        yield Unapplied(
            _subject("option", _WEAVE_MULTICAST, owner), f"is overridden by {_MULTICAST}", _RECREATE
        )
    if SWARM in given:
        yield Unapplied(_subject("option", SWARM, owner), "is only set by swarm managers", _RECREATE)


def of_containers(inventory: Inventory) -> Iterator[Unapplied]:
    """The settings of running containers that have no effect on tulle networks."""
    for container in inventory.active():
        endpoints = inventory.endpoints_of(container)
        veths = {endpoint.veth for endpoint in endpoints}
        ours = [interface for interface in container.interfaces if interface.veth in veths]
        others = (interface.gw_priority for interface in container.interfaces if interface not in ours)
        # The highest priority among its other networks, such as bridges. Without any, none can be exceeded.
        highest_other = max(others, default=math.inf)
        if container.has_port_bindings and any(interface.gw_priority > highest_other for interface in ours):
            reason = "has no effect, because Docker publishes `ports` only through a bridge's default route"
            yield Unapplied(
                f"the gw_priority of {container.shown}", reason, "use the label tulle.publish instead"
            )
        elif _has_lost_ports(container, endpoints):
            reason = "has no effect, because Docker publishes no ports beside a macvlan or ipvlan network"
            remedy = "use the label tulle.publish instead, or connect the container to a bridge network too"
            yield Unapplied(f"the setting `ports` of {container.shown}", reason, remedy)
        if container.has_port_bindings and len(ours) == len(container.interfaces):  # only tulle networks
            yield from _of_ports(container.shown, endpoints)
        isolated = {endpoint.veth for endpoint in endpoints if endpoint.network.isolated}
        for mac in sorted({interface.mac for interface in ours if interface.veth in isolated}):
            if mac and not mac_bytes(mac).startswith((PREFIX, SHARED_PREFIX)):  # tulle has not generated it
                reason = "is ignored, because MAC addresses on an isolated network contain its number"
                yield Unapplied(
                    f"the MAC address {mac} of {container.shown}", reason, "recreate it without one"
                )
        for name in sorted({name for interface in ours for name in interface.driver_options}):
            if not name.startswith(_DOCKER_PREFIX):
                subject = _subject("driver option", name, container.shown)
                yield _no_effect(subject, name, "connect the container again without it")


def _has_lost_ports(container: ContainerInfo, endpoints: Sequence[Endpoint]) -> bool:
    """Whether Docker publishes none of its ``ports``, but would if its first-ranked network were a bridge.

    Docker uses docker_gwbridge only if no network has a gateway (``needDefaultGW`` in moby 28's
    libnetwork/default_gateway.go). Macvlan and ipvlan networks have one, but cannot publish ports.
    """
    # ``has_port_bindings``: the user has asked for ports. ``bound_ports``: those that Docker has published.
    if not container.runs or not container.has_port_bindings or container.bound_ports:
        return False
    # The first-ranked network has the highest ``gw_priority``; its name breaks a tie.
    first = min(container.interfaces, key=lambda each: (-each.gw_priority, each.network_name), default=None)
    with_egress = {endpoint.veth for endpoint in endpoints if endpoint.has_egress}  # routed by this host
    has_other_driver = len(container.interfaces) > len(endpoints)
    return first is not None and first.veth in with_egress and has_other_driver


def _of_ports(container: str, endpoints: Iterable[Endpoint]) -> Iterator[Unapplied]:
    """Report ``ports`` on a network that has a gateway of its own. Docker publishes ports through
    docker_gwbridge, but connects only containers without a gateway to that bridge.
    """
    for endpoint in endpoints:
        if (network := endpoint.network).gateway and not network.internal:
            yield Unapplied(
                f"the setting `ports` of {container}",
                f"has no effect, because the network {network.name} has the gateway {network.gateway}",
                "create the network again without `gateway`, or connect the container to a bridge too",
            )


def of_ip_ranges(dynamic: Iterable[Endpoint], inventory: Inventory) -> Iterator[Unapplied]:
    """Report each ``ip_range`` outside of which a container has its address. ``dynamic``: the endpoints
    whose address tulle has chosen. Such an address is outside only if the network's ``pool``, from which
    tulle chooses, is not that range.
    """
    outside: dict[str, list[str]] = {}
    for endpoint in dynamic:
        network, address, container = endpoint.network, endpoint.addresses[0].ip, inventory.of(endpoint)
        if container is not None and network.ip_range is not None and address not in network.ip_range:
            subject = f"the ip_range {network.ip_range} of the network {network.name}"
            outside.setdefault(subject, []).append(f"{container.shown} has {address}")
    for subject, examples in sorted(outside.items()):
        yield Unapplied(
            subject,
            f"is ignored, because tulle chooses the addresses on this host ({min(examples)})",
            "give the containers fixed addresses (ipv4_address, --ip); or, once all hosts are upgraded,"
            " recreate the network with a subnet outside of the cluster's address range",
        )


def _no_effect(subject: str, name: str, remedy: str) -> Unapplied:
    if name in network_options.ALL:
        advice = f"{remedy}, and set it with `docker network create --opt`"
        return Unapplied(subject, "has no effect, because it is a network option", advice)
    return Unapplied(subject, "has no effect, because tulle has no such option", remedy)


def _misplaced_label(subject: str, name: str) -> Unapplied:
    """Report a network label that is meant for tulle, which takes no settings from network labels."""
    if name in network_options.ALL:
        return _no_effect(subject, name, _RECREATE)
    if name in KNOWN:  # tulle's labels for containers
        return Unapplied(subject, "has no effect, because it is a container label", "give it to containers")
    advice = f"{_RECREATE}, and use `docker network create --opt`: {network_options.suggestion(name)}"
    return Unapplied(subject, "has no effect, because tulle reads only the options of networks", advice)


def _turns_ipv6_off(given: Mapping[str, str]) -> bool:
    """Whether Docker's IPv6 option is false or invalid. tulle's own option is refused elsewhere."""
    try:
        return not network_options.ipv6({_DOCKER_IPV6: given.get(_DOCKER_IPV6, "true")})
    except UserError:
        return True


def _is_multicast_overridden(given: Mapping[str, str]) -> bool:
    """Whether Weave Net's name of the option has another value than the name that takes precedence."""
    if not given.keys() >= {_MULTICAST, _WEAVE_MULTICAST}:
        return False
    try:
        wanted = network_options.multicast({_WEAVE_MULTICAST: given[_WEAVE_MULTICAST]})
        return wanted != network_options.multicast(given)
    except UserError:
        return True


def _subject(kind: str, name: str, owner: str) -> str:
    """Names are user text, so they are quoted and cut."""
    return f"the {kind} {name[:80]!r} of {owner}"
