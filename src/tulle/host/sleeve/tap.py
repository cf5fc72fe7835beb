"""The TAP device through which the daemon exchanges frames with the eBPF programs.

It is not a port of the bridge, and it is removed when the daemon stops. It carries two kinds of frames, in
both directions:

- *Control frames* are the daemon's probes of the kernel's tunnels, and the replies.
- *Data frames* are the containers' traffic to and from hosts that are reached by the sleeve.

Every frame has a header of ten bytes (``virtio_net_hdr``) for checksum offload and GSO, which is all zeros
for control frames. In a data frame, the next byte is ``DATA``.

Large or frequent frames are read in batches, for throughput (``drain``). A frame after a pause is read alone,
for latency (``_read_single``). The event loop calls ``_serve``, which chooses between the two. Their result
tells the loop whether there was a control frame, because only those can give the daemon new work.
"""

import contextlib
import errno
import fcntl
import os
import socket
import struct
import time
from collections.abc import Callable, Sequence

from tulle.datapath.tap_frame import DATA
from tulle.errors import UserError
from tulle.host.sleeve.event_loop import add_reader
from tulle.host.sockets.msghdr import room

# From linux/if_tun.h.
_TUNSETIFF = 0x400454CA
_TUNSETOFFLOAD = 0x400454D0
_IFF_TAP = 0x0002
_IFF_NO_PI = 0x1000
_IFF_VNET_HDR = 0x4000
_CSUM, _TSO4, _TSO6, _TSO_ECN, _USO4, _USO6 = 0x01, 0x02, 0x04, 0x08, 0x20, 0x40
_OFFLOADS = _CSUM | _TSO4 | _TSO6 | _TSO_ECN
_REQUEST = struct.Struct("16sH22x")  # ``struct ifreq``: the interface name and the flags
_VNET_SIZE = 10  # bytes of the offload header
_NO_OFFLOAD = bytes(_VNET_SIZE)
_SHORTAGES = (errno.ENOMEM, errno.ENOBUFS, errno.EINTR)  # errors after which a later read can succeed
MAX_FRAME_SIZE = 70_000
"""Maximum size of a frame: a packet of 64 KB with headers."""
_SMALL = 256
"""Bytes. Larger frames indicate a bulk transfer, and are read in batches."""
BATCH_SIZE = 16
"""Frames per read."""
_FRAMES_PER_DRAIN = 64
_BYTES_PER_DRAIN = 1 << 20
"""Limits for one ``drain``, in frames and bytes. They take one or two milliseconds; then the daemon continues
with other work.
"""

PAUSE = 0.0001
"""Seconds without traffic after which a frame is forwarded before the device is read again. Such a frame is
probably a request or reply for which latency matters, and there is rarely a second frame behind it.
"""

TakeData = Callable[[list[memoryview]], None]
"""Handles data frames that were read together. Each has the offload header, the TAP header and the Ethernet
frame, and starts at the beginning of its buffer. The buffers are valid only during the call, and the handler
may overwrite them.
"""


