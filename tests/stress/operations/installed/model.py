"""The model, for a cluster that hosts can leave, and that has settings from commands."""

from stress.operations.containers import Container, Network
from stress.operations.installed.cluster import InstalledCluster
from stress.operations.model import Model
from stress.operations.workloads import SHARED_NETWORK

SHARED = Network(SHARED_NETWORK, "")


class InstalledModel(Model):
    cluster: InstalledCluster

    @property
    def on_shared_network(self) -> list[Container]:
        return [container for container in self.connected if SHARED in container.endpoints]

    def named(self, name: str) -> list[Container]:
        return [container for container in self.connected if name in container.names_on(SHARED)]

    def absent_from(self, host: str) -> list[Container]:
        """No record of a former member may stay."""
        return [other for other in super().absent_from(host) if other.host in self.cluster.members]

    def problems_from_commands(self, host: str) -> tuple[set[str], set[str]]:
        required, possible = super().problems_from_commands(host)
        effects = self.cluster.effects
        if self.cluster.reconnections.get(host):
            required.add("container-cut-off")
        if effects.drained.intersection(effects.gateways):
            possible.add("gateway-drained")
        if effects.gateways and any(found.host == host and found.project for found in self.on_shared_network):
            possible.add("gateway-bypassed")  # its default route is on its project's network
        for port, name in effects.ports.items():
            if not self.named(name):
                possible.add("setting-unapplied")
            if not effects.opens(host, port):
                possible |= {"port-unavailable", "setting-unapplied"}
        return required, possible
