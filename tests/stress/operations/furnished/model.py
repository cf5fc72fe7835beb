"""The model, with the problems that furniture must cause."""

from stress.operations.containers import split_networks
from stress.operations.furnished.cluster import HOST, FurnishedCluster
from stress.operations.model import Model


class FurnishedModel(Model):
    cluster: FurnishedCluster

    def changing_networks(self) -> set[str]:
        """Also networks that got a subnet on each side of a partition, as docs/dev/docker.md says of "a
        route to all of 10.0.0.0/8". `status` must still report these splits."""
        splits = split_networks(self.containers) & self.cluster.chosen_in_partition
        return super().changing_networks() | splits

    def has_one_subnet_twice(self) -> bool:
        """Such a route leaves few subnets, so two sides can choose the same one for different networks."""
        return super().has_one_subnet_twice() or len(self.cluster.chosen_in_partition) > 1

    def problems_from_commands(self, host: str) -> tuple[set[str], set[str]]:
        required, possible = super().problems_from_commands(host)
        if host == HOST and self.cluster.own.gwbridge_lacks_binding:
            possible.add("setting-unapplied")  # the comparison with the twin requires it for open ports
        return required, possible
