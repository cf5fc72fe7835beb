"""Partitions, restarts and collisions: connected hosts converge, and reconnect by themselves."""

from random import Random

import pytest

from sim.mesh.cluster import Cluster, ForeignSession, ip_of
from tulle.mesh.links.problems import ProblemKind
from tulle.mesh.mesh_events import IsClone, KnownPeersChanged, LinkUp, ShortIdChanged
from tulle.mesh.moves import PROBATION, Moves
from tulle.mesh.peername import PeerName
from tulle.mesh.views import LinkState, TargetState
from tulle.mesh.wire_protocol.weave.session import WeaveSession

pytestmark = pytest.mark.slow


def _line(count: int, **config: object) -> Cluster:
    cluster = Cluster()
    for number in range(1, count + 1):
        targets = [number - 1] if number > 1 else []
        cluster.start(number, *targets, discovery=False, **config)
    cluster.run_until(lambda: cluster.sees_all() and cluster.agrees(), limit=10)
    return cluster


def test_routes_in_a_line_pass_through_neighbours() -> None:
    cluster = _line(5)
    routes = cluster.hosts[1].mesh.routes
    assert set(routes.unicast) == {2, 3, 4, 5}
    assert set(routes.unicast.values()) == {2}
    assert cluster.hosts[3].mesh.routes.trees.position(PeerName(1)).children == (4,)
    assert cluster.hosts[3].mesh.routes.trees.position(PeerName(1)).parent == 2


def test_an_interruption_is_known_everywhere_within_two_seconds() -> None:
    cluster = _line(5)
    cluster.run(10)
    cluster.cut([3], [4], reset=True)
    cluster.run(1.9)
    assert set(cluster.hosts[1].mesh.peers()) == {1, 2, 3}
    assert set(cluster.hosts[5].mesh.peers()) == {4, 5}
    assert sorted(cluster.hosts[1].gone) == [4, 5]


@pytest.mark.parametrize("seed", range(8))
def test_partition_and_heal(seed: int) -> None:
    """Even where a host was just dialling another in vain when the network came back."""
    cluster = Cluster(seed)
    for number in range(1, 9):
        cluster.start(number, *([1] * (number != 1)))
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.cut(range(1, 5), range(5, 9), reset=True)
    cluster.run(120)
    assert set(cluster.hosts[1].mesh.peers()) == {1, 2, 3, 4}
    assert set(cluster.hosts[8].mesh.peers()) == {5, 6, 7, 8}
    cluster.network.heal()
    cluster.run_until(lambda: cluster.sees_all() and cluster.agrees(), limit=360)
    cluster.run_until(cluster.is_full_mesh, limit=6)


def test_an_interruption_without_errors_is_detected_by_a_timeout() -> None:
    cluster = Cluster()
    cluster.start(1)
    cluster.start(2, 1)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.cut([1], [2])
    cluster.run(100)
    assert not cluster.hosts[1].neighbours
    cluster.network.heal()
    cluster.run_until(cluster.is_full_mesh, limit=30)


def test_restart_with_a_new_uid() -> None:
    cluster = Cluster()
    for number in range(1, 5):
        cluster.start(number, *([1] * (number != 1)))
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run(20)
    cluster.stop(3)
    cluster.run(0.2)
    reborn = cluster.start(3, 1)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run_until(cluster.agrees, limit=5)
    assert {host.mesh.peers()[PeerName(3)].uid for host in cluster.hosts.values()} == {reborn.mesh.config.uid}


def test_a_host_without_targets_finds_the_others_again_after_a_long_absence() -> None:
    cluster = Cluster()
    for number in range(1, 5):
        cluster.start(number, *([1] * (number != 1)))
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.run(10)
    known = [event.peers for event in cluster.hosts[1].events if isinstance(event, KnownPeersChanged)][-1]
    cluster.stop(1)
    cluster.run(300)
    cluster.start(1, known_peers=known)
    cluster.run_until(cluster.is_full_mesh, limit=2)


