"""What an idle host spends among 4 and 20 real daemons, and what failures and new networks cost among 20."""

from bench.growing_cluster import GrowingCluster
from lab import Lab, Mode


def run() -> dict[str, dict[str, float]]:
    with Lab(mode=Mode.README) as lab:
        cluster = GrowingCluster(lab)
        cluster.grow(4)
        small = cluster.idle()
        cluster.grow(20)
        return {"small": small, "medium": cluster.measure()}
