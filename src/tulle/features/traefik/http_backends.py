"""Decides from one container's labels and networks whether it is a backend in the configuration that Traefik
polls over HTTP, and why not.
"""

from collections.abc import Sequence
from typing import NamedTuple

from tulle.core.containers.inventory import ContainerInfo
from tulle.errors import UserError
from tulle.features.traefik.backend_labels import (
    RulesAt,
    blocked_port,
    ignored_labels,
    inherited_labels,
    labelled_at,
    own_labels,
    rejected_labels,
)
from tulle.networks.endpoints import Endpoint
from tulle.resources.traefik import Labelled, parse_labels
from tulle.resources.unapplied import Unapplied


class HttpBackend(NamedTuple):
    """A container as Traefik's HTTP provider gets it.

    ``labelled``: its labels and address; None if Traefik gets nothing. ``invalid``: what is wrong with the
    labels. ``unreachable``: why a Traefik that polls tulle cannot serve the container.
    """

    labelled: Labelled | None = None
    invalid: Unapplied | None = None
    unreachable: Unapplied | None = None


def desired_http_backend(
    container: ContainerInfo, endpoints: Sequence[Endpoint], rules_at: RulesAt
) -> HttpBackend:
    """What Traefik gets for a container. ``rules_at`` returns an endpoint's allow rules.

    This Traefik runs in a host's network namespace, from which it reaches other hosts' containers only on the
    shared network.
    """
    own, name = own_labels(container), container.shown
    if container.labels.one_off:  # made by `compose run`, or for a hook
        return HttpBackend()
    if not own:  # the user has set no ``traefik.*`` label; report it if the image has some
        return HttpBackend(unreachable=inherited_labels(container))
    # An endpoint that ``lacks_network`` is isolated too, but this host has lost its network's definition.
    on_shared_network = [
        endpoint for endpoint in endpoints if not (endpoint.network.isolated or endpoint.lacks_network)
    ]
    try:
        if not parse_labels(own):  # they configure nothing
            return HttpBackend()
    except UserError as error:
        if on_shared_network:  # otherwise the missing network is reported below
            return HttpBackend(invalid=rejected_labels(container, error))
    is_sidecar = bool(container.network_of)
    if not on_shared_network and is_sidecar:
        reason = f"gets none of the labels of {name}, which uses the network of another container"
        remedy = "give the labels to that container, or to the pod"
        return HttpBackend(unreachable=Unapplied("Traefik", reason, remedy))
    if not on_shared_network:
        networks = ", ".join(endpoint.network.name for endpoint in endpoints)
        where = f"only on the isolated network {networks}" if networks else "on no tulle network"
        reason = f"cannot reach {name}, which is {where}"
        return HttpBackend(unreachable=Unapplied("Traefik", reason, "connect it to the shared network tulle"))
    labelled = labelled_at(container, str(on_shared_network[0].addresses[0].ip))
    invalid = ignored_labels(container)
    # Traefik connects as a host, so rules that allow a container name do not admit it.
    if port := blocked_port(labelled, rules_at(on_shared_network[0]), matches=lambda rule: not rule.name):
        reason = f"cannot reach {name}, whose policy does not allow hosts at port {port}"
        return HttpBackend(labelled, invalid, Unapplied("Traefik", reason, f"allow outside:{port}"))
    return HttpBackend(labelled, invalid)
