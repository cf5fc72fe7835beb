"""Translates ``podman network create`` into a ``NetworkRequest``, and rejects unsupported options."""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from tulle.core.networks.schema import NetworkRequest
from tulle.errors import UserError
from tulle.networks import options
from tulle.networks.address_arguments import parse_ip, parse_subnet
from tulle.networks.network import Network
from tulle.networks.options import MTU
from tulle.resources.labels import is_for_tulle

_MTU = "mtu"
"""Podman's name of the option."""
_ISOLATE, _ISOLATING = "isolate", ("true", "strict")
"""An option of Podman's own networks. These values are accepted, as tulle's networks are always isolated."""


class Subnet(msgspec.Struct):
    """A subnet that a user chose."""

    subnet: str
    gateway: str | None = None
    lease_range: Any = None


class CreatedNetwork(msgspec.Struct):
    """A new network, as Podman describes it."""

    name: str
    internal: bool = False
    ipv6_enabled: bool = False
    subnets: list[Subnet] | None = None
    options: dict[str, str] | None = None
    labels: dict[str, str] | None = None
    network_dns_servers: list[str] | None = None
    network_interface: str | None = None
    routes: list[Any] | None = None
    ipam_options: dict[str, str] | None = None


def network_request(asked: CreatedNetwork) -> NetworkRequest:
    """The request that creates this network on all hosts. Raises UserError."""
    if unsupported := next(_without_effect(asked), None):
        option, advice = unsupported
        raise UserError(f"a tulle network cannot have the option {option}: {advice}")
    subnets = asked.subnets or []
    if len(subnets) > 1:
        raise UserError("a tulle network has one subnet; give one --subnet")
    subnet = parse_subnet(subnets[0].subnet) if subnets else None
    gateway = parse_ip(subnets[0].gateway) if subnets and subnets[0].gateway else None
    if subnet is not None and gateway == subnet.network_address + 1:
        gateway = None  # the subnet's first address is the default, and stands for the host
    # Default deny can also be given as a label, because Podman's Docker-compatible API keeps labels, but
    # drops all options except the MTU (``CreateNetwork`` in its pkg/api/handlers/compat).
    as_label = {name: value for name, value in (asked.labels or {}).items() if name == options.CLOSED}
    chosen = as_label | dict(_options(asked.options or {}))
    if options.closed(as_label) and not options.closed(chosen):
        raise UserError(f"the label and the option {options.CLOSED} differ; give them the same value")
    options.check(chosen)
    if asked.ipv6_enabled and not options.specifies_ipv6(chosen):
        chosen[options.IPV6[0]] = "true"  # the first of that option's accepted names
    return NetworkRequest(
        asked.name,
        subnet,
        asked.internal,
        gateway="" if gateway is None else str(gateway),
        options=chosen,
        labels=asked.labels or {},
    )


def is_same(wanted: NetworkRequest, there: Network) -> bool:
    """Whether an existing network has everything that a user asks for."""
    # If the user gave any option besides IPv6, then the MTU, multicast and default deny must all match. Those
    # that the user left out are compared with their default values.
    chosen = [options.mtu(wanted.options), options.multicast(wanted.options), options.closed(wanted.options)]
    other_options = wanted.options.keys() - set(options.IPV6)
    return (
        wanted.internal == there.internal
        and wanted.subnet in (None, there.range)
        and wanted.gateway in ("", there.gateway)
        and (not other_options or chosen == [there.mtu, there.multicast, there.closed])
        and options.ipv6(wanted.options, default=there.ipv6) == there.ipv6
    )


def changed_settings(description: Mapping[str, Any]) -> list[tuple[str, str]]:
    """The unsupported options that were added to a network's file later, each with what to do instead.

    ``podman network update`` changes the file without calling the plugin.
    """
    servers, routes = description.get("network_dns_servers"), description.get("routes")
    return list(_without_effect(CreatedNetwork("", network_dns_servers=servers, routes=routes)))


def _without_effect(asked: CreatedNetwork) -> Iterator[tuple[str, str]]:
    """The given options that tulle does not support, each with what to do instead."""
    subnets = asked.subnets or []
    if any(":" in subnet.subnet for subnet in subnets):
        yield (
            "--subnet with IPv6",
            "with --ipv6, a container has an IPv6 address that follows from its IPv4 address",
        )
    if any(subnet.lease_range for subnet in subnets):
        yield "--ip-range", "tulle chooses addresses that are free on all hosts; `podman run --ip` sets one"
    if (asked.ipam_options or {}).get("driver", "host-local") != "host-local":
        yield "--ipam-driver", "tulle chooses addresses that are free on all hosts"
    if asked.network_dns_servers:
        yield "--dns", "set DNS servers with `podman run --dns`"
    if asked.network_interface:
        yield "--interface-name", "all networks share one bridge"
    for label in filter(is_for_tulle, sorted((asked.labels or {}).keys() - {options.CLOSED})):
        yield f"--label {label[:80]!r}", "set network options with --opt, and labels on containers"
    if asked.routes:
        yield "--route", "leave it out"


def _options(given: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Podman's ``--opt`` values under names that tulle accepts. Raises UserError for an unsupported option.

    ``mtu`` gets Docker's name for that option (``MTU[1]``), and ``isolate`` is dropped.
    """
    for name, value in given.items():
        if name in (_MTU, *options.ALL):
            yield (MTU[1] if name == _MTU else name), value
        elif name != _ISOLATE or value not in _ISOLATING:
            known = options.suggestion(name)
            raise UserError(f"a tulle network cannot have the option {name[:80]}={value[:60]}; {known}")
