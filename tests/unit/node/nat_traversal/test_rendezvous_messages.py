"""Rendezvous messages: what is written is read, and nothing else is."""

from ipaddress import IPv4Address, IPv6Address
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.errors import BadMessage
from tulle.node.nat_traversal.path_offers import (
    MAX_CANDIDATES,
    Answer,
    Candidate,
    Go,
    Message,
    Nudge,
    Offer,
    Origin,
    decode,
    encode,
)

_numbers = st.integers(0, 2**64 - 1)


def _candidates(ips: st.SearchStrategy[IPv4Address | IPv6Address], most: int) -> st.SearchStrategy[Any]:
    plain = ips.map(lambda ip: str((ip.version == 6 and ip.ipv4_mapped) or ip))
    endpoints = st.builds(UdpAddress, plain, st.integers(0, 65535))
    return st.lists(st.builds(Candidate, st.sampled_from(Origin), endpoints), max_size=most).map(tuple)


_any_candidates = _candidates(st.ip_addresses(), MAX_CANDIDATES)
_keys = st.binary(min_size=32, max_size=32)
_messages: st.SearchStrategy[Message] = st.one_of(
    *(st.builds(kind, _numbers, _keys, _any_candidates) for kind in (Offer, Answer)),
    st.builds(Go, _numbers),
    st.just(Nudge()),
)

ENDPOINT = bytes.fromhex("00000000000000000000ffffc00002011a7f")
OFFER = Offer(7, b"k" * 32, (Candidate(Origin.SEEN, UdpAddress("192.0.2.1", 6783)),))


@given(_messages)
def test_messages_survive_the_round_trip(message: Message) -> None:
    assert decode(encode(message)) == message


@given(st.binary(max_size=200), st.booleans())
def test_any_bytes_are_parsed_or_raise_bad_message(data: bytes, of_this_version: bool) -> None:
    try:
        decode(b"\x02" + data if of_this_version else data)
    except BadMessage:
        return


def test_messages_have_the_expected_bytes() -> None:
    assert encode(OFFER) == bytes.fromhex("02010000000000000007") + b"k" * 32 + b"\x01" + ENDPOINT
    assert encode(Nudge()) == bytes.fromhex("01040000000000000000")


def test_a_truncated_message_is_refused() -> None:
    whole = encode(OFFER)
    for size in range(len(whole)):
        if size != len(whole) - 1 - len(ENDPOINT):
            with pytest.raises(BadMessage):
                decode(whole[:size])


@pytest.mark.parametrize(
    ("data", "complaint"),
    [
        (encode(OFFER) + (b"\x01" + ENDPOINT) * MAX_CANDIDATES, "too many"),
        (encode(Go(1)) + b"x", "too long"),
        (encode(Offer(1, b"k" * 32, ())) + b"\x09" + ENDPOINT, "origin"),
    ],
)
def test_invalid_messages_are_refused(data: bytes, complaint: str) -> None:
    with pytest.raises(BadMessage, match=complaint):
        decode(data)


def test_unknown_messages_are_ignored() -> None:
    assert decode(b"\x04" + encode(OFFER)[1:]) is None
    assert decode(b"\x01\x09" + bytes(8)) is None
