"""A cluster that is too large for a full mesh. It is upgraded from the previous release, under traffic."""

from collections.abc import Generator
from ipaddress import IPv4Address

import pytest

from e2e.large_cluster import FLAGS, SIZE, Cluster, is_direct
from e2e.releases import released_host
from lab import Container, Host, Lab, Mode, wait_until
from lab.partial_mesh import idle_peers
from tulle.mesh.config import FULL_MESH_LIMIT
from tulle.mesh.topology.rings import RINGS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.mode(Mode.ALWAYS_IPV6),
]


def problems(host: Host) -> str:
    return host.view("status").partition("Version:")[0].partition("Attention:")[2].strip()


@pytest.fixture(scope="module")
def cluster() -> Generator[Cluster]:
    with Lab() as lab:
        hosts = [released_host(lab) for _ in range(SIZE)]
        containers: dict[Host, Container] = {host: host.container("web") for host in hosts}
        addresses: dict[Host, IPv4Address] = {}
        for host in hosts:
            host.launch(*FLAGS, *([] if host is hosts[0] else hosts[:1]))
            addresses[host] = host.attach(containers[host], "--hostname", "web").ip
        wait_until(
            lambda: all(len(host.report()["Router"]["UnicastRoutes"]) == SIZE for host in hosts),
            90,
            interval=1,
        )
        yield Cluster(lab, hosts, containers, addresses)


@pytest.fixture(scope="module", autouse=True)
def upgrade(cluster: Cluster) -> dict[str, tuple[int, int]]:
    """The pings that each client sent and got replies to, until the unused connections had closed."""
    hosts = cluster.hosts
    pairs = list(zip(hosts[: SIZE // 2], hosts[SIZE // 2 :], strict=True))
    assert all(cluster.containers[client].pings(cluster.addresses[server]) for client, server in pairs)
    wait_until(lambda: all(is_direct(*pair) for pair in pairs), 60, "kernel paths", interval=0.5)
    streams = {client.short: cluster.stream(client, server) for client, server in pairs}
    for host in hosts:
        host.stop()
        host.upgraded = True
        host.relaunch()
        wait_until(lambda host=host: len(host.report()["Router"]["UnicastRoutes"]) == SIZE, 60, interval=0.5)
    min_idle = SIZE - 2 * RINGS - 2  # all but the ring neighbours, the host itself and its partner
    wait_until(
        lambda: sum(len(idle_peers(host)) for host in hosts) >= SIZE * min_idle,
        60,
        "unused connections close",
        interval=2,
    )
    return {client: stream.stop() for client, stream in streams.items()}


def test_a_rolling_upgrade_loses_nothing(upgrade: dict[str, tuple[int, int]]) -> None:
    assert {client: sent - replies for client, (sent, replies) in upgrade.items() if replies != sent} == {}


def test_idle_hosts_are_no_problem(cluster: Cluster) -> None:
    client, server = wait_until(cluster.idle_pair)

    def is_healthy() -> bool:
        assert {host.short: found for host in cluster.hosts if (found := problems(host))} == {}
        return True

    wait_until(is_healthy, 60, "no host reports a problem", interval=1)
    (row,) = (line for line in client.tulle("host", "ls").splitlines() if line.startswith(f"{server.short} "))
    assert "idle" in row
    wait_until(lambda: cluster.containers[client].resolve("web") == sorted(cluster.addresses.values()))


def test_first_traffic_is_relayed_and_becomes_direct(cluster: Cluster) -> None:
    client, server = wait_until(cluster.idle_pair)
    stream = cluster.stream(client, server)
    wait_until(lambda: is_direct(client, server), what="a connection on demand", interval=0.5)
    sent, replies = stream.stop()
    assert replies == sent
    assert server.short not in idle_peers(client)


def test_a_path_on_demand_continues_without_daemons(cluster: Cluster) -> None:
    pair = wait_until(cluster.idle_pair)
    stream = cluster.stream(*pair)
    wait_until(lambda: is_direct(*pair), what="a connection on demand", interval=0.5)
    for host in pair:
        host.kill()
        target = stream.replies + 100
        wait_until(lambda target=target: stream.replies > target, what=f"pings without {host.short}'s daemon")
    for host in pair:
        host.relaunch()
    wait_until(lambda: is_direct(*pair), what="the connection is restored", interval=0.5)
    sent, replies = stream.stop()
    assert replies == sent


def test_a_host_with_blocked_udp_is_not_idle(cluster: Cluster) -> None:
    observer, blocked = wait_until(cluster.idle_pair)
    cluster.lab.switch.rules(f"ip daddr {blocked.address} ip protocol udp drop")
    try:
        wait_until(lambda: "no frames get through" in problems(observer), interval=0.5)
        assert blocked.short not in idle_peers(observer)
    finally:
        cluster.lab.switch.rules()
    assert cluster.containers[observer].pings(cluster.addresses[blocked])


def test_revoked_hosts_do_not_count_towards_the_size(cluster: Cluster) -> None:
    """This is the last test, because the cluster becomes a full mesh."""
    members = cluster.hosts[:FULL_MESH_LIMIT]
    for host in cluster.hosts[FULL_MESH_LIMIT:]:
        members[0].tulle("host", "revoke", host.short)
    wait_until(lambda: not any(map(idle_peers, members)), what="no host is idle", interval=1)
