"""The interfaces between the sleeve's packet loop and its paths.

A path connects to one neighbour: ``native`` implements it for tulle, and ``weave`` for Weave Net. Each
``order`` is a command from ``datapath.sleeve``, which opens and probes the paths.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

from tulle.datapath.sleeve.commands import PathCounters, ReceivedMessage, SendMessage, SendRefused, UsePath
from tulle.datapath.tables import ShortId
from tulle.host.sleeve.udp import UdpSocket
from tulle.mesh.peername import PeerName

SMALL = 256
"""A frame of up to this many bytes, including its headers, fits into one datagram on every path."""


class Path(Protocol):
    """An open path. All calls come from the event loop, and none of them blocks."""

    prefix: bytes
    """The first bytes of every datagram that arrives on it."""

    def set_target(self, order: UsePath) -> None:
        """Set the destination and the size of datagrams for frames."""

    def message(self, order: SendMessage) -> None:
        """Send a message to the other daemon, such as a probe."""

    def frame(self, frame: memoryview) -> None:
        """Send a frame of the TAP device with its headers; it may be a superframe (a GSO packet).

        The frame is at the beginning of a buffer, which is valid during the call and may be overwritten. The
        path decides whether it sends the frame immediately or with others at ``flush``.
        """

    def alone(self, frame: memoryview) -> None:
        """Send a frame of up to ``SMALL`` bytes immediately. It is only called while no frames wait."""

    def flush(self) -> None:
        """Send frames that wait: the TAP device has no more for now."""

    def count(self) -> PathCounters:
        """The packet counters. It is called regularly, so a path can also expire its ``reassembly`` here."""

    def close(self) -> None:
        """The path is not used any more."""


class PathOutputs(Protocol):
    """Where a path sends its results: to the sleeve's socket, to the kernel, and to ``datapath.sleeve``."""

    @property
    def socket(self) -> UdpSocket:
        """The socket of all paths."""

    def deliver(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        """Pass frames from a tulle neighbour to the kernel, with their TAP headers.

        The headers may be overwritten. Invalid frames are dropped and counted.
        """

    def deliver_plain(self, frame: bytes, dst: PeerName, src: PeerName, peer: PeerName) -> bool:
        """``deliver`` for a Weave Net path, whose Ethernet frames have no TAP headers. The frame is from the
        host ``src`` to the host ``dst``, and has arrived from the neighbour ``peer``.

        Returns False if it is dropped.
        """

    def report(self, report: ReceivedMessage | SendRefused) -> None:
        """Report an event to ``datapath.sleeve``, which controls the paths."""

    @property
    def names(self) -> Mapping[ShortId, PeerName]:
        """The peers by short id."""
