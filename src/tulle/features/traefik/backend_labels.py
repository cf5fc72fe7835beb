"""Reads one container's ``traefik.*`` labels, and explains those that Traefik cannot use. The file provider
and the HTTP provider share this.
"""

from collections.abc import Callable, Iterator

from tulle.core.containers.inventory import ContainerInfo
from tulle.errors import UserError
from tulle.networks.endpoints import Endpoint
from tulle.resources.policy import ALLOW_ALL, NoPolicy, Rule, Rules
from tulle.resources.traefik import PREFIX, Labelled, configuration, without_effect
from tulle.resources.unapplied import RECREATE, Unapplied
from tulle.text import some_of

RulesAt = Callable[[Endpoint], Rules | NoPolicy]
"""Returns the allow rules of an endpoint; ``ALLOW_ALL`` if it has no policy."""


def own_labels(container: ContainerInfo) -> dict[str, str]:
    """The ``traefik.*`` labels of the container itself. Labels inherited from its image are ignored."""
    return {key: value for key, value in container.labels.own.items() if key.startswith(PREFIX)}


def labelled_at(container: ContainerInfo, address: str, port: int = 0) -> Labelled:
    """A container's labels, with the ``address`` at which Traefik connects to it.

    ``port``: the default for Traefik services without a port label; 0 for none.
    """
    labels = container.labels
    service = "-".join(filter(None, (labels.service, labels.project)))
    own, all_labels = own_labels(container), container.all_labels
    # Traefik's constraints can select by any label, so the other labels are passed on too, if they are known.
    others = None
    if all_labels is not None:
        others = {key: value for key, value in all_labels.items() if key not in own}
    return Labelled(
        name=service or container.shown,
        address=address,
        labels=own,
        project=labels.project,
        port=port,
        other_labels=others,
    )


def inherited_labels(container: ContainerInfo) -> Unapplied | None:
    """The warning for a container whose only ``traefik.*`` labels come, or may come, from its image.

    A label's origin is ``undecided`` while the image has not been read, or if it cannot be read (``error``).
    """
    labels = container.labels
    if not any(key.startswith(PREFIX) for key in [*labels.inherited, *labels.undecided]):
        return None
    cause = labels.error or "they come from the image"
    reason = f"gets none of the labels of {container.shown}, because {cause}"
    return Unapplied("Traefik", reason, f"{RECREATE}, with labels of its own")


def rejected_labels(container: ContainerInfo, error: UserError) -> Unapplied:
    reason = f"gets none of the labels of {container.shown}: {error}"
    return Unapplied("Traefik", reason, f"correct that, and {RECREATE}")


def ignored_labels(container: ContainerInfo) -> Unapplied | None:
    if reasons := without_effect(own_labels(container)):
        reason = f"ignores a part of the labels of {container.shown}: {some_of(reasons)}"
        return Unapplied("Traefik", reason, f"correct that, and {RECREATE}")
    return None


def blocked_port(labelled: Labelled, rules: Rules | NoPolicy, matches: Callable[[Rule], bool]) -> int | None:
    """A port to which Traefik connects, but which the container's allow rules do not open; None if all are
    open.

    ``matches`` returns whether a rule applies to Traefik as the client.
    """
    if rules is ALLOW_ALL:
        return None
    for protocol, port in _server_ports(labelled):
        if not any(rule.covers(protocol, port) and matches(rule) for rule in rules):
            return port
    return None


def _server_ports(labelled: Labelled) -> Iterator[tuple[str, int]]:
    """The ports of the container to which Traefik connects, with "tcp" or "udp".

    They are read from the configuration that Traefik would get, for example::

        {"http": {"services": {"web": {"loadbalancer": {"servers": [{"url": "http://10.32.0.5:80"}]}}}}}

    The servers of "tcp" and "udp" have an "address" instead of a "url".
    """
    for protocol, kinds in configuration([labelled]).items():
        for service in kinds.get("services", {}).values():
            for server in service.get("loadbalancer", {}).get("servers", ()):
                location = server.get("url", server.get("address", ""))
                _, own_address, port = location.partition(f"{labelled.address}:")  # "" for another server
                if own_address and port.isdecimal():
                    yield "udp" if protocol == "udp" else "tcp", int(port)
