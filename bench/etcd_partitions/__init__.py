"""Which operations succeed during partitions, with addresses and names in etcd and with tulle.

Five hosts run tulle, and the first three are also etcd's members. All hosts use both systems concurrently.
"""

from concurrent.futures import ThreadPoolExecutor

from bench.effort import effort
from bench.etcd_partitions.agent import TulleClient
from bench.etcd_partitions.network import Network
from bench.etcd_partitions.store import StoreClient, members
from bench.results import NO_PARTITION
from bench.rivals import version_of
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode

HOSTS, MEMBERS, ROUNDS = 5, 3, effort(2, 1)
SITUATIONS = {
    NO_PARTITION: ((1, 2, 3, 4, 5),),
    "two members and one host | one member and one host": ((1, 2, 4), (3, 5)),
    "the three members | two hosts without one": ((1, 2, 3), (4, 5)),
    "every member by itself": ((1, 4), (2, 5), (3,)),
}


def rivals() -> dict[str, str]:
    return {"etcd": version_of("etcd", "--version")}


def run() -> dict[str, dict[str, dict[str, int]]]:
    """By situation and system, how many operations were tried and how many succeeded."""
    counts = {}
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        hosts = lab.cluster(HOSTS, "--ipalloc-init", f"consensus={HOSTS}")
        with members(hosts[:MEMBERS]):
            networks = {
                "tulle": Network(TulleClient),
                "rival": Network(lambda host: StoreClient(host, hosts[:MEMBERS])),
            }
            _work(networks, [hosts])  # gives every host a container to release
            for situation, numbers in SITUATIONS.items():
                sides = [[hosts[number - 1] for number in side] for side in numbers]
                lab.partition(*sides)
                counts[situation] = _work(networks, sides)
                lab.heal()
                lab.wait_connected(hosts)  # names also merge through third hosts, which the next cut removes
                for network in networks.values():
                    network.check_merged(hosts)
    return counts


def _work(networks: dict[str, Network], sides: list[list[Host]]) -> dict[str, dict[str, int]]:
    """The next host on the same side resolves each host's names."""
    pairs = [pair for side in sides for pair in zip(side, [*side[1:], side[0]], strict=True)]
    with ThreadPoolExecutor(len(networks) * HOSTS) as pool:
        jobs = {
            system: [pool.submit(network.work, host, neighbour, ROUNDS) for host, neighbour in pairs]
            for system, network in networks.items()
        }
    counts = {}
    for system, of_system in jobs.items():
        seconds = [taken for job in of_system for times in job.result().of.values() for taken in times]
        counts[system] = {"succeeded": len(seconds) - seconds.count(None), "tried": len(seconds)}
    return counts
