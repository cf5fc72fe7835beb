"""The figures of ``cluster`` with 100 real daemons. It needs 10 GB."""

from bench.effort import effort
from bench.growing_cluster import GrowingCluster
from lab import Lab, Mode


def run() -> dict[str, float]:
    with Lab(mode=Mode.BARE) as lab:
        cluster = GrowingCluster(lab)
        cluster.grow(effort(100, 3))
        return cluster.idle() | cluster.failovers() | cluster.recovery()