def test_power_loss_and_return_before_anybody_noticed() -> None:
    cluster = Cluster()
    for number in range(1, 4):
        cluster.start(number, *([1] * (number != 1)))
    cluster.run_until(cluster.is_full_mesh, limit=5)
    cluster.stop(3, silently=True)
    cluster.run(1)
    cluster.start(3, 1)
    cluster.run_until(cluster.is_full_mesh, limit=5)


def test_a_half_open_connection_is_replaced() -> None:
    """Whatever the connection UIDs say: nobody waits for the silence to last a minute."""
    for seed in range(6):
        cluster = Cluster(seed)
        cluster.start(1)
        cluster.start(2, 1)
        cluster.run_until(cluster.is_full_mesh, limit=5)
        stale = cluster.hosts[2].mesh.links()[0].link
        cluster.network.forget(stale)
        cluster.hosts[2].closed(stale, "connection reset")
        cluster.run_until(
            lambda hosts=cluster.hosts: (
                bool(hosts[1].established and hosts[2].established)
                and hosts[1].mesh.links()[0].conn_uid == hosts[2].mesh.links()[0].conn_uid
            ),
            limit=15,
        )


def test_short_id_collision_moves_the_higher_name() -> None:
    cluster = Cluster()
    cluster.start(1, short_id=7)
    cluster.start(2, 1, short_id=7)
    cluster.start(3, 1, short_id=7)
    cluster.run_until(lambda: cluster.is_full_mesh() and cluster.agrees(), limit=5)
    ids = {number: host.mesh.peers()[host.name].short_id for number, host in cluster.hosts.items()}
    assert ids[1] == 7
    assert len(set(ids.values())) == 3
    changed = [event for event in cluster.hosts[2].events if isinstance(event, ShortIdChanged)]
    assert changed[-1].short_id == ids[2]
    assert cluster.hosts[3].mesh.short_ids == {ids[number]: number for number in (1, 2, 3)}


def test_a_peer_id_collision_is_reported_and_not_retried() -> None:
    cluster = Cluster()
    cluster.start(1)
    twin = cluster.start(2, 1, name=PeerName(1))
    cluster.run(600)
    assert cluster.network.dials == 1
    (view,) = twin.mesh.target_views()
    assert view.never
    assert view.state is TargetState.FAILED
    assert "same name" in (view.reason or "")
    twin.connect(ip_of(1))
    cluster.run(1)
    assert cluster.network.dials == 2


def test_the_second_host_with_a_peer_id_is_rejected_by_its_neighbours() -> None:
    cluster = Cluster()
    for number in range(1, 4):
        cluster.start(number, *([1] * (number != 1)))
    cluster.run_until(cluster.is_full_mesh, limit=5)
    uid = cluster.hosts[3].mesh.config.uid
    twin = cluster.start(4, 1, 2, name=PeerName(3))
    cluster.run(60)
    assert twin.mesh.terminations > 2
    assert not twin.neighbours
    for number in (1, 2):
        host = cluster.hosts[number]
        assert host.mesh.peers()[PeerName(3)].uid == uid
        assert any(
            "have the same name" in text
            for text in host.mesh.problems(ProblemKind.NAMES, cluster.network.clock.now.mono)
        )
        assert PeerName(3) in host.established
    assert all("have the same name" in (view.reason or "") for view in twin.mesh.target_views())
    cluster.stop(3)
    cluster.run_until(lambda: len(twin.neighbours) == 2, limit=60)


def test_a_duplicate_peer_id_is_reported_until_the_clone_has_its_own() -> None:
    cluster = Cluster()
    hosts = cluster.start(1), cluster.start(2, 1)
    cluster.run_until(cluster.is_full_mesh, limit=5)
    for peer_id, is_reported in (2, True), (3, False):
        cluster.start(3, 1, 2, name=PeerName(peer_id))
        cluster.run(10)
        for host in hosts:
            assert bool(host.mesh.problems(ProblemKind.NAMES, cluster.network.clock.now.mono)) == is_reported
        cluster.stop(3)


