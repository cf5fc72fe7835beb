"""Warns of a Compose service that looks like a single instance, but runs on several hosts.

A service looks like a single instance if it stores data or has a ``container_name``. ``features.claims``
prevents a second copy of a service with data, but not one that already ran under tulle 0.15. A service that
only has a ``container_name`` is never refused.

Copies are found by container name, which Compose chooses alike on each host. The service name would also
match other projects.
"""

import re
from collections.abc import Callable, Sequence

from tulle.control_characters import shell_word
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.networks.container_reference import is_engine_id
from tulle.networks.endpoints import Endpoint
from tulle.resources.labels import HOSTS, REPLICATED
from tulle.resources.unapplied import RECREATE, Unapplied, label_of
from tulle.text import some_of


def unintended_replicas(
    container: ContainerInfo, endpoints: Sequence[Endpoint], elsewhere: Callable[[str, Endpoint], set[str]]
) -> list[Unapplied]:
    """The warning if a container's service also runs on other hosts, although it looks like a single
    instance.

    An invalid value of the label ``REPLICATED`` is reported too. ``elsewhere`` returns the other hosts that
    have a container with a given name on the network of an endpoint.
    """
    labels = container.labels
    replicated = labels.is_on(REPLICATED)
    if replicated is None:  # the value is invalid; a missing label is False
        value = labels.own[REPLICATED].strip().lower()
        subject, reason = label_of(REPLICATED, container.shown), f"has the invalid value {value[:40]!r}"
        return [Unapplied(subject, reason, f"write true or false, and {RECREATE}")]
    if replicated or not labels.project or labels.one_off:
        return []
    if HOSTS in labels.own and not container.data:  # the user has chosen its hosts
        return []
    # Without a container_name, Compose calls a container PROJECT-SERVICE-NUMBER.
    parts = (re.escape(labels.project), re.escape(labels.service), r"\d+\Z")
    has_default_name = re.search("[-_]".join(parts), container.name, re.IGNORECASE)
    # ``evidence``: why it looks like a single instance. ``names``: what a copy on another host is called.
    if not has_default_name:
        evidence, names = "a container_name", [container.name]
    elif storage := [mount.volume or mount.path for mount in container.data or ()]:
        evidence = f"{_describe(storage[0])}, of which each host has its own"
        names = [separator.join((labels.project, labels.service, "1")) for separator in "-_"]
    else:
        return []
    hosts = {host for name in names for endpoint in endpoints for host in elsewhere(name, endpoint)}
    if not hosts:
        return []
    project, service = shell_word(labels.project), shell_word(labels.service)
    if container.data:  # removing a container would abandon its anonymous volumes
        remedy = (
            f"run `tulle project claim {project} {service}` on the host with its data, and stop it elsewhere"
        )
    else:
        remedy = f"run `{container.runtime} compose rm -sf {service}` on all hosts but one"
    if container.runtime is Runtime.DOCKER:
        remedy += ", and use `tulle project up` from then on"
    return [
        Unapplied(
            f"the service {labels.service} of {labels.project}",
            f"also runs on {some_of(sorted(hosts))} and shares its clients, although it has {evidence}",
            f"{remedy}; or give it the label {REPLICATED}=true",
            topic=f"{labels.project} {labels.service}",
        )
    ]


def _describe(volume: str) -> str:
    if volume.startswith("/"):
        return f"the writable bind mount {volume}"
    return "an anonymous volume" if is_engine_id(volume) else f"the volume {volume}"
