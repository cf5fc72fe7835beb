"""The idle traffic of 4 and 20 daemons over kernel WireGuard, and a link on demand between two of them.

Where the kernel has no WireGuard, an emulated guest runs this, as in ``wireguard.py``. It has no room for 100
daemons, and its CPU times mean nothing.
"""

import json
import time

from bench.cluster_size import SIZES, Figures, idle_rates
from bench.growing_cluster import PATIENCE, GrowingCluster
from bench.wireguard import in_guest
from e2e.test_large_cluster import transport_between
from lab import Host, Lab, wait_until
from tulle.host.wireguard.device import is_available

DAEMON_DOWN = 5


def run() -> list[Figures]:
    return (
        measure() if is_available() else in_guest("bench.cluster_wireguard", MEMORY="10000", TIMEOUT="4000")
    )


def measure() -> list[Figures]:
    rows = []
    with Lab() as lab:
        cluster = GrowingCluster(lab, ())
        for size in SIZES[:2]:
            for step in range(len(lab.hosts) + 2, size + 1, 2):
                cluster.grow(step)
            idle = idle_rates(cluster)
            assert all(set(host.kernel_transports()) == {"wireguard"} for host in lab.hosts)
            del idle["cpu_percent"]
            rows.append({"hosts": size, "idle": idle})
            print(rows[-1], flush=True)
        pair = cluster.idle_pair()
        rows[-1]["first_traffic"] = cluster.first_traffic(pair)
        rows[-1]["lost_in_restarts"] = _lost_in_restarts(cluster, *pair)
    return rows


def _lost_in_restarts(cluster: GrowingCluster, client: Host, server: Host) -> int:
    """Pings on a link on demand, while first one daemon is down, then both, and then both restart."""

    def is_direct() -> bool:
        return transport_between(client, server) == transport_between(server, client) == "wireguard"

    wait_until(is_direct, PATIENCE, "WireGuard on demand", interval=1)
    stream = cluster.replicas[client].ping_stream(cluster.addresses[server], client.directory / "ping.log")
    for step in (client.kill, server.kill, client.relaunch, server.relaunch):
        step()
        time.sleep(DAEMON_DOWN)
    wait_until(is_direct, PATIENCE, "the link is restored", interval=1)
    sent, replies = stream.stop()
    return sent - replies


if __name__ == "__main__":
    print(json.dumps(measure()))
