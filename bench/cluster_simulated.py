"""The failures of ``cluster_size`` among 100 simulated hosts, where no daemon waits for another's CPU time.

Every probe is simulated, and the underlay takes 2 to 6 ms. Failover ends when all remaining hosts agree.
"""

import sys
from collections.abc import Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from bench.cluster_size import OUTAGE, SIZES, Figures
from sim.whole.test_partial_mesh import Cluster
from tulle.sim.operations import Filter, Heal, Partition

HOSTS = SIZES[-1]
RECOVERY = 12.3
"""Not a whole number of probe intervals, so that the events begin at different phases."""


def run() -> list[Figures]:
    cluster = Cluster(HOSTS)
    return [
        {
            "hosts": HOSTS,
            "failover": _failover(cluster, [2]),
            "udp_failover": _failover(cluster, [3], only_udp=True),
            "outage": _outage(cluster),
            "third_failover": _failover(cluster, range(2, HOSTS + 1, 3)),
        }
    ]


def _failover(cluster: Cluster, victims: Sequence[int], only_udp: bool = False) -> Figures:
    world = cluster.world
    cluster.run(RECOVERY)
    survivors = tuple(sorted(world.machines.keys() - victims))
    if only_udp:
        for survivor in survivors:
            Filter(victims[0], survivor, datagrams=True).apply(world)
    else:
        Partition((survivors, *((victim,) for victim in victims))).apply(world)
    seconds = cluster.seconds_until_failed_over(victims)
    Heal().apply(world)
    return {"seconds": round(seconds, 2)}


def _outage(cluster: Cluster) -> Figures:
    cluster.run(RECOVERY)
    Partition(tuple((number,) for number in cluster.world.machines)).apply(cluster.world)
    datagrams, writes, _ = cluster.cost(OUTAGE)
    Heal().apply(cluster.world)
    seconds = cluster.seconds_until(lambda: all(len(node.reachable) == HOSTS - 1 for node in cluster.nodes()))
    return {"packets": round(datagrams + writes, 1), "recovered_s": round(seconds, 1)}
