"""Which versions of tulle pass the handshake."""

import pytest

from mesh.builders import config
from mesh.stage import Stage
from tulle.mesh.links.handshake import features
from tulle.mesh.links.problems import ProblemKind
from tulle.mesh.mesh_events import CloseLink
from tulle.mesh.releases import release_of
from tulle.mesh.wire_protocol import Features


@pytest.mark.parametrize(
    ("changes", "is_refused"),
    [
        ({"Version": "1.0.0"}, False),
        ({"Version": "0.15.0"}, True),
        ({"Version": "0.16.0"}, False),
        ({}, True),
        ({"TopologyPush": ""}, False),
    ],
    ids=["later", "too old by number", "previous release", "no version", "Weave Net"],
)
def test_an_old_peer_is_refused_by_name_on_both_sides(changes: dict[str, str], is_refused: bool) -> None:
    stage = Stage()
    link = stage.accept()
    assert link is not None
    theirs = features(config(2), 2, 0, "10.0.0.1")
    del theirs["Version"]
    stage.give(link, Features(theirs | changes))
    sent = [event.reason for event in stage.mesh.collect() if isinstance(event, CloseLink)]
    reported = stage.mesh.problems(ProblemKind.TERMS, stage.now.mono)
    assert len(sent) == len(reported) == is_refused
    assert all("tulle on h2 is older than 0.16" in text for text in (*sent, *reported))


@pytest.mark.parametrize(
    ("version", "release"),
    [("0.17.0", (0, 17)), ("0.16.90+user-space", (0, 17)), ("0.16.1", (0, 16)), ("", ())],
)
def test_a_snapshot_belongs_to_the_next_release(version: str, release: tuple[int, ...]) -> None:
    assert release_of(version) == release
