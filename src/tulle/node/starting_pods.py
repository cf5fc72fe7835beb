"""The addresses of Kubernetes pods that kubelet has not reported yet, shared by gossip.

kubelet reports a pod's address to the API server only after the pod's postStart hooks have finished. But a
hook may need to reach a pod on another node, so other nodes must know the address earlier
(https://github.com/kubernetes/kubernetes/issues/85966).

A message is a byte for its format, and a MessagePack array of ``[peer ID, version, pods]``.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, NamedTuple

import msgspec

from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.gossip.peer_records import PeerRecords
from tulle.mesh.peername import PeerName

_FORMAT = 1
MAX_PODS = 512
"""Maximum number of pods that one node announces. Further pods become known when kubelet reports them."""


class StartingPod(NamedTuple):
    """``key`` is ``namespace/name``, ``uid`` the pod's Kubernetes UID, and ``address`` its IPv4 address."""

    key: Annotated[str, msgspec.Meta(max_length=320)]
    uid: Annotated[str, msgspec.Meta(max_length=64)]
    address: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF_FFFF)]


class _Record(NamedTuple):
    """The starting pods of one node. ``version`` increases with each change."""

    version: int
    pods: tuple[StartingPod, ...]

    @property
    def order(self) -> tuple[int, tuple[StartingPod, ...]]:
        """Of two records, ``PeerRecords`` keeps the greater: by version, and then by pods."""
        return self


_Pods = Annotated[tuple[StartingPod, ...], msgspec.Meta(max_length=MAX_PODS)]
_DECODER = msgspec.msgpack.Decoder(list[tuple[int, int, _Pods]])


class StartingPods(PeerRecords[_Record]):
    """The gossip channel "tulle-pods"."""

    name = "tulle-pods"
    records_per_message = 32

    def __init__(self, me: PeerName) -> None:
        super().__init__(me)
        self._own = self._records[me] = _Record(1, ())

    def announce(self, pods: Iterable[StartingPod], now: Instant) -> None:
        """Replace the pods of this node."""
        self._own = _Record(version=1, pods=tuple(sorted(pods)[:MAX_PODS]))
        self._announce(now)  # if the pods have changed, gossips them with the next version instead of 1

    def of_others(self) -> dict[PeerName, tuple[StartingPod, ...]]:
        return {peer: record.pods for peer, record in self._records.items() if peer != self._me}

    def _encode(self, records: Mapping[PeerName, _Record]) -> bytes:
        return bytes([_FORMAT]) + msgspec.msgpack.encode([(peer, *records[peer]) for peer in sorted(records)])

    def _decode(self, payload: bytes) -> Mapping[PeerName, _Record] | None:
        """None for a later release's format, which is ignored. Raises BadMessage."""
        if payload and payload[0] != _FORMAT:
            return None
        try:
            return {
                PeerName(peer): _Record(version, pods) for peer, version, pods in _DECODER.decode(payload[1:])
            }
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise BadMessage(f"a message about pods cannot be read: {error}") from None
