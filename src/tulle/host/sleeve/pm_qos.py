"""Lowers the latency of the sleeve by keeping CPUs out of deep sleep while small frames arrive one by one.

Waking a sleeping CPU takes tens of microseconds, especially in a virtual machine, and each frame wakes
several. With the kernel's power management (PM QoS) a process can limit the wake-up time as long as it holds
a device open. This applies to all CPUs of the host, which then use power when they are idle.
"""

import asyncio
import logging
import os
import struct
import time
from collections.abc import Callable

log = logging.getLogger(__name__)

DEVICE = "/dev/cpu_dma_latency"

MIN_FRAMES = 10
"""Frames within ``WINDOW`` that keep CPUs awake: about 70 per second."""

WINDOW = 0.15
"""Seconds."""

_NO_SLEEP = struct.pack("@i", 0)
"""Maximum wake-up time in microseconds; 0 prevents sleeping."""


class PmQos:
    """Counts lone frames: tiny frames that arrive after a pause, and are probably requests.

    - While the device is closed, no timer runs. Each time that ``MIN_FRAMES`` have arrived,
      ``frame_received`` opens the device if they took less than a ``WINDOW``.
    - While it is open, ``_check`` runs once per window, and closes it if there were fewer frames.
    """

    def __init__(self, device: str = DEVICE, clock: Callable[[], float] = time.monotonic) -> None:
        self._device = device
        self._clock = clock
        self._descriptor = -1  # of the open device; -1 while CPUs may sleep
        self._usable = True  # False once the device could not be opened
        self._count = 0  # frames since ``frame_received`` or ``_check`` last evaluated this count
        self._since = float("-inf")  # when ``frame_received`` last reset ``_count``
        self._timer: asyncio.TimerHandle | None = None

    def frame_received(self) -> bool:
        """Count a lone frame. Returns True if this started a timer, so that the event loop has new work."""
        self._count += 1
        if self._descriptor >= 0 or self._count < MIN_FRAMES or not self._usable:
            return False
        now = self._clock()
        frequent = now - self._since < WINDOW
        self._since, self._count = now, 0
        if not frequent:
            return False
        return self._open_device()

    def release(self) -> None:
        """Allow CPUs to sleep."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _open_device(self) -> bool:
        """Keep the CPUs awake, and start the timer. Returns whether that has worked."""
        try:
            self._descriptor = os.open(self._device, os.O_WRONLY | os.O_CLOEXEC)
            os.write(self._descriptor, _NO_SLEEP)
        except OSError as error:
            log.debug("%s cannot be used (%s): CPUs halt between frames", self._device, error.strerror)
            self._usable = False
            self.release()
            return False
        self._schedule_check()
        return True

    def _schedule_check(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(WINDOW, self._check)

    def _check(self) -> None:
        frequent = self._count >= MIN_FRAMES
        self._count = 0
        if frequent:
            self._schedule_check()
        else:
            self.release()
