"""Asks the kernel whether a container accepts clients, by looking at its listening sockets."""

import logging
from functools import partial

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo
from tulle.errors import UserError
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.containers import netns_lookup
from tulle.host.probes.listeners import reachable_ports
from tulle.networks.endpoints import Container

log = logging.getLogger(__name__)


async def is_listening(containers: Containers, container: ContainerInfo) -> bool:
    """Whether a container listens on all its published ports, or on any port if it publishes none.

    Only endpoints that can have DNS names are considered. Those have a ``name_holder``, the ID under which
    their names and published ports are registered.
    """
    endpoints = [
        endpoint
        for endpoint in containers.inventory.endpoints_of(container)
        if containers.name_holder(endpoint)
    ]
    if not endpoints:
        return False
    try:
        listening = await run_in_new_thread(partial(_ports_of, endpoints[0].container))
    except UserError:  # it has exited
        return False
    except OSError as error:
        log.debug("the ports of %s cannot be read, so it is taken to listen: %s", container.shown, error)
        return True
    holders = map(containers.name_holder, endpoints)
    published = {port for holder in holders for port in containers.names.published_ports(holder)}
    return bool(listening) and published <= listening


def _ports_of(container: Container) -> set[tuple[str, int]]:
    with netns_lookup.inside(container):
        return reachable_ports()
