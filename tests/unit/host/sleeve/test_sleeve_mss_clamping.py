"""The MSS in SYNs of containers."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from host.sleeve.sleeve_wire import tap_frame, tcp_syn
from tulle.host.sleeve.mss_clamping import clamp_mss
from tulle.host.sleeve.segmentation import packets

MAX_FRAME = 1312


def mss(value: int) -> bytes:
    return struct.pack(">BBH", 2, 4, value)


def clamped(frame: bytes) -> bytes:
    made = bytearray(frame)
    clamp_mss(memoryview(made), MAX_FRAME)
    return bytes(made)


def without_offload(frame: bytes) -> bytes:
    (packet,) = packets(bytearray(frame))
    return tap_frame(packet)


@pytest.mark.parametrize(("ipv6", "limit"), [(False, 1234), (True, 1214)])
@pytest.mark.parametrize("flags", [0x02, 0x12], ids=["SYN", "SYN-ACK"])
@given(announced=st.integers(1, 0xFFFF), before=st.sampled_from([b"", b"\x01", b"\x04\x02", b"\x03\x03\x07"]))
def test_the_mss_is_only_lowered_and_the_checksum_stays_valid(
    ipv6: bool, limit: int, flags: int, announced: int, before: bytes
) -> None:
    sent, wanted = (
        tcp_syn(before + mss(value), ipv6=ipv6, flags=flags) for value in (announced, min(announced, limit))
    )
    assert clamped(sent) == wanted
    assert clamped(without_offload(sent)) == without_offload(wanted)


def with_byte(frame: bytes, at: int, value: int) -> bytes:
    return frame[:at] + bytes((value,)) + frame[at + 1 :]


UNCHANGED = {
    "no SYN": tcp_syn(mss(1336), flags=0x10),
    "no MSS": tcp_syn(b""),
    "after the end of the options": tcp_syn(b"\0\x02" + mss(1336)),
    "TCP-AO": tcp_syn(mss(1336) + b"\x1d\x10" + bytes(14)),
    "an option of length 0": tcp_syn(b"\x08\0" + mss(1336)),
    "truncated": tcp_syn(mss(1336))[:-1],
    "UDP": with_byte(tcp_syn(mss(1336)), 47, 17),
    "a fragment": with_byte(tcp_syn(mss(1336)), 45, 1),
}


@pytest.mark.parametrize("case", UNCHANGED)
def test_other_frames_stay_as_they_are(case: str) -> None:
    assert clamped(UNCHANGED[case]) == UNCHANGED[case]


@given(st.booleans(), st.binary(max_size=40), st.integers(0, 140), st.integers(0, 77), st.integers(0, 255))
def test_malformed_frames_raise_nothing(ipv6: bool, options: bytes, size: int, at: int, value: int) -> None:
    clamped(with_byte(tcp_syn(options, ipv6=ipv6), at, value)[:size])
