"""The figures of ``cluster`` with 100 real daemons. It needs 10 GB.

``python -m bench.large_cluster`` only prints them, for a comparison with another commit or size.
"""

import argparse
import json

from bench.effort import effort
from bench.growing_cluster import GrowingCluster
from lab import Lab, Mode

HOSTS = effort(100, 3)


def run(hosts: int = HOSTS, commit: str = "") -> dict[str, float]:
    with Lab(mode=Mode.BARE) as lab:
        cluster = GrowingCluster(lab, commit)
        cluster.grow(hosts)
        return cluster.measure()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=HOSTS, help="at least 3")
    parser.add_argument("--commit", default="", help="the daemons' source, instead of the working tree")
    print(json.dumps(run(**vars(parser.parse_args())), indent=1))
