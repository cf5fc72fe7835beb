"""Keeps a policy command for one project's ``db`` from changing another project's ``db``."""

from collections import defaultdict
from collections.abc import Sequence

from tulle.core.containers.inventory import Inventory
from tulle.errors import UserError
from tulle.names.short_names import qualified_name
from tulle.networks.endpoints import Endpoint
from tulle.text import some_of
from tulle.trace.facts import Location

_Service = str | frozenset[str]
"""What replicas share: their Compose project, or else the networks on which they have the name."""


def require_one_service(
    name: str, matches: Sequence[tuple[Location, Endpoint]], inventory: Inventory
) -> None:
    """Raise UserError, with unambiguous choices, unless all containers with this name are replicas."""
    networks_of = defaultdict[str, set[str]](set)  # by container
    for location, _ in matches:
        networks_of[location.container].add(location.network)
    services_on = defaultdict[str, set[_Service]](set)  # by network
    for location, endpoint in matches:
        container = inventory.of(endpoint)
        project = container.labels.project if container is not None else ""
        services_on[location.network].add(project or frozenset(networks_of[location.container]))
    if len(networks_of) == 1 or len(set().union(*services_on.values())) == 1:
        return

    def choice(location: Location) -> str:
        """The name with its network, such as ``db.shop``, or else the address."""
        qualified = qualified_name(name, location.network, location.names)
        return qualified if qualified and len(services_on[location.network]) == 1 else location.address

    choices = sorted({choice(location) for location, _ in matches})
    raise UserError(
        f"containers of different projects or networks are called {name}; specify one of {some_of(choices)}",
        409,
    )
