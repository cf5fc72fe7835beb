"""The header of frames on the TAP."""

from ipaddress import IPv4Address
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.datapath.tables import ShortId
from tulle.datapath.tap_frame import ECHO_ETHERTYPE, ControlFrame, Delivery, decode
from tulle.errors import BadMessage

short_ids = st.integers(0, 4095).map(ShortId)


def test_the_layout_is_the_kernel_s() -> None:
    frame = ControlFrame(ShortId(0x123), ShortId(0xABC), ECHO_ETHERTYPE, b"xy", "10.1.2.3")
    assert frame.encode().hex(" ") == "74 00 01 23 0a bc 0a 01 02 03 00 00 88 b5 78 79"
    assert frame.encode()[0] == Delivery.DIRECT
    assert ControlFrame(ShortId(1), ShortId(2), 0, b"", delivery=Delivery.ROUTED).encode()[0] == 0x76


@given(short_ids, short_ids, st.integers(0, 0xFFFF), st.binary(max_size=50), st.sampled_from(Delivery))
def test_a_frame_survives_the_round_trip(
    dst: ShortId, src: ShortId, ethertype: int, payload: bytes, delivery: Delivery
) -> None:
    frame = ControlFrame(dst, src, ethertype, payload, "192.0.2.7", delivery)
    assert decode(frame.encode()) == frame


@given(st.binary(max_size=40))
def test_garbage_is_a_bad_message(data: bytes) -> None:
    try:
        frame = decode(data)
    except BadMessage:
        return
    assert frame.encode()[2:] == data[2:].replace(data[10:12], bytes(2), 0)[:8] + bytes(2) + data[12:]


@pytest.mark.parametrize("data", [b"", bytes(13), b"\x33\x33" + bytes(20)])
def test_foreign_frames_are_refused(data: bytes) -> None:
    with pytest.raises(BadMessage):
        decode(data)


def test_an_address_is_converted_once_for_many_frames() -> None:
    frame = ControlFrame(ShortId(1), ShortId(2), ECHO_ETHERTYPE, b"", "192.0.2.8")
    with patch("tulle.datapath.tap_frame.IPv4Address", wraps=IPv4Address) as convert:
        for _ in range(10):
            assert decode(frame.encode()) == frame
    assert convert.call_count <= 2