class Tap:
    """Passes control frames and data frames to their handlers. Closing it removes the interface."""

    def __init__(self, name: str) -> None:
        self.name = name
        try:
            self._fd = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError as error:
            raise UserError(
                f"cannot open /dev/net/tun: {error.strerror}; load the kernel module with `modprobe tun`", 503
            ) from error
        self._remove_reader: Callable[[], None] | None = None
        self._take_control: Callable[[bytes], None] | None = None
        self._take_data: TakeData | None = None
        self._buffers = [room(MAX_FRAME_SIZE) for _ in range(BATCH_SIZE)]
        self._last_read = 0.0  # on the monotonic clock, to detect a ``PAUSE``
        self._bulk = False
        """Whether large frames arrive, which are read together."""
        try:
            flags = _IFF_TAP | _IFF_NO_PI | _IFF_VNET_HDR
            fcntl.ioctl(self._fd, _TUNSETIFF, _REQUEST.pack(name.encode(), flags))
            self._use_offloads()
            self.ifindex = socket.if_nametoindex(name)
        except OSError as error:
            os.close(self._fd)
            raise UserError(
                f"cannot open the interface {name}: {error.strerror}; is another daemon running here?", 503
            ) from error

    def fileno(self) -> int:
        """The file descriptor; -1 when closed."""
        return self._fd

    def write(self, frame: bytes) -> bool:
        """Pass a control frame to the kernel; False if it refuses it."""
        return self.write_data(_NO_OFFLOAD + frame)

    def write_data(self, frame: bytes | memoryview) -> bool:
        """Pass a data frame with its headers to the kernel; False if it refuses it."""
        try:
            os.write(self._fd, frame)
        except OSError:
            return False
        return True

    def write_all(self, frames: Sequence[bytes | memoryview]) -> list[bytes | memoryview]:
        """Pass data frames with their headers to the kernel. Returns those that it refuses."""
        fd, write, refused = self._fd, os.write, []
        for frame in frames:
            try:
                write(fd, frame)
            except OSError:
                refused.append(frame)
        return refused

    def read(self) -> bytes | None:
        """Poll without an event loop: the next control frame, or None. Data frames go to their handler."""
        while frames := self._read_frames(1):
            if control := self._separate(frames):
                return control[0]
        return None

    def on_data(self, take: TakeData | None) -> None:
        """Set the handler for data frames; without one they are dropped."""
        self._take_data = take

    def on_frame(self, take: Callable[[bytes], None]) -> None:
        """Call ``take`` for each control frame, in the running event loop."""
        self._take_control = take
        self._remove_reader = add_reader(self._fd, self._serve)

    def read_one(self) -> bool:
        """Read and dispatch one frame, except during a bulk transfer. Returns True for a control frame.

        The sleeve calls this after it has delivered a single frame, whose reply may be waiting already.
        """
        if self._bulk or self._take_control is None:  # without its handler, a control frame would be lost
            return False
        return self._read_single()

    def mark_busy(self) -> None:
        """There is traffic, so the next frame does not count as arriving after a ``PAUSE``."""
        self._last_read = time.monotonic()

    def _read_single(self) -> bool:
        """Read and dispatch one frame. Returns True if it was a control frame."""
        frames = self._read_frames(1)
        if not frames:
            return False
        frame = frames[0]
        self._bulk = len(frame) > _SMALL
        if len(frame) > _VNET_SIZE and frame[_VNET_SIZE] == DATA:
            if self._take_data is not None:
                self._take_data(frames)
            return False
        if self._take_control is not None:
            self._take_control(bytes(frame[_VNET_SIZE:]))
        return True

    def close(self) -> None:
        """Stop reading and remove the interface."""
        if self._fd < 0:
            return
        self._stop_reading()
        os.close(self._fd)
        self._fd = -1

    def _use_offloads(self) -> None:
        """Exchange large frames without splitting them. Kernels before 6.2 split large UDP frames (their
        drivers/net/tun.c lacks ``TUN_F_USO4``)."""
        try:
            fcntl.ioctl(self._fd, _TUNSETOFFLOAD, _OFFLOADS | _USO4 | _USO6)
        except OSError:
            fcntl.ioctl(self._fd, _TUNSETOFFLOAD, _OFFLOADS)

    def _stop_reading(self) -> None:
        if self._remove_reader is not None:
            with contextlib.suppress(RuntimeError):
                self._remove_reader()
            self._remove_reader = None

    def _read_frames(self, limit: int) -> list[memoryview]:
        """Read up to ``limit`` waiting frames.

        All are read before the first one is handled: this keeps the code and data of each step in the
        CPU's cache.
        """
        found: list[memoryview] = []
        fd, read, add = self._fd, os.readv, found.append  # local names are faster in the loop
        try:
            for buffer in self._buffers[:limit]:
                size = read(fd, (buffer,))
                add(buffer[:size])
        except BlockingIOError:
            pass
        except OSError as error:
            if error.errno not in _SHORTAGES:
                self._stop_reading()  # the interface was removed
        return found

    def _separate(self, frames: list[memoryview]) -> list[bytes]:
        """Pass data frames to their handler. Returns the control frames without their offload headers."""
        data, control = [], []
        for frame in frames:
            if len(frame) > _VNET_SIZE and frame[_VNET_SIZE] == DATA:
                data.append(frame)
            else:
                control.append(bytes(frame[_VNET_SIZE:]))
        if data and self._take_data is not None:
            self._take_data(data)
        return control

    def _serve(self) -> bool:
        """Read what waits, or a single frame after a pause. Returns True if there was a control frame."""
        now = time.monotonic()
        if self._bulk or now - self._last_read < PAUSE:
            return self.drain(self._take_control)
        self._last_read = now
        is_control = self._read_single()
        # Replies to probes arrive together. Without draining, a busy event loop would read only one per turn.
        if is_control:
            self.drain(self._take_control)
        return is_control

    def drain(self, take: Callable[[bytes], None] | None) -> bool:
        """Read all that waits, up to a limit, and pass the control frames to ``take``. Returns True if there
        was one. The daemon also calls this before it counts probes as lost.
        """
        total_bytes = count = 0
        has_control = False
        while count < _FRAMES_PER_DRAIN and total_bytes < _BYTES_PER_DRAIN:
            frames = self._read_frames(BATCH_SIZE)
            for control in self._separate(frames):
                has_control = True
                if take is not None:
                    take(control)
            count += len(frames)
            total_bytes += sum(map(len, frames))
            if len(frames) < BATCH_SIZE:
                break
        self._bulk = total_bytes > count * _SMALL  # the average frame was large
        self._last_read = time.monotonic()
        return has_control
