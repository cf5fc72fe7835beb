"""Finds the containers that allow rules admit on a network of another driver, such as a Docker bridge.

tulle's DNS has no names for these local networks, so the rules are compared with the containers' names and
aliases in the inventory. No I/O.
"""

from collections.abc import Callable, Collection, Iterable

from tulle.core.containers.inventory import ContainerInfo
from tulle.resources.policy import Neighbour, Rule, Rules


def neighbours_of(
    server: ContainerInfo,
    rules: Rules,
    networks: Collection[str],
    containers: Iterable[ContainerInfo],
    project_services: Collection[str] = (),
    is_admitted: Callable[[ContainerInfo, Rule], bool] = lambda client, rule: False,
) -> tuple[Neighbour, ...]:
    """The containers that the server's rules admit on these ``networks`` (IDs), each with its matching rules.

    ``project_services``: the service names of the server's Compose project. A rule with such a name never
    admits a container of another project. ``is_admitted``: whether a rule admits a client although the
    client does not have the rule's name on these networks.
    """
    on_networks = [
        (client, interface)
        for client in containers
        for interface in client.interfaces
        if interface.network_id in networks
    ]
    project = server.labels.project
    local_services = {
        client.labels.service.lower() for client, _ in on_networks if client.labels.project == project
    }
    reserved = {*project_services, *local_services} if project else set()
    found = []
    for client, interface in on_networks:
        names = {name.lower() for name in (client.name, client.labels.service, *interface.aliases) if name}
        names -= set() if client.labels.project == project else reserved
        names |= {f"{name}.{interface.network_name.lower()}" for name in names}
        if matching := tuple(rule for rule in rules if rule.name in names or is_admitted(client, rule)):
            found.append(Neighbour(interface.address, interface.mac, matching))
    return tuple(sorted(found, key=lambda neighbour: (neighbour.address, neighbour.mac)))
