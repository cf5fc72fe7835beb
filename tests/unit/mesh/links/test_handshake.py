"""The features that two ends exchange in the handshake, and which are refused."""

from ipaddress import ip_network

import hypothesis.strategies as st
import pytest
from hypothesis import given

from mesh.builders import config
from tulle.errors import BadMessage
from tulle.mesh.links.handshake import (
    Unacceptable,
    check_identity,
    common_transports,
    features,
    read_features,
)

GOOD = features(config(2, transports=("fastdp", "sleeve")), 77, 123, "10.0.0.1")


def test_the_features_are_those_of_the_protocol() -> None:
    assert GOOD == {
        "PeerNameFlavour": "mac",
        "Name": "00:00:00:00:00:02",
        "NickName": "h2",
        "UID": "1002",
        "ConnID": "123",
        "ShortID": "77",
        "Trusted": "false",
        "Overlays": "fastdp sleeve",
        "TopologyPush": "true",
        "Port": "6783",
        "PartialMesh": "1",
        "Deflate": "1",
        "Version": "1.0.0",
    }
    assert "ShortID" not in features(config(2), None, 123, "10.0.0.1")


def test_trust_depends_on_the_peers_address() -> None:
    trusting = config(2, trusted_subnets=(ip_network("10.0.0.0/8"), ip_network("fd00::/8")))
    assert features(trusting, None, 1, "10.9.9.9")["Trusted"] == "true"
    assert features(trusting, None, 1, "fd00::1")["Trusted"] == "true"
    assert features(trusting, None, 1, "192.0.2.1")["Trusted"] == "false"


def test_features_are_read_back() -> None:
    greeting = read_features(GOOD)
    assert (greeting.name, greeting.nickname, greeting.uid, greeting.conn_id) == (2, "h2", 1002, 123)
    assert (greeting.short_id, greeting.trusted, greeting.transports) == (77, False, ("fastdp", "sleeve"))
    assert greeting.is_tulle
    assert greeting.port == 6783


def test_optional_features_have_defaults() -> None:
    few = {key: GOOD[key] for key in ("PeerNameFlavour", "Name", "NickName", "UID", "ConnID")}
    greeting = read_features(few)
    assert (greeting.short_id, greeting.trusted, greeting.transports) == (None, False, ("sleeve",))
    assert not greeting.is_tulle
    assert greeting.port is None


@pytest.mark.parametrize(
    "wrong",
    [
        {"PeerNameFlavour": "hash"},
        {"PeerNameFlavour": None},
        {"Name": "nobody"},
        {"Name": "00:00:00:00:00:00"},
        {"Name": None},
        {"NickName": None},
        {"NickName": "x" * 256},
        {"NickName": "a\nb"},
        {"UID": "0"},
        {"UID": "-1"},
        {"UID": "1e3"},
        {"UID": str(1 << 64)},
        {"UID": "٣"},
        {"UID": None},
        {"ConnID": ""},
        {"ConnID": None},
        {"ShortID": "4096"},
        {"ShortID": "x"},
        {"Trusted": "maybe"},
    ],
)
def test_invalid_features_are_refused(wrong: dict[str, str | None]) -> None:
    values = {key: value for key, value in {**GOOD, **wrong}.items() if value is not None}
    with pytest.raises(BadMessage):
        read_features(values)


@given(st.dictionaries(st.sampled_from(sorted(GOOD)), st.text(max_size=30)))
def test_any_features_are_read_or_bad(values: dict[str, str]) -> None:
    try:
        read_features({**GOOD, **values})
    except BadMessage:
        return


def test_this_host_itself_and_a_duplicate_peer_id_are_refused() -> None:
    ours = config(2)
    theirs = read_features(GOOD)
    with pytest.raises(Unacceptable, match="this host itself") as caught:
        check_identity(ours, theirs)
    assert caught.value.for_ever
    with pytest.raises(Unacceptable, match="same name as this host, 00:00:00:00:00:02") as caught:
        check_identity(config(2, uid=5), theirs)
    assert caught.value.for_ever
    check_identity(config(3), theirs)


def test_common_transports_are_in_our_order() -> None:
    theirs = read_features({**GOOD, "Overlays": "b a c"})
    assert common_transports(config(1, transports=("a", "b", "z")), theirs) == ("a", "b")
    with pytest.raises(Unacceptable, match="no transports in common") as caught:
        common_transports(config(1, transports=("z",)), theirs)
    assert not caught.value.for_ever


@pytest.mark.parametrize(
    ("said", "translated"),
    [
        ({}, False),
        ({"From": "10.0.0.2", "Sees": "10.0.0.1"}, False),
        ({"From": "192.168.1.2", "Sees": "10.0.0.1"}, True),
        ({"From": "10.0.0.2", "Sees": "198.51.100.7"}, True),
        ({"From": "nonsense"}, True),
    ],
)
def test_nat_is_detected_from_the_addresses_that_both_ends_see(
    said: dict[str, str], translated: bool
) -> None:
    assert read_features(GOOD | said).is_translated("10.0.0.1", "10.0.0.2") is translated
