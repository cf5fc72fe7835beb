"""Detects networks that are open although their Compose files declare them as default-deny.

Podman drops a network's option ``tulle.closed`` from a Compose file, and keeps only a label of that name. So
tulle reads the project's files itself, and records the result in ``ContainerInfo.dropped_default_deny``:

- 0: no network of the project has lost the option;
- a positive number: that many networks may have lost it (``_may_be_open``);
- None: the files cannot be read (``_undeclared_networks``).
"""

from collections.abc import Iterable, Iterator

from tulle.core.containers.inventory import ContainerInfo
from tulle.networks.options import CLOSED
from tulle.node.node import Node
from tulle.resources.labels import PROJECT
from tulle.resources.unapplied import Unapplied

_ADD_LABEL = f"run `podman compose down`, and write {CLOSED} under the network's `labels:` too"
_DECLARE = (
    f'run `podman compose down` on all hosts, and write `{CLOSED}: "true"` (default deny) or `"false"` under'
    " the network's `labels:`"
)


def lost_default_deny(node: Node, container: ContainerInfo) -> str:
    """Why the container must not start, if its project has or may have lost a default deny; otherwise ""."""
    project = container.labels.project
    # A container that has run has passed this check, and its files may have been removed since.
    if not container.has_run and (networks := _undeclared_networks(node, container)):
        return (
            f"cannot read the Compose files of {project} to check whether Podman has dropped the option"
            f" {CLOSED} of the network {networks[0]}; {_DECLARE}"
        )
    if not _may_be_open(node, container):
        return ""
    return f"Podman has dropped the option {CLOSED}, so a network of {project} is open; {_ADD_LABEL}"


def open_projects(node: Node, running: Iterable[ContainerInfo]) -> Iterator[Unapplied]:
    """The projects that run without their default deny, because they were started before an upgrade."""
    projects = {container.labels.project for container in running if _may_be_open(node, container)}
    for project in sorted(projects):
        yield Unapplied(f"the option {CLOSED} of the project {project}", "was dropped by Podman", _ADD_LABEL)


def _undeclared_networks(node: Node, container: ContainerInfo) -> list[str]:
    """The networks of a container's project for which it is unknown whether they should be default-deny.

    That happens if the Compose files are unreadable, and a network has neither the option nor the label.
    """
    are_files_readable = container.dropped_default_deny is not None
    if are_files_readable or node.networks is None:
        return []
    return [
        network.name
        for network in filter(None, map(node.networks.find, container.networks))
        if network.labels.get(PROJECT) == container.labels.project
        and CLOSED not in (network.labels | network.options)
    ]


def _may_be_open(node: Node, container: ContainerInfo) -> bool:
    """Whether the container may be on a network that lost the default deny of its Compose files."""
    expected_count = container.dropped_default_deny or 0
    if expected_count == 0 or node.networks is None:
        return False
    # Networks may still be default-deny: a Docker host, which keeps the option, may have created them.
    default_deny = {
        network.name
        for network in node.networks.live.values()
        if network.closed
        and (network.labels.get(PROJECT) == container.labels.project or network.name in container.networks)
    }
    project_lacks_some = len(default_deny) < expected_count
    is_on_open_network = not default_deny.issuperset(container.networks)
    return project_lacks_some and is_on_open_network
