"""The simulated kernel data path of one host."""

import struct
from collections.abc import Callable

from tulle.datapath.tables import HopId, ShortId, Tables, stand_in
from tulle.datapath.tap_frame import ECHO_ETHERTYPE, ControlFrame, Delivery, decode
from tulle.errors import BadMessage
from tulle.mesh.peer_addresses import is_ipv6
from tulle.sim.connection_ends import own_address
from tulle.sim.network import Network

_ECHO_HEAD = struct.Struct(">IB")
_ASK, _ANSWER = 1, 2
HOPS = 16
"""Relays that a frame may pass."""


class Kernel:
    """``deliver`` receives frames for the daemon. ``tables`` stay when a daemon exits."""

    def __init__(
        self, addresses: tuple[str, ...], network: Network, deliver: Callable[[bytes], None]
    ) -> None:
        self.addresses = addresses
        self.tables = Tables()
        self.alive = True
        self._network, self._deliver = network, deliver
        network.add_kernel(self)

    def send(self, data: bytes) -> None:
        """The daemon has written this to the TAP device."""
        try:
            frame = decode(data)
        except BadMessage:
            return
        self._forward(frame, HOPS)

    def reaches(self, target: str) -> bool:
        """Whether frames to this address pass now."""
        source = own_address(self.addresses, target)
        return source is not None and self._network.tunnels_pass(source, target)

    def accepts(self, source: ShortId, neighbour: HopId) -> bool:
        """Whether broadcasts of this source are accepted from this neighbour now."""
        return self.tables.accepts(source, neighbour, self._network.clock.mono)

    def arrived(self, frame: ControlFrame, source: str, hops: int) -> None:
        """A frame arrived from the underlay."""
        if not self.alive:
            return
        if frame.dst != self.tables.self_id:
            if frame.delivery is Delivery.ROUTED and hops:
                self._forward(frame, hops - 1)
        elif frame.ethertype == ECHO_ETHERTYPE and _is_request(frame.payload):
            self._answer(frame, source, relayed=hops < HOPS)
        else:
            sender = self._in_tables(source)
            arrived = ControlFrame(
                frame.dst, frame.src, frame.ethertype, frame.payload, sender, frame.delivery
            )
            self._deliver(arrived.encode())

    def _answer(self, request: ControlFrame, source: str, relayed: bool) -> None:
        """As ``answer_echo`` in ``host/bpf/control.h``."""
        magic, _ = _ECHO_HEAD.unpack_from(request.payload)
        payload = _ECHO_HEAD.pack(magic, _ANSWER) + request.payload[_ECHO_HEAD.size :]
        src = ShortId(self.tables.self_id or 0)
        hop = self.tables.direct.get(request.src)
        direct = hop is not None and hop.remote_ip == source
        if direct or relayed:
            delivery = Delivery.DIRECT if direct else Delivery.ROUTED
            self._forward(ControlFrame(request.src, src, request.ethertype, payload, delivery=delivery), HOPS)

    def _forward(self, frame: ControlFrame, hops: int) -> None:
        table = self.tables.routes if frame.delivery is Delivery.ROUTED else self.tables.direct
        hop = table.get(frame.dst)
        if hop is not None:
            self._send(hop.remote_ip, frame, hops)

    def _send(self, target: str, frame: ControlFrame, hops: int) -> None:
        source = own_address(self.addresses, target)
        if source is not None:
            self._network.send_frame(source, target, frame, hops)

    def _in_tables(self, source: str) -> str:
        """What the tables have for the address of a neighbour."""
        if not is_ipv6(source):
            return source
        peers = (peer for peer, hop in self.tables.direct.items() if hop.remote_ip == source)
        return next(map(stand_in, peers), "0.0.0.1")


def _is_request(payload: bytes) -> bool:
    return len(payload) >= _ECHO_HEAD.size and _ECHO_HEAD.unpack_from(payload)[1] == _ASK
