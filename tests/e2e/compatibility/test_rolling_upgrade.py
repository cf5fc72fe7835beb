"""The upgrade from the previous release, and the downgrade, host by host and under traffic."""

import pytest

from e2e.large_cluster import FLAGS, SIZE, Cluster, is_direct
from e2e.releases import PREVIOUS_RELEASE, released_host
from lab import Lab, wait_until

VERSION_0_13, VERSION_0_12, VERSION_0_11 = "94bea55e", "e9421b3d", "f6e6405f"


@pytest.mark.parametrize(
    ("release", "size"),
    [
        (PREVIOUS_RELEASE, 2),
        (VERSION_0_13, 2),
        (VERSION_0_12, 2),
        (VERSION_0_11, 2),
        pytest.param(PREVIOUS_RELEASE, SIZE, marks=[pytest.mark.long, pytest.mark.timeout(1800)]),
    ],
)
def test_an_upgrade_and_a_downgrade_lose_no_packet_and_no_name(lab: Lab, release: str, size: int) -> None:
    hosts = [released_host(lab, release) for _ in range(size)]
    cluster = Cluster(lab, hosts, {host: host.container("web") for host in hosts}, {})
    for host in hosts:
        host.launch(*FLAGS, *([] if host is hosts[0] else hosts[:1]))
        cluster.addresses[host] = host.attach(cluster.containers[host], "--hostname", "web").ip
    pairs = list(zip(hosts[: size // 2], hosts[size // 2 :], strict=True))
    assert all(cluster.containers[client].pings(cluster.addresses[server]) for client, server in pairs)

    def wait_for_kernel_paths() -> None:
        wait_until(lambda: all(is_direct(*pair) for pair in pairs), 60, "kernel paths", interval=0.5)

    wait_for_kernel_paths()
    streams = {client.short: cluster.stream(client, server) for client, server in pairs}
    replicas = sorted(cluster.addresses.values())
    for upgraded in (True, False):
        for host in hosts:
            host.stop()
            host.upgraded = upgraded
            host.relaunch()
            wait_for_kernel_paths()
            wait_until(lambda host=host: len(host.report()["Router"]["UnicastRoutes"]) == size, 60)
            wait_until(lambda host=host: cluster.containers[host].resolve("web") == replicas, 60)
    counts = {client: stream.stop() for client, stream in streams.items()}
    assert {client: sent - replies for client, (sent, replies) in counts.items() if replies != sent} == {}
