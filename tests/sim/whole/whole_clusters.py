"""Simulated clusters on which the manual's promises are checked."""

from typing import Any

from stress.histories.monitor import Monitor
from stress.histories.random_histories import form_cluster
from tulle.node.node import Node
from tulle.sim.forwarding_walk import Walk
from tulle.sim.nat import Kind
from tulle.sim.operations import Operation
from tulle.sim.settings import Settings, Site
from tulle.sim.world import World

WIREGUARD = {"password": b"password", "wireguard": True}


class Cluster:
    def __init__(self, hosts: int, **settings: Any) -> None:
        seeds = tuple(range(1, hosts + 1))
        self.world = World(
            Settings(hosts, targets=1, seeds=seeds, frames=True, sleeve=True, **settings), "promises"
        )
        self.monitor: Monitor = form_cluster(self.world)

    def play(self, *steps: Operation | float) -> None:
        """A number is a pause in seconds."""
        for step in steps:
            if isinstance(step, Operation):
                step.apply(self.world)
            else:
                self.monitor.run(step)

    def node(self, host: int) -> Node:
        return self.world.machines[host].daemon.node

    def path(self, source: int, target: int) -> list[int]:
        machines = self.world.machines
        return [
            machine.number for machine in Walk(self.world.running()).path(machines[source], machines[target])
        ]


def behind_symmetric_nat(*hosts: int) -> tuple[Site, ...]:
    """They have the same private address, and need a relay to reach each other."""
    return tuple(Site((host,), Kind.SYMMETRIC, subnet="192.168.0.0/24") for host in hosts)
