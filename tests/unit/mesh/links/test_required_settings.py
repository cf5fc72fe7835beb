"""What peers must agree on, seen by one of them."""

import pytest

from mesh.builders import config
from mesh.stage import Stage
from tulle.mesh.links.handshake import SEEKS, features
from tulle.mesh.links.problems import ProblemKind
from tulle.mesh.links.required_settings import Disagreement, RequiredSetting, as_features, check_settings
from tulle.mesh.mesh_events import CloseLink
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.wire_protocol import Features

COLOUR = RequiredSetting("Colour", "red", "its colour is {theirs}, ours is red: paint one of the two")


@pytest.mark.parametrize("theirs", [{}, {"Colour": "red"}, {"Shape": "round"}])
def test_a_peer_with_equal_or_missing_settings_agrees(theirs: dict[str, str]) -> None:
    check_settings([COLOUR], theirs)
    check_settings([], {"Colour": "blue"})


def test_a_peer_with_other_settings_is_refused_with_both_values() -> None:
    with pytest.raises(Disagreement, match=r"its colour is bl\?ue {x}, ours is red") as caught:
        check_settings([COLOUR], {"Colour": "bl\nue {x}"})
    assert not caught.value.for_ever


def test_terms_are_part_of_the_handshake() -> None:
    stage = Stage()
    stage.mesh.set_required_settings(lambda: (COLOUR,))
    for port in range(40000, 40003):
        link = stage.accept(("10.0.0.2", port))
        assert link is not None
        assert stage.sessions[link].features["Colour"] == "red"
        stage.give(link, Features(features(config(2), 2, 0, "10.0.0.1") | {"Colour": "blue"}))
        assert [type(event) for event in stage.mesh.collect() if isinstance(event, CloseLink)]
        (text,) = stage.mesh.problems(ProblemKind.TERMS, stage.now.mono)
        assert "its colour is blue" in text
        assert "h2" in text
    stage.meet(3)
    assert stage.mesh.problems(ProblemKind.TERMS, stage.now.mono)
    stage.meet(2)
    assert not stage.mesh.problems(ProblemKind.TERMS, stage.now.mono), "that host agrees now"
    stage.mesh.set_required_settings(lambda: ())
    assert stage.accept() is not None
    assert as_features(()) == {}


@pytest.mark.parametrize("outbound", [True, False])
def test_a_search_that_finds_another_cluster_reports_no_disagreement(outbound: bool) -> None:
    lost, address = PeerName(2), ("10.0.0.2", 6783)
    stage = Stage(known_peers={lost: address} if outbound else {})
    stage.mesh.set_required_settings(lambda: (COLOUR,))
    stage.mesh.connect([], True, stage.now)
    stage.pass_time(0.2)
    link = stage.dialled(address) if outbound else stage.accept()
    assert link is not None
    hello = features(config(8), 8, 0, "10.0.0.1") | {"Colour": "blue", SEEKS: format_name(lost)}
    stage.give(link, Features(hello))
    assert not stage.mesh.links()
    assert not stage.mesh.connector.expects(address[0])
    assert not stage.mesh.problems(ProblemKind.TERMS, stage.now.mono)
