"""Decides what Traefik gets of one container, and what it cannot use."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from tulle.core.containers.inventory import ContainerInfo
from tulle.errors import UserError
from tulle.names.short_names import some_of
from tulle.networks.endpoints import Endpoint
from tulle.resources.policy import ALLOW_ALL, NoPolicy, Rules
from tulle.resources.traefik import PREFIX, Labelled, configuration, parse_labels, without_effect
from tulle.resources.unapplied import RECREATE, Unapplied

RulesAt = Callable[[Endpoint], Rules | NoPolicy]
"""See ``PolicyEnforcer.rules_at``."""


class Site(NamedTuple):
    """``labelled`` is None if Traefik gets nothing. ``invalid``: what is wrong with the labels.
    ``unreachable``: why a Traefik that asks tulle cannot serve the container."""

    labelled: Labelled | None = None
    invalid: Unapplied | None = None
    unreachable: Unapplied | None = None


def desired_site(container: ContainerInfo, endpoints: Sequence[Endpoint], rules_at: RulesAt) -> Site:
    """Traefik runs in the network of a host, so it reaches only the shared network."""
    labels, name = container.labels, container.shown
    own = {key: value for key, value in labels.own.items() if key.startswith(PREFIX)}
    if labels.one_off:
        return Site()
    if not own:
        if not any(key.startswith(PREFIX) for key in [*labels.inherited, *labels.undecided]):
            return Site()
        reason = f"gets none of the labels of {name}, because {labels.error or 'they come from the image'}"
        return Site(unreachable=Unapplied("Traefik", reason, f"{RECREATE}, with labels of its own"))
    shared = [endpoint for endpoint in endpoints if not (endpoint.network.isolated or endpoint.lacks_network)]
    try:
        if not parse_labels(own):
            return Site()
    except UserError as error:
        if shared:
            reason = f"gets none of the labels of {name}: {error}"
            return Site(invalid=Unapplied("Traefik", reason, f"correct that, and {RECREATE}"))
    if not shared and container.network_of:
        reason = f"gets none of the labels of {name}, which uses the network of another container"
        remedy = "give the labels to that container, or to the pod"
        return Site(unreachable=Unapplied("Traefik", reason, remedy))
    if not shared:
        networks = ", ".join(endpoint.network.name for endpoint in endpoints)
        where = f"only on the isolated network {networks}" if networks else "on no tulle network"
        reason = f"cannot reach {name}, which is {where}"
        return Site(unreachable=Unapplied("Traefik", reason, "connect it to the shared network tulle"))
    service = "-".join(filter(None, (labels.service, labels.project)))
    labelled = Labelled(service or name, str(shared[0].addresses[0].ip), own, labels.project)
    invalid = None
    if reasons := without_effect(own):
        reason = f"ignores a part of the labels of {name}: {some_of(reasons)}"
        invalid = Unapplied("Traefik", reason, f"correct that, and {RECREATE}")
    rules = rules_at(shared[0])
    if rules is ALLOW_ALL:
        return Site(labelled, invalid)
    for protocol, port in _server_ports(labelled):
        if not any(not rule.name and rule.covers(protocol, port) for rule in rules):
            reason = f"cannot reach {name}, whose policy does not allow hosts at port {port}"
            return Site(labelled, invalid, Unapplied("Traefik", reason, f"allow outside:{port}"))
    return Site(labelled, invalid)


def _server_ports(labelled: Labelled) -> Iterator[tuple[str, int]]:
    """The ports of the container to which Traefik connects, with "tcp" or "udp"."""
    for protocol, kinds in configuration([labelled]).items():
        for service in kinds.get("services", {}).values():
            for server in service.get("loadbalancer", {}).get("servers", ()):
                _, is_ours, port = server.get("url", server.get("address", "")).partition(
                    f"{labelled.address}:"
                )
                if is_ours and port.isdecimal():
                    yield "udp" if protocol == "udp" else "tcp", int(port)
