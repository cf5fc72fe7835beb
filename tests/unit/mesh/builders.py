"""Small makers of values for the tests of the mesh."""

from collections.abc import Iterable, Mapping

from tulle.instant import Instant
from tulle.mesh.config import MeshConfig
from tulle.mesh.links.connection import Link
from tulle.mesh.links.handshake import features, read_features
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peer_summary import ConnectionSummary, PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Features, Message


def at(mono: float) -> Instant:
    """A moment; the wall clock goes with it."""
    return Instant(mono, 1_700_000_000 + mono)


def config(name: int = 1, **settings: object) -> MeshConfig:
    """A peer's configuration: host name and UID follow from the peer ID."""
    values = {"name": PeerName(name), "nickname": f"h{name}", "uid": 1000 + name, "version": "1.0.0"}
    return MeshConfig(**values | settings)  # type: ignore[arg-type]


def edge(peer: int, established: bool = True, outbound: bool = True, address: str = "") -> ConnectionSummary:
    """A connection to ``peer``."""
    return ConnectionSummary(PeerName(peer), address or f"10.0.0.{peer}:6783", outbound, established)


def summary(
    name: int,
    *neighbours: int | ConnectionSummary,
    version: int = 1,
    uid: int | None = None,
    short_id: int | None = None,
) -> PeerSummary:
    """A peer and its connections."""
    edges = tuple(other if isinstance(other, ConnectionSummary) else edge(other) for other in neighbours)
    return PeerSummary(
        PeerName(name), f"h{name}", 1000 + name if uid is None else uid, version, short_id, edges
    )


class FakeSession:
    """A session whose messages are given by hand and shown as text."""

    dialect = "weave"
    peer_key: bytes | None = None

    def __init__(
        self,
        outbound: bool = True,
        features: Mapping[str, str] | None = None,
        password: bytes | None = None,
        private_key: bytes = b"",
    ) -> None:
        self.session_key: bytes | None = None
        self.renewable_keys = None
        self.features = features or {}
        self.sent: list[Message] = []
        self.arriving: list[Features | Message] = []

    def forget_session_key(self) -> None:
        pass

    def start(self) -> bytes:
        return b"hello"

    def receive(self, data: bytes) -> list[Features | Message]:
        arrived, self.arriving = self.arriving, []
        return arrived

    def likely_reason(self) -> str:
        return ""

    def data_to_send(self) -> bytes:
        return b""

    def encode(self, message: Message) -> bytes:
        self.sent.append(message)
        return b"x"


def make_link(
    number: int = 1,
    peer: int | None = 2,
    outbound: bool = True,
    is_tulle: bool = True,
    uid: int | None = None,
    conn_uid: int = 0,
    mono: float = 0.0,
) -> Link:
    """A connection to ``peer`` after its handshake (unless ``peer`` is None)."""
    link = Link(LinkId(number), ("10.0.0.9", 6783), ("10.0.0.1", 40000), outbound, FakeSession(), at(mono))
    if peer is not None:
        said = features(config(peer, **({} if uid is None else {"uid": uid})), 5, conn_uid, "10.0.0.1")
        if not is_tulle:
            del said["TopologyPush"]
        link.set_hello(read_features(said), conn_uid)
        link.transports = ("fastdp",)
    return link


def names(values: Iterable[int]) -> frozenset[PeerName]:
    """Numbers as peer names."""
    return frozenset(map(PeerName, values))
