"""The channel with the addresses of pods that kubelet has not reported yet."""

import contextlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.node.starting_pods import StartingPod, StartingPods

FIRST, SECOND, POD = PeerName(1), PeerName(2), StartingPod("shop/web", "uid", 0x0A200001)


@pytest.mark.parametrize("step", [1, -1])
def test_the_newest_announcement_wins_in_any_order(step: int) -> None:
    sender, receiver, messages = StartingPods(FIRST), StartingPods(SECOND), []
    for second, pod in enumerate((POD._replace(key="shop/old"), POD)):
        sender.announce([pod], Instant(second, 0))
        messages += sender.encode_all("", Instant(second, 0))
    for message in messages[::step]:
        receiver.merge("", message, FIRST, True, Instant(2, 0))
    assert receiver.of_others() == {FIRST: (POD,)}
    receiver.peers_gone([FIRST])
    assert receiver.of_others() == {}


def test_an_invalid_address_is_refused() -> None:
    message = b"\1" + msgspec.msgpack.encode([(1, 2, [POD._replace(address=1 << 32)])])
    with pytest.raises(BadMessage):
        StartingPods(SECOND).merge("", message, FIRST, True, Instant(0, 0))


@given(st.binary())
def test_other_bytes_raise_only_bad_message(payload: bytes) -> None:
    with contextlib.suppress(BadMessage):
        StartingPods(SECOND).merge("", b"\1" + payload, FIRST, True, Instant(0, 0))
