"""The shorter code path for a lone small frame sends and refuses the same datagrams as the general code."""

import pytest

from host.sleeve.sleeve_wire import KEYS, End, Wire, send, sender, tap_frame
from tulle.datapath.sleeve.commands import Keys
from tulle.host.sleeve.batch import Unit
from tulle.host.sleeve.datagram_format import HEADER, Kind

FRAME = tap_frame(bytes(range(84)))
BOTH = pytest.mark.parametrize("keys", [None, KEYS])


def opened(end: End, datagram: bytes) -> bytes | None:
    """What the receiver's shorter code path makes of a datagram."""
    path, sequence, kind, _, _, padding = HEADER.unpack_from(datagram)
    header, body = datagram[: HEADER.size], memoryview(datagram)[HEADER.size :]
    found = end.inward.open(Unit(path, sequence, kind, padding, header, body, 1))
    return None if found is None else bytes(found)


@BOTH
def test_both_code_paths_send_the_same_datagram(keys: Keys | None) -> None:
    short, long = Wire(), Wire()
    sender(short, keys).alone(memoryview(FRAME))
    send(sender(long, keys), FRAME)
    assert short.datagrams == long.datagrams
    assert HEADER.unpack_from(short.datagrams[0])[2] & 0x0F == Kind.FRAME
    end = End(keys)
    assert opened(end, short.datagrams[0]) == FRAME
    assert (end.count.received, end.count.expected, end.count.dropped) == (1, 1, 0)


@BOTH
def test_both_code_paths_share_the_replay_window(keys: Keys | None) -> None:
    wire, end = Wire(), End(keys)
    outward = sender(wire, keys)
    outward.alone(memoryview(FRAME))
    send(outward, FRAME)
    assert opened(end, wire.datagrams[0]) == FRAME
    end.take(wire.datagrams)
    assert end.frames == [FRAME]
    assert opened(end, wire.datagrams[1]) is None
    assert end.count.dropped == 2


def test_a_flipped_bit_is_refused_on_the_short_code_path() -> None:
    wire, end = Wire(), End()
    sender(wire).alone(memoryview(FRAME))
    for bit in range(64, 8 * len(wire.datagrams[0])):  # what comes before chose the path
        forged = bytearray(wire.datagrams[0])
        forged[bit // 8] ^= 1 << bit % 8
        assert opened(end, bytes(forged)) is None
    assert opened(end, wire.datagrams[0]) == FRAME
