"""Peer IDs and host names as users write and read them."""

from tulle.mesh.peername import PeerName, called, label


def test_case_matters_only_between_several_matches() -> None:
    names = {1: ("web", "02:00:00:00:00:ab"), 2: ("Web", ""), 3: ("db",)}
    assert called("web", names) == [1]
    assert called("WEB", names) == [1, 2]
    assert called("DB", names) == [3]
    assert called("02::AB", names) == [1]
    assert called("", names) == []


def test_the_label_has_the_peer_id_and_the_host_name() -> None:
    assert label(PeerName(1), "h1") == "00:00:00:00:00:01(h1)"
    assert label(PeerName(1), "") == "00:00:00:00:00:01"
