"""Many hosts that start together form a full mesh within seconds, without a flood of gossip."""

import pytest

from sim.mesh.cluster import Cluster, ForeignSession
from tulle.mesh.wire_protocol.weave.session import WeaveSession

pytestmark = pytest.mark.slow

MEGABYTE = 1_000_000


def _start(
    count: int, full_lists: bool, seed: int = 1, latency: float = 0.001, transport: float = 0.0
) -> Cluster:
    cluster = Cluster(seed, latency)
    for number in range(1, count + 1):
        others = [other for other in range(1, count + 1) if other != number]
        targets = others if full_lists else [1] * (number != 1)
        cluster.start(number, *targets, establish=lambda peer: transport, full_mesh_limit=count)
    return cluster


@pytest.mark.parametrize("full_lists", [False, True], ids=["one seed peer", "full lists"])
@pytest.mark.parametrize(("latency", "transport"), [(0.0002, 0.0), (0.02, 0.5), (0.1, 0.5)])
def test_twenty_hosts_start_together(full_lists: bool, latency: float, transport: float) -> None:
    cluster = _start(20, full_lists, latency=latency, transport=transport)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run_until(cluster.agrees, limit=3)
    cluster.run(5)
    assert cluster.network.total_bytes < 3 * MEGABYTE


@pytest.mark.parametrize("seed", range(6))
def test_simultaneous_dials_leave_one_link(seed: int) -> None:
    cluster = _start(6, full_lists=True, seed=seed, latency=0.03)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run(1)
    for host in cluster.hosts.values():
        assert len(host.mesh.links()) == 5
        assert all(view.conn_uid == _twin(cluster, host.name, view.peer) for view in host.mesh.links())


def _twin(cluster: Cluster, name: int, peer: int | None) -> int:
    assert peer is not None
    return next(view.conn_uid for view in cluster.hosts[peer].mesh.links() if view.peer == name)


def test_discovered_peers_are_dialled_from_one_end_only() -> None:
    cluster = _start(12, full_lists=False)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    assert cluster.network.dials == 12 * 11 // 2


def test_an_idle_cluster_stays_quiet() -> None:
    cluster = _start(20, full_lists=False)
    cluster.run(60)
    before = cluster.network.total_bytes
    cluster.run(60)
    assert cluster.network.total_bytes - before < 3 * MEGABYTE
    assert cluster.is_full_mesh()


def test_forty_hosts_in_a_partial_mesh() -> None:
    cluster = Cluster()
    for number in range(1, 41):
        cluster.start(number, *[1] * (number != 1))
    cluster.run_until(lambda: cluster.sees_all() and cluster.agrees(), limit=8)
    assert cluster.network.total_bytes < 5 * MEGABYTE


def test_forty_hosts_form_a_full_mesh() -> None:
    cluster = _start(40, full_lists=False)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run_until(cluster.agrees, limit=3)
    assert cluster.network.total_bytes < 20 * MEGABYTE


@pytest.mark.parametrize("ours", [0, 3, 5])
def test_peers_with_the_other_dialect_can_join(ours: int) -> None:
    cluster = Cluster(seed=ours)
    for number in range(1, 9):
        session = WeaveSession if number <= ours else ForeignSession
        cluster.start(number, *([1] * (number != 1)), session=session)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run_until(cluster.agrees, limit=5)


def test_hosts_that_start_late_and_in_any_order() -> None:
    cluster = Cluster()
    cluster.start(3, 2)
    cluster.start(2, 1)
    cluster.run(2)
    cluster.start(1)
    cluster.run_until(cluster.is_full_mesh, limit=5)


def test_hosts_with_a_password_form_a_mesh() -> None:
    cluster = Cluster()
    for number in range(1, 5):
        cluster.start(number, *([1] * (number != 1)), password=b"secret")
    cluster.run_until(cluster.is_full_mesh, limit=5)
    assert all(view.encrypted for host in cluster.hosts.values() for view in host.mesh.links())


def test_connection_limit_leaves_a_connected_cluster() -> None:
    cluster = Cluster()
    for number in range(1, 7):
        targets = [number - 1] if number > 1 else []
        cluster.start(number, *targets, conn_limit=2, discovery=False)
    cluster.run_until(lambda: cluster.sees_all() and cluster.agrees(), limit=15)
    assert all(len(host.neighbours) <= 2 for host in cluster.hosts.values())


@pytest.mark.parametrize("seed", range(2))
def test_few_connections_per_host_and_one_common_target_connect_all_hosts(seed: int) -> None:
    cluster = Cluster(seed, 0.002)
    for number in range(1, 31):
        cluster.start(number, *[1] * (number != 1), conn_limit=4)
    cluster.run_until(
        lambda: all(len(host.mesh.routes.unicast_all) == 29 for host in cluster.hosts.values()), 60
    )
    cluster.run_until(cluster.agrees, limit=60)
    assert all(len(host.neighbours) <= 4 for host in cluster.hosts.values())
