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

    def is_up_to_date(self, host: str, name: str) -> bool:
        """Whether a host is connected to all hosts that have had a container with this name."""
        return not any(name in self.past_names[other.id] for other in self.absent_from(host))

    def problems_from_commands(self, host: str) -> tuple[set[str], set[str]]:
        required, possible = super().problems_from_commands(host)
        effects = self.cluster.effects
        if self.cluster.reconnections.get(host):
            required.add("container-cut-off")
        if effects.drained.intersection(effects.gateways):
            possible.add("gateway-drained")
        if effects.has_lost_gateway:
            required.add("gateway-degraded" if effects.gateways else "gateway-down")
        if effects.has_gateway_setting and any(
            found.host == host and found.project for found in self.on_shared_network
        ):
            possible.add("gateway-bypassed")  # its default route is on its project's network
        if not all(map(self.named, effects.ports.values())):
            possible.add("setting-unapplied")  # the operator has removed a port's last backend
        return required, possible
