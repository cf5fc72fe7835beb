"""Lets containers' sockets reach Docker's resolver again after the engine has restarted with live restore.

In each container, a DNAT rule forwards 127.0.0.11:53 to the resolver's real port. After such a restart, the
resolver has another port (``startResolver`` in moby 28's libnetwork/sandbox_dns_unix.go), but the conntrack
entry of an open socket keeps the old port. nginx and HAProxy never close their socket, and each retry renews
the entry. This affects the queries that tulle does not redirect to its own DNS server.
"""

import logging
from collections.abc import Sequence

from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import Tasks
from tulle.host.containers import netns_lookup
from tulle.host.dns.container_resolvers import DOCKER_RESOLVER
from tulle.host.netlink.conntrack import forget_udp_to_closed_ports
from tulle.host.probes.listeners import taken_ports
from tulle.networks.endpoints import Endpoints
from tulle.runtimes.docker.client import Event, Summary

log = logging.getLogger(__name__)


class ResolverFlows:
    """Deletes those conntrack entries. ``runtime.Docker`` calls it, like each of its services."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._tasks = Tasks()
        self._check = Check("the flows to Docker's resolver", self._forget)

    async def start(self) -> None:
        self._tasks.spawn(self._check.run(immediately=False))

    async def stop(self) -> None:
        await self._tasks.stop()

    def on_event(self, event: Event) -> None:
        """Only a restart of the engine matters."""

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """Also at the daemon's own start: the engine may have restarted while no daemon ran."""
        self._check.request()

    async def _forget(self) -> None:
        # ``reference`` locates the network namespace, and is empty until the engine has reported it.
        for container in {endpoint.container for endpoint in self._endpoints if endpoint.container.reference}:
            try:
                await netns_lookup.run_inside(container, _forget_stale_flows)
            except UserError as error:  # it has exited
                log.debug("%s", error)


def _forget_stale_flows() -> None:
    """Flows to the current port stay, because a reply that is under way would be lost with its flow."""
    forget_udp_to_closed_ports(DOCKER_RESOLVER, open_ports=taken_ports(udp=True))
