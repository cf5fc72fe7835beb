"""Fuzzing of the handshake between hosts with keys: the other end starts correctly, then sends anything."""

from contextlib import suppress

import msgspec
from source import Source

from testlib.direct_members import DirectMembers
from tulle.errors import BadMessage
from tulle.membership.handshake.handshake import Decision, Introduction, Refusal
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import HostKey
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Features
from tulle.mesh.wire_protocol.weave.message_stream import framed

_NAMES = ("02:00:00:00:00:01", "02:00:00:00:00:02")
_KEYS = [HostKey.from_seed(bytes([number]) * 32) for number in (1, 2)]


def _end(outbound: bool, number: int, password: bytes) -> HostKeySession:
    members = DirectMembers(_KEYS[number], password)
    if password == b"known":
        members.admit(PeerName(0x020000000002 - number), _KEYS[1 - number].public)
    return HostKeySession(outbound, {"Name": _NAMES[number]}, members, bytes([number + 1]) * 32)


def fuzz_handshake(data: bytes) -> None:
    """Whatever the other end says in whichever turn, only BadMessage comes out, and it is not accepted."""
    source = Source(data)
    dials, turns, known = source.number() % 2 == 0, source.number() % 3, source.number() % 2
    ours = _end(not dials, 0, b"known" if known else b"ours")
    theirs = _end(dials, 1, b"known" if known else b"other")
    to_us, to_them = theirs.start(), ours.start()
    with suppress(BadMessage):
        for _ in range(turns):
            ours.receive(to_us)
            theirs.receive(to_them)
            to_us, to_them = theirs.data_to_send(), ours.data_to_send()
        ours.receive(to_us)
        assert theirs._handshake is not None or not turns
        while source.more():
            body = source.piece()
            sealer = theirs._handshake._sealer if theirs._handshake is not None else None
            heard = ours.receive(framed(sealer.seal(body)) if sealer else body)
            assert not any(isinstance(item, Features) for item in heard)
            ours.data_to_send()


def handshake_seeds() -> list[bytes]:
    """Each kind of message, in each turn."""
    said = [
        Introduction(bytes(6), bytes(32), bytes(64), True, b"evidence"),
        Introduction(b"\x02\x00\x00\x00\x00\x02", _KEYS[1].public, bytes(64), invitation=bytes(32)),
        Decision(True, b"evidence"),
        Decision(False, b"", b"A" + bytes(32)),
        Refusal("no\n"),
    ]
    bodies = [msgspec.msgpack.encode(one) for one in said]
    pieces = [len(body).to_bytes(2, "big") + body for body in bodies]
    return [
        bytes([end, turn, known]) + one
        for end in (0, 1)
        for turn in range(3)
        for known in (0, 1)
        for one in pieces
    ]
