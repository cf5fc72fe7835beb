"""The figures of ``cluster`` with 100 real daemons. It needs 14 GB.

``python -m bench.large_cluster`` only prints them, for a comparison with another commit or size.

What grows with the cluster, and what limits it:

- When a host joins or fails, each host sends about the same number of messages at any size, but computes its
  routes in time proportional to the size. Each change of the IPAM ring gossips the whole ring, at about 600
  bytes/s on each link. Reachable hosts keep a connection to each host behind NAT.
- A host with less than half of its share of the isolated networks' addresses asks for more within 30 minutes.
  Above 16 hosts, that time grows with the square of their number, to 20 hours for 100. Below an eighth, it
  asks within minutes.
- Above 32 hosts, a daemon that waits for a CPU follows distant changes up to 2 s later, so that it computes
  its routes less often. That also delays its detection of hung daemons. The loss of a host does not wait.
- A joining host that gets little CPU time is late to announce its working links. Hosts that are not
  overloaded themselves then dial it, and close these links 20 s later.
- No single function limits the recovery from an outage. Fewer probes and dials would cost less, but notice
  its end later.
"""

import argparse
import json

from bench.effort import effort
from bench.growing_cluster import GrowingCluster
from lab import Lab, Mode

HOSTS = effort(100, 3)


def run(hosts: int = HOSTS, commit: str = "") -> dict[str, float]:
    with Lab(mode=Mode.README) as lab:
        cluster = GrowingCluster(lab, commit)
        cluster.grow(hosts)
        return cluster.measure()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=HOSTS, help="at least 3")
    parser.add_argument("--commit", default="", help="the daemons' source, instead of the working tree")
    print(json.dumps(run(**vars(parser.parse_args())), indent=1))
