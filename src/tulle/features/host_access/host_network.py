"""Reports Compose services with ``network_mode: host`` whose project has containers on other hosts.

Such a service is a process of its host, so it cannot reach other hosts' containers on isolated networks.
"""

from collections.abc import Iterator

from tulle.core.containers.inventory import Inventory
from tulle.node.node import Node
from tulle.problems import Code, Problem
from tulle.text import some_of

_HOST_NETWORK = "host"


def split_projects(inventory: Inventory, node: Node) -> Iterator[Problem]:
    """A note for each such container. It is not a warning, because many of them need no such connection."""
    for container in inventory.active():
        if _HOST_NETWORK not in container.networks or not (project := container.labels.project):
            continue
        peers = {record.host for record in node.containers.of_project(project, with_created=True)}
        if hosts := sorted(node.hosts[peer].display_name for peer in peers - {node.hosts.me}):
            yield Problem(
                Code.HOST_NETWORK_LIMITED,
                f"{container.shown} has network_mode: host, so it cannot reach the containers that its"
                f" project has on isolated networks of {some_of(hosts)}",
                "if it needs them, run them on this host, or publish their ports with tulle.publish",
            )