@pytest.mark.gate
@pytest.mark.parametrize("order", [(2, 3), (3, 2)], ids=["original-first", "clone-first"])
def test_the_clone_loses_whichever_connects_first(order: tuple[int, int]) -> None:
    cluster = Cluster()
    witness = cluster.start(1)
    for number in order:
        cluster.start(number, 1, name=PeerName(2), moves=Moves(pending=int(number == 3)))
        cluster.run(10)
    is_told = {number: IsClone(ip_of(1)) in cluster.hosts[number].events for number in order}
    assert is_told == {2: False, 3: True}
    assert [link.remote[0] for link in witness.mesh.links() if link.state is LinkState.ESTABLISHED] == [
        ip_of(2)
    ]


def stopped(cluster: Cluster) -> set[int]:
    return {
        number
        for number, host in cluster.hosts.items()
        if any(isinstance(event, IsClone) for event in host.events)
    }


@pytest.mark.parametrize(
    ("seconds", "witness_moves", "loser"),
    [(PROBATION - 60, 0, 3), (PROBATION + 60, 0, 2), (PROBATION + 60, 1, 3)],
    ids=["soon", "after-an-hour", "in-a-copy-of-the-whole-cluster"],
)
def test_the_previous_machine_boots_after_a_move(seconds: float, witness_moves: int, loser: int) -> None:
    cluster = Cluster()
    witness = cluster.start(1, moves=Moves(pending=witness_moves))
    cluster.start(3, 1, name=PeerName(2), moves=Moves(pending=1))
    cluster.run(seconds)
    cluster.start(2, 1)
    cluster.run(10)
    assert stopped(cluster) == {loser}
    linked = [link.remote[0] for link in witness.mesh.links() if link.state is LinkState.ESTABLISHED]
    assert linked == [ip_of(2 if loser == 3 else 3)]


def test_a_completed_move_outlasts_a_restart() -> None:
    cluster = Cluster()
    cluster.start(1)
    moved = cluster.start(3, 1, name=PeerName(2), moves=Moves(pending=1))
    cluster.run(PROBATION + 60)
    stored = moved.mesh.update_moves(cluster.network.clock.now)
    cluster.stop(3)
    cluster.start(2, 1)
    cluster.run(120)
    cluster.start(3, 1, name=PeerName(2), moves=stored)
    cluster.run(120)
    assert stopped(cluster) == {2}


def test_a_clone_that_completed_its_move_elsewhere_evicts_no_running_original() -> None:
    cluster = Cluster()
    witness = cluster.start(1)
    cluster.start(2, 1)
    cluster.run(PROBATION + 60)
    cluster.start(3, 1, name=PeerName(2), moves=Moves(completed=1))
    cluster.run(120)
    assert not stopped(cluster)
    linked = [link.remote[0] for link in witness.mesh.links() if link.state is LinkState.ESTABLISHED]
    assert linked == [ip_of(2)]


def test_a_copy_that_runs_alone_never_completes_its_move() -> None:
    cluster = Cluster()
    alone = cluster.start(3, name=PeerName(2), moves=Moves(pending=1))
    cluster.run(2 * PROBATION)
    assert alone.mesh.update_moves(cluster.network.clock.now) == Moves(pending=1)


def test_a_host_that_is_its_own_target_dials_itself_once() -> None:
    cluster = Cluster()
    for dials, password in enumerate((None, b"secret"), start=1):
        host = cluster.start(1, 1, password=password)
        cluster.run(100)
        assert cluster.network.dials == dials
        (view,) = host.mesh.target_views()
        assert view.never
        assert "this host itself" in (view.reason or "")


def test_a_host_above_the_connection_limit_gets_the_reason() -> None:
    cluster = Cluster()
    cluster.start(1, conn_limit=1)
    cluster.start(2, 1, discovery=False)
    cluster.run(1)
    late = cluster.start(3, 1, discovery=False)
    cluster.run(1)
    (view,) = late.mesh.target_views()
    assert view.reason == "refused by the peer: the limit of connections is reached (--conn-limit 1)"


