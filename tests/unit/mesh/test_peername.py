"""Peer IDs and host names as users write and read them."""

from tulle.mesh.peername import PeerName, called, label


def test_case_decides_only_between_several() -> None:
    names = {1: ("web", "02:00:00:00:00:ab"), 2: ("Web", ""), 3: ("db",)}
    assert called("web", names) == [1]
    assert called("WEB", names) == [1, 2]
    assert called("DB", names) == [3]
    assert called("02::AB", names) == [1]
    assert called("", names) == []


def test_label() -> None:
    assert label(PeerName(1), "h1") == "00:00:00:00:00:01(h1)"
    assert label(PeerName(1), "") == "00:00:00:00:00:01"
