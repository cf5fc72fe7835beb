"""The TAP device of the user-space data path.

Without eBPF, this device is a port of the bridge, and the daemon switches its frames. The sleeve uses it like
the TAP device of the kernel path (``host.sleeve.tap``). So the sleeve expects each frame to have a *tap
header*, with the hosts that it is from and for.

The bridge knows no such header. So it is inserted after reading, and cut out before writing. Its place is
between the vnet (offload) header and the Ethernet frame, so the offsets in the vnet header must be shifted
each time:

    on the bridge                  | vnet header | Ethernet frame |
    in the sleeve    | vnet header | tap header  | Ethernet frame |

``PREFIX`` is the size of both headers together.
"""

import asyncio
import os
import struct
from collections import deque
from collections.abc import Sequence

from tulle.host.sleeve.tap import MAX_FRAME_SIZE, Tap
from tulle.host.sleeve.vnet_header import NEEDS_CHECKSUM, NO_OFFLOAD, PREFIX, TAP_HEADER, VNET, read_vnet
from tulle.host.sockets.msghdr import room
from tulle.host.userspace.switch import Switch

_SPACE = TAP_HEADER.size
"""Bytes that are left free before a frame for its tap header."""


def shifted_vnet_header(frame: memoryview, by: int) -> bytes:
    """A frame's vnet header, with its offsets increased by ``by``; ``NO_OFFLOAD`` if they do not fit."""
    header = read_vnet(frame)
    if header.flags & NEEDS_CHECKSUM:
        header = header._replace(checksum_start=header.checksum_start + by)
    if header.header:  # the length of the headers that each segment repeats
        header = header._replace(header=max(0, header.header + by))
    try:
        return VNET.pack(*header)
    except struct.error:
        return NO_OFFLOAD


class Copies:
    """Buffers for copies of frames, which are reused after ``clear``."""

    def __init__(self) -> None:
        self._buffers: list[memoryview] = []
        self._used = 0

    def take(self, frame: memoryview | bytes) -> memoryview:
        """A copy of a frame at the beginning of a buffer."""
        if self._used == len(self._buffers):
            self._buffers.append(room(MAX_FRAME_SIZE))
        buffer = self._buffers[self._used][: len(frame)]
        self._used += 1
        buffer[:] = frame
        return buffer

    def clear(self) -> None:
        """The copies are no longer needed."""
        self._used = 0


class BridgeTap(Tap):
    """The TAP device on the bridge, which passes each frame through the ``Switch``. Closing it removes the
    interface.
    """

    def __init__(self, name: str, switch: Switch) -> None:
        super().__init__(name)
        # The base class reads into ``_buffers``, which begin ``_SPACE`` bytes into the ``_whole_buffers``. So
        # the Ethernet frame lands in its final place, and only the vnet header must move to the front.
        self._whole_buffers = self._buffers
        self._buffers = [buffer[_SPACE:] for buffer in self._whole_buffers]
        self._switch = switch
        # The switch gets the ``take`` of one of these, and calls it for each copy of a frame that it needs.
        self._outbound = Copies()  # for frames from the bridge; reused at the next read
        self._passing = Copies()  # for the frames in ``_relay_queue``; reused once they are sent
        self._relay_queue: deque[memoryview] = deque()
        """Frames from other hosts for further hosts. They are sent after the sleeve's current batch."""

    def write(self, frame: bytes) -> bool:
        """Discard a control frame, and return False.

        Control frames are for kernel tunnels, which are not used.
        """
        return False

    def write_data(self, frame: bytes | memoryview) -> bool:
        """Write a frame to the bridge, without its tap header. Returns whether the bridge accepted it."""
        view = memoryview(frame)
        try:
            os.writev(self._fd, (shifted_vnet_header(view, -_SPACE), view[PREFIX:]))
        except OSError:
            return False
        return True

    def write_all(self, frames: Sequence[bytes | memoryview]) -> list[bytes | memoryview]:
        """Switch frames from other hosts: write them to the bridge, or queue them for further hosts.

        Returns the frames that the bridge did not accept.
        """
        refused, was_scheduled = [], bool(self._relay_queue)
        for frame in frames:
            for_us, others = self._switch.from_wire(frame, self._passing.take)
            self._relay_queue += others
            if for_us:
                is_accepted = self.write_data(frame)
                if not is_accepted:
                    refused.append(frame)
        if self._relay_queue and not was_scheduled:
            # The sleeve calls this method while the event loop waits for I/O. Unlike ``call_soon``,
            # ``call_soon_threadsafe`` wakes the loop.
            asyncio.get_running_loop().call_soon_threadsafe(self._pass_on)
        return refused

    def _pass_on(self) -> None:
        """Give the queued frames for further hosts back to the sleeve."""
        frames = list(self._relay_queue)
        self._relay_queue.clear()
        if frames and self._take_data is not None:
            self._take_data(frames)  # the sleeve's callback for frames from this device
        self._passing.clear()

    def _read_frames(self, limit: int) -> list[memoryview]:
        """Read frames from the bridge, and return the frames for other hosts, with their tap headers."""
        self._outbound.clear()
        found: list[memoryview] = []
        for buffer, read in zip(self._whole_buffers, super()._read_frames(limit), strict=False):
            frame = buffer[: _SPACE + len(read)]
            frame[: VNET.size] = shifted_vnet_header(read, _SPACE)
            found += self._switch.from_bridge(frame, self._outbound.take)
        return found