def test_two_hosts_with_one_peer_id_do_not_flood_the_cluster() -> None:
    cluster = _line(3)
    twin = cluster.start(4, 3, name=PeerName(1), discovery=False)
    cluster.run(300)
    before = cluster.network.total_bytes
    cluster.run(300)
    assert cluster.network.total_bytes - before < 100_000
    assert twin.neighbours
    warned = [
        host.mesh.problems(ProblemKind.NAMES, cluster.network.clock.now.mono)
        for host in (twin, cluster.hosts[1])
    ]
    assert all("another host has our name" in lines[0] for lines in warned), warned


def test_connecting_to_oneself_is_not_repeated() -> None:
    cluster = Cluster()
    host = cluster.start(1, 1)
    cluster.run(300)
    assert cluster.network.dials == 1
    assert host.mesh.target_views()[0].never


def test_a_wrong_password_is_reported_and_retried_slowly() -> None:
    cluster = Cluster()
    cluster.start(1, password=b"one")
    host = cluster.start(2, 1, password=b"other")
    cluster.run(60)
    (view,) = host.mesh.target_views()
    assert "password" in (view.reason or "")
    assert cluster.network.dials < 15


def test_link_up_is_only_reported_for_open_connections() -> None:
    """Weave Net's race: state that transports keep by peer belonged to a link that was about to
    die."""
    for seed in range(10):
        cluster = Cluster(seed, latency=0.01)
        cluster.start(1, 2)
        cluster.start(2, 1)
        cluster.run(3)
        for host in cluster.hosts.values():
            ups = [event for event in host.events if isinstance(event, LinkUp)]
            alive = {view.link for view in host.mesh.links() if view.state is LinkState.ESTABLISHED}
            assert alive == {ups[-1].link}


@pytest.mark.parametrize("foreigners", [False, True], ids=["alike", "of both kinds"])
@pytest.mark.parametrize("seed", range(12))
def test_random_clusters_converge_after_random_faults(seed: int, foreigners: bool) -> None:
    rng = Random(seed)
    count = rng.randint(4, 12)
    cluster = Cluster(seed, latency=rng.choice((0.0005, 0.01, 0.05)))
    edges = {(rng.randint(1, number - 1), number) for number in range(2, count + 1)}
    edges |= {tuple(sorted(rng.sample(range(1, count + 1), 2))) for _ in range(rng.randint(0, count))}
    dials: dict[int, list[int]] = {number: [] for number in range(1, count + 1)}
    for edge in sorted(edges):
        dialler = rng.choice(edge)
        dials[dialler].append(sum(edge) - dialler)

    def start(number: int) -> None:
        session = ForeignSession if foreigners and number % 2 else WeaveSession
        cluster.start(number, *dials[number], discovery=False, session=session)

    for number in dials:
        start(number)
    cluster.run_until(lambda: cluster.sees_all() and cluster.agrees(), limit=10)
    for _ in range(5):
        one, other = rng.choice(sorted(edges))
        if rng.random() < 0.6:
            cluster.cut([one], [other], reset=True)
            cluster.run(rng.choice((0.005, 0.3, 1.5)))
            cluster.network.heal()
        else:
            cluster.stop(one)
            cluster.run(rng.choice((0.005, 0.5, 3)))
            start(one)
    cluster.run_until(lambda: cluster.sees_all() and cluster.agrees(), limit=60 if foreigners else 15)


def test_a_host_that_refuses_our_link_is_soon_reached_over_a_relay() -> None:
    """The relay omits its description, and expects it to arrive over the refused link."""
    for seed in range(10):
        cluster = Cluster(seed, latency=0.02)
        cluster.start(1)
        leaf = cluster.start(2, 1, discovery=False, conn_limit=1)
        cluster.run(5)
        restarted = cluster.start(3, 1, known_peers={leaf.name: (leaf.ip, leaf.port)})
        cluster.run(5)
        assert leaf.name in restarted.mesh.routes.unicast, seed
