"""When the failure of a seed is a problem."""

from mesh.stage import Stage
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName
from tulle.mesh.views import DialFailure

SEED = ("10.0.0.3", 6783)
OWNER = PeerName(3)


def with_failed_seed(stage: Stage, failure: DialFailure = DialFailure.SILENT) -> Stage:
    stage.mesh.connect([SEED[0]], False, stage.now)
    stage.mesh.connector.set_seeds([SEED[0]])
    stage.pass_time(0)
    stage.mesh.dial_failed(SEED, "failed", stage.now, failure)
    return stage


def linked(stage: Stage, peer: int) -> LinkId:
    link = stage.accept((f"192.0.2.{peer}", 40000))
    assert link is not None
    stage.receive_hello(link, peer, preference=2)
    return link


def is_needed(stage: Stage) -> bool:
    stage.pass_time(1)
    return not stage.mesh.target_views()[0].unneeded


def test_a_seed_is_needed_until_the_cluster_is_found() -> None:
    stage = with_failed_seed(Stage())
    assert is_needed(stage)
    linked(stage, 2)
    assert not is_needed(stage)
    stage.mesh.connect([SEED[0]], False, stage.now)
    assert stage.mesh.connector.seeds() == []


def test_a_seed_is_needed_until_its_host_is_removed() -> None:
    stage = with_failed_seed(Stage(known_peers={OWNER: SEED}))
    linked(stage, 2)
    assert is_needed(stage)
    stage.mesh.connector.forget_peer(OWNER)
    assert not is_needed(stage)


def test_a_seed_is_unneeded_if_its_host_is_connected_at_another_address() -> None:
    stage = with_failed_seed(Stage(known_peers={OWNER: SEED}))
    linked(stage, OWNER)
    assert not is_needed(stage)


def test_the_last_host_of_a_cluster_needs_no_seed() -> None:
    stage = with_failed_seed(Stage())
    stage.mesh.closed(linked(stage, 2), "reset", stage.now)
    assert is_needed(stage)
    stage.mesh.connector.forget_peer(PeerName(2))
    assert not is_needed(stage)


def test_a_seed_that_refuses_this_host_is_reported() -> None:
    stage = with_failed_seed(Stage(), DialFailure.REJECTED)
    linked(stage, 2)
    assert is_needed(stage)
