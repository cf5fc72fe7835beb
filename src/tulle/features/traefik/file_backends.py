"""Decides whether a container is a backend in the configuration files that tulle writes for Traefik.

``desired_backend`` decides that from the container's labels and networks. ``why_unserved`` explains for
``status`` why Traefik does not serve a container. ``own`` are the ``traefik.*`` labels that the container
itself has, without its image's labels.
"""

from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address

from tulle.core.containers.inventory import ContainerInfo, RunState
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
from tulle.features.traefik.schema import Addresses, Backend
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.networks.endpoints import Endpoint
from tulle.networks.network import Network
from tulle.resources.policy import Rule
from tulle.resources.traefik import ENABLE, MAX_LABELS_LENGTH, PREFIX, Labelled, is_enabled, parse_labels
from tulle.resources.unapplied import RECREATE, Unapplied
from tulle.text import some_of

NETWORK = "traefik.docker.network"

Resolve = Callable[[Network, str], set[int]]
"""Returns the addresses that a name in an allow rule stands for on a network (``Senders.addresses``)."""


def docker_name(network: Network) -> str:
    return network.name if network.isolated else "tulle"


def addresses_of(endpoints: Sequence[Endpoint]) -> Addresses:
    """The first address on each network, by network ID."""
    usable = (endpoint for endpoint in endpoints if endpoint.addresses and not endpoint.lacks_network)
    return {endpoint.network.id: str(endpoint.addresses[0].ip) for endpoint in usable}


def desired_backend(container: ContainerInfo, endpoints: Sequence[Endpoint]) -> Backend | None:
    """A container as a backend; None if it is not one.

    As with Traefik's Docker provider and ``exposedByDefault=false``, it needs ``traefik.enable=true``.
    Invalid labels are skipped later, when the configuration is built.
    """
    own = own_labels(container)
    if container.labels.one_off or container.state is RunState.STOPPED or not is_enabled(own):
        return None
    # Unready backends are normally dropped later, by their DNS records. But a sidecar, which shares another
    # container's network namespace, must be dropped here: the records have only that container's readiness.
    if container.network_of and not container.ready:
        return None
    addresses = addresses_of(_selected(container, endpoints) or endpoints)
    # The length is limited because the labels of all backends of this host must fit into one RPC response.
    if not addresses or sum(map(len, [*own, *own.values()])) > MAX_LABELS_LENGTH:
        return None
    first_address = next(iter(addresses.values()))
    return Backend(_labelled(container, first_address), addresses)


def why_unserved(
    container: ContainerInfo,
    endpoints: Sequence[Endpoint],
    proxies: Sequence[Addresses],
    rules_at: RulesAt,
    resolve: Resolve,
) -> Unapplied | None:
    """Why these Traefiks do not serve a running container as its labels say; None if all is well.

    ``proxies`` has the addresses of each Traefik container; they are "" while it is stopped. ``rules_at``
    returns an endpoint's allow rules. ``inherited_labels``, ``rejected_labels`` and ``ignored_labels`` return
    warnings, not labels.
    """
    own, name = own_labels(container), container.shown
    if container.labels.one_off:
        return None
    if not own:
        return inherited_labels(container)
    try:
        protocols = parse_labels(own)
    except UserError as error:
        return rejected_labels(container, error)
    if not is_enabled(own):
        reason = f"gets none of the labels of {name}, which lacks {ENABLE}=true"
        return Unapplied("Traefik", reason, f"add that label, and {RECREATE}") if protocols else None
    selected = _selected(container, endpoints)
    paths = list(_paths(selected or endpoints, proxies))
    if not paths and selected:
        reason = f"is not on the network {own[NETWORK]}, which {NETWORK} of {name} specifies"
        return Unapplied("Traefik", reason, "connect Traefik to it, or correct the label")
    if not paths:
        reason = f"shares no tulle network with {name}"
        return Unapplied("Traefik", reason, "connect both to a network that was created with `-d tulle`")
    if inherited := [repr(key[:200]) for key in container.labels.inherited if key.startswith(PREFIX)]:
        reason = f"does not get the labels that {name} has from its image: {some_of(inherited)}"
        return Unapplied("Traefik", reason, f"move them from the image to the container, and {RECREATE}")
    if all(kinds.keys() == {"services"} for kinds in protocols.values()):  # the labels define no router
        remedy = f"add the label traefik.http.routers.NAME.rule or remove {ENABLE}, and {RECREATE}"
        return Unapplied("Traefik", f"has no router for {name}, because tulle has no default rule", remedy)
    # Reported only if the policy blocks every Traefik.
    blocked = [
        _blocked_by_policy(container, endpoint, proxy_address, rules_at, resolve)
        for endpoint, proxy_address in paths
    ]
    return blocked[0] if all(blocked) else ignored_labels(container)


def _labelled(container: ContainerInfo, address: str) -> Labelled:
    """A container's labels and address. Without a port label, Traefik uses its lowest exposed port."""
    return labelled_at(container, address, port=container.lowest_port)


def _selected(container: ContainerInfo, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
    """The endpoints on the network that the label ``traefik.docker.network`` specifies.

    Without any, callers use all endpoints, as Traefik's Docker provider does.
    """
    wanted = container.labels.own.get(NETWORK)
    return [endpoint for endpoint in endpoints if docker_name(endpoint.network) == wanted]


def _paths(endpoints: Sequence[Endpoint], proxies: Sequence[Addresses]) -> Iterator[tuple[Endpoint, str]]:
    """For each Traefik: the first usable endpoint on a common network, and Traefik's address there."""
    for proxy in proxies:
        if common := [endpoint for endpoint in endpoints if addresses_of([endpoint]).keys() & proxy.keys()]:
            yield common[0], proxy[common[0].network.id]


def _blocked_by_policy(
    container: ContainerInfo, endpoint: Endpoint, proxy_address: str, rules_at: RulesAt, resolve: Resolve
) -> Unapplied | None:
    """The warning if the endpoint's allow rules block the Traefik at ``proxy_address``; else None."""
    sender = parse_ip_address(proxy_address)
    if not isinstance(sender, IPv4Address) or sender == endpoint.addresses[0].ip:
        return None  # Traefik is stopped, or these are its own labels

    def matches(rule: Rule) -> bool:
        if rule.name:
            return int(sender) in resolve(endpoint.network, rule.name)
        return sender in (rule.subnet or ())

    labelled = _labelled(container, str(endpoint.addresses[0].ip))
    if port := blocked_port(labelled, rules_at(endpoint), matches):
        reason = f"cannot reach {container.shown}, whose policy does not allow it at port {port}"
        return Unapplied("Traefik", reason, f"allow Traefik's service name, such as traefik:{port}")
    return None
