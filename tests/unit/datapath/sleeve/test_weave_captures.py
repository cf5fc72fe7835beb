"""Recorded Weave Net clusters, with tulle as either end of each connection."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

import pytest

from testlib.recordings import RUNS, Recording, datagrams, recordings
from tulle.datapath.sleeve.commands import PathId, ReceivedMessage, SendMessage, UdpAddress
from tulle.datapath.sleeve.path_monitor import SendControlMessage, Setup
from tulle.datapath.sleeve.weave import FRAGMENTATION_TEST, HEARTBEAT_SIZE, PMTU_VERIFIED, WeavePathMonitor
from tulle.datapath.sleeve.weave_packet import FRAME_OVERHEAD, PacketReader, decode_frames, overhead
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import TransportState
from tulle.instant import Instant
from tulle.mesh.wire_protocol import Control
from tulle.mesh.wire_protocol.weave.control_messages import decode_features, decode_message
from tulle.mesh.wire_protocol.weave.sealing import Opener

PATH = PathId(1)
PORT = 6783
WIRE_MTU = 1500
CONNECTIONS = [
    (run, item, is_initiator) for run in RUNS for item in recordings(run) for is_initiator in (True, False)
]


@dataclass
class Spoken:
    """What one end said in a recording: messages over UDP, and control messages over TCP."""

    datagrams: list[tuple[float, ReceivedMessage]] = field(default_factory=list)
    control: list[tuple[float, SendControlMessage]] = field(default_factory=list)


def timed_bodies(recording: Recording, from_client: bool) -> Iterator[tuple[float, bytes]]:
    """One end's messages with the times at which they were complete."""
    opener = Opener(recording.session_key, from_dialler=from_client) if recording.session_key else None
    held, skip = b"", 7 + (33 if recording.session_key else 1)
    for chunk in recording.chunks:
        if chunk.from_client != from_client:
            continue
        held += chunk.data
        if skip and len(held) >= skip:
            held, skip = held[skip:], 0
        while not skip and len(held) >= 4 and len(held) >= (end := 4 + int.from_bytes(held[:4], "big")):
            yield chunk.time, opener.open(held[4:end]) if opener else held[4:end]
            held = held[end:]


def spoken(run: str, recording: Recording, by_client: bool) -> Spoken:
    ends = recording.client.split(":")[0], recording.server.split(":")[0]
    source, target = ends if by_client else ends[::-1]
    reader = PacketReader(recording.session_key or None, dialler=not by_client)
    said = Spoken()
    for item in datagrams(run):
        if (item.source, item.target) == (source, target):
            for frame in decode_frames(reader.read(item.data)).frames:
                if not any(frame.data[:14]):
                    arrival = ReceivedMessage(PATH, frame.data, UdpAddress(source, PORT), len(item.data))
                    said.datagrams.append((item.time, arrival))
    for time, body in list(timed_bodies(recording, by_client))[1:]:
        message = decode_message(body)
        if isinstance(message, Control):
            assert message.transport == 0
            said.control.append((time, SendControlMessage(message.tag, message.payload)))
    return said


def conn_uid(recording: Recording) -> int:
    ours, theirs = (decode_features(next(recording.bodies(end))) for end in (True, False))
    return int(ours["ConnID"]) ^ int(theirs["ConnID"])


class Replay:
    """One end of a recorded connection, played by us."""

    def __init__(self, run: str, recording: Recording, is_initiator: bool) -> None:
        self.encrypted = bool(recording.session_key)
        other_ip = (recording.server if is_initiator else recording.client).split(":")[0]
        self.conversation = WeavePathMonitor(
            Setup(
                path=PATH,
                conn_uid=conn_uid(recording),
                is_initiator=is_initiator,
                encrypted=self.encrypted,
                candidates=(UdpAddress(other_ip, PORT),) if is_initiator else (),
                short_id=ShortId(7),
                mtu=1376,
                port=PORT,
            )
        )
        self.theirs = spoken(run, recording, by_client=not is_initiator)
        self.told: list[SendControlMessage] = []
        self.sent: list[SendMessage] = []
        self.time = next(time for time, _ in timed_bodies(recording, from_client=not is_initiator))

    @property
    def now(self) -> Instant:
        return Instant(self.time, self.time)

    def play(self) -> None:
        """Hear all that they said, when they said it."""
        self.conversation.start(self.now)
        self.settle()
        events: list[tuple[float, ReceivedMessage | SendControlMessage]] = [
            *self.theirs.datagrams,
            *self.theirs.control,
        ]
        for time, what in sorted(events, key=lambda item: item[0]):
            self.pass_time(time)
            if isinstance(what, ReceivedMessage):
                self.conversation.arrived(what, self.now)
            else:
                self.conversation.control(what.tag, what.payload, self.now)
            self.settle()

    def pass_time(self, until: float) -> None:
        while (due := max(self.time, self.conversation.next_deadline())) < until:
            self.time = due
            self.conversation.tick(self.now)
            self.settle()
        self.time = until

    def settle(self) -> None:
        """Be the kernel: send what fits, refuse what does not."""
        for event in self.conversation.collect():
            if isinstance(event, SendControlMessage):
                self.told.append(event)
            elif isinstance(event, SendMessage):
                size = len(event.message) + FRAME_OVERHEAD + overhead(self.encrypted) + 28
                if event.df and size > WIRE_MTU:
                    self.conversation.refused(WIRE_MTU, self.now)
                    self.settle()
                else:
                    self.sent.append(event)
                    self.acknowledge(event.message)

    def acknowledge(self, message: bytes) -> None:
        """Weave Net tests the MTU once, we for ever: it would go on to acknowledge, as it did before."""
        if self.time > self.theirs.control[-1][0] and len(message) not in (
            HEARTBEAT_SIZE,
            FRAGMENTATION_TEST,
        ):
            mtu = (len(message) - 14).to_bytes(2, "big")
            self.conversation.control(PMTU_VERIFIED, mtu, self.now)
            self.settle()


def kinds(messages: Iterable[bytes]) -> list[bytes]:
    """The different messages, in the order in which they were first said."""
    return list(dict.fromkeys(messages))


@pytest.mark.parametrize(("run", "recording", "is_initiator"), CONNECTIONS, ids=str)
def test_our_messages_equal_the_recorded_ones_of_weave_net(
    run: str, recording: Recording, is_initiator: bool
) -> None:
    replay = Replay(run, recording, is_initiator)
    replay.play()
    original = spoken(run, recording, by_client=is_initiator)
    assert replay.told == [tell for _, tell in original.control]
    assert kinds(sent.message for sent in replay.sent) == kinds(
        item.message for _, item in original.datagrams
    )
    status = replay.conversation.status()
    assert status.state == TransportState.ESTABLISHED
    assert status.mtu == (1414 if replay.encrypted else 1438)
