"""Decides which containers may connect to this host's services at their default gateway's address.

On a bridge, applications find their host at that address. So tulle admits the local containers for which this
host is the default gateway. Other containers get only DNS and ping there.
"""

from collections.abc import Iterable

from tulle.host.concurrency.checks import Check
from tulle.host.firewall.host_access import HostAccessTable
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoint


class AdmittedContainers:
    """Keeps the firewall's set of admitted addresses up to date."""

    def __init__(self, table: HostAccessTable, endpoints: Iterable[Endpoint]) -> None:
        """The Docker containers that the previous daemon admitted stay admitted. After a restart, their
        ``has_egress`` is false until Docker's driver sets it again, because it is not stored.
        """
        self._table = table
        self._by_veth = {
            endpoint.veth: int(ip)
            for endpoint in endpoints
            for ip in endpoint.ips
            if int(ip) in table.admitted and endpoint.engine == DOCKER_NETWORK
        }
        self.check = Check("the list of containers that reach this host", self._update)

    def endpoint_changed(self, before: Endpoint | None, after: Endpoint | None) -> None:
        if after is not None and after.addresses and _uses_host(after):
            self._by_veth[after.veth] = int(after.addresses[0].ip)
            self.check.request()
        elif before is not None and after is None and before.veth in self._by_veth:
            del self._by_veth[before.veth]
            self.check.request()

    async def _update(self) -> None:
        await self._table.admit(set(self._by_veth.values()))


def _uses_host(endpoint: Endpoint) -> bool:
    """Whether this host is the default gateway of an endpoint."""
    if endpoint.engine == DOCKER_NETWORK:
        return endpoint.has_egress
    return endpoint.engine.routed and endpoint.network.routed
