"""One end of a sleeve, with its sockets and TAP device faked."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from host.sleeve.sleeve_wire import tap_frame
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd, KeyPair
from tulle.datapath.tables import ShortId
from tulle.host.sleeve.end_to_end import EndToEndEncryption
from tulle.host.sleeve.vnet_header import PREFIX, TAP_HEADER, VNET
from tulle.mesh.peername import PeerName

A, B, RELAY = PeerName(10), PeerName(11), PeerName(12)
NAMES = {ShortId(1): A, ShortId(2): B, ShortId(3): RELAY}
MTU = 1376


@dataclass
class End:
    """One host: what it passes on, and what it gets."""

    name: PeerName
    keys: dict[PeerName, bytes] = field(default_factory=lambda: {A: b"a", B: b"b"})
    common: Callable[[PeerName, bytes], bytes | None] = lambda peer, key: bytes(32)

    def __post_init__(self) -> None:
        self.names = NAMES
        self.sent: list[tuple[bytes, int]] = []
        self.got: list[tuple[bytes, PeerName]] = []
        self.now = 0.0
        self.sealed = EndToEndEncryption(self, lambda: self.now)
        self.set_keys()

    def set_keys(self) -> None:
        keys = {peer: key for peer, key in self.keys.items() if peer != self.name}
        self.sealed.set_keys(EncryptEndToEnd(self.name, MTU, keys, (KeyPair(0, self.common),)))

    def forward(self, frame: memoryview, neighbour: int) -> None:
        self.sent.append((bytes(frame), neighbour))

    def deliver_here(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        self.got += [(bytes(frame), peer) for frame in frames]

    def send(self, frame: bytes) -> list[bytes]:
        """What goes out for one frame."""
        self.sent.clear()
        assert self.sealed.send(memoryview(bytearray(frame)))
        self.sealed.flush()
        return [one for one, _ in self.sent]

    def take(self, *frames: bytes) -> None:
        for frame in frames:
            self.sealed.take(memoryview(frame))


def addressed(frame: bytes, dst: int = 2, src: int = 1, via: int = 3, hops_left: int = 64) -> bytes:
    header = TAP_HEADER.pack(0x7A, hops_left, dst, src, via, 0x0800)
    return frame[: VNET.size] + header + frame[PREFIX:]


SMALL = addressed(tap_frame(b"hello" * 20))
