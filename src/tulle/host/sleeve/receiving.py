"""The inbound direction of a sleeve path: from datagrams to frames.

A *unit* is what was encrypted as a whole, and may span several datagrams (``datagram_format``). ``take`` gets
a ``Run``, consecutive datagrams of one unit, and collects runs until the unit is complete. ``open`` checks
the unit against the replay window, and decrypts it if the path has keys. On such a path, only an
authenticated unit advances the window. The frames or the message in the unit then go to a ``UnitHandler``.

In a ``Run`` and a ``Unit``, ``number`` is a count of datagrams. ``sequence`` has the key epoch and the
datagram number (``NUMBERS``), and ``kind`` the content (``KIND``) and the cipher (``SEAL``).
"""

import time
from collections.abc import Callable
from typing import Protocol

from tulle.datapath.sleeve.commands import PathCounters
from tulle.datapath.sleeve.replay_window import ReplayWindow
from tulle.host.sleeve.batch import Run, Unit
from tulle.host.sleeve.buffers import BUFFER, Opened
from tulle.host.sleeve.ciphers import TAG, invalid_tag, nonce
from tulle.host.sleeve.datagram_format import EPOCH_SHIFT, KIND, LENGTH, NUMBERS, SEAL, Kind
from tulle.host.sleeve.keyring import Keyring
from tulle.host.sleeve.reassembly import Reassembly


class UnitHandler(Protocol):
    def frames_received(self, frames: list[memoryview]) -> None:
        """Handle frames for the TAP device. The handler may overwrite them. They are valid only until the
        buffer for decrypted units is cleared, or the next datagrams are received.
        """

    def message_received(self, message: bytes, *attachments: bytes) -> None:
        """Handle a message for the daemon. Messages of a key renewal may be attached."""


class PathReceiver:
    """Reassembles, checks and decrypts the units of one path, and counts their datagrams."""

    def __init__(
        self,
        keys: Keyring | None,
        opened: Opened,
        clock: Callable[[], float] = time.monotonic,
        first: int = 0,
    ) -> None:
        """``opened`` is the buffer for decrypted units, which all paths share. Datagrams with a number below
        ``first`` are dropped. ``keys`` None: the path is not encrypted."""
        self._keys = keys
        self._opened = opened
        self._clock = clock
        self._window = ReplayWindow(first)
        self._reassembly = Reassembly()
        self._received = 0
        self.dropped = 0

    @property
    def next(self) -> int:
        """One more than the highest number of an authentic datagram."""
        return self._window.next

    def count(self, sent: int) -> PathCounters:
        """The packet counters; ``sent`` comes from the sending half. Also expires old units and keys.

        ``expected`` is how many datagrams the other end has sent, according to their numbers. ``received``
        includes the datagrams of units that never became complete. They are not authenticated and may be
        forged, so ``received`` is capped at ``expected``.
        """
        now = self._clock()
        self._reassembly.expire(now)
        if self._keys is not None:
            self._keys.expire(now)
        expected = self._window.next
        received = min(expected, self._received + self._reassembly.dropped)
        return PathCounters(sent, received, expected, self.dropped)

    def take(self, run: Run, handler: UnitHandler) -> None:
        """Handle datagrams of this path. Forged, repeated and damaged ones are dropped."""
        header = run.first_header()
        total = run.last + 1  # the unit's datagrams have the positions 0 to ``last``
        is_whole_unit = run.position == 0 and run.number == total
        body = run.body if is_whole_unit else self._assemble(run, header)
        if body is None:
            return
        plaintext = self.open(Unit(run.path, run.sequence, run.kind, run.padding, header, body, total))
        if plaintext is not None:
            self._dispatch(run.kind & KIND, plaintext, handler)

    def open(self, unit: Unit) -> memoryview | None:
        """The plaintext of a complete unit; None if the unit is replayed, forged or damaged."""
        first_datagram, plaintext = unit.sequence & NUMBERS, None
        if self._window.is_fresh(first_datagram):
            plaintext = _plain_contents(unit) if self._keys is None else self._decrypt(self._keys, unit)
        if plaintext is None:
            self.dropped += unit.number
            return None
        self._window.mark(first_datagram, unit.number)
        self._received += unit.number
        return plaintext

    def _assemble(self, run: Run, header: bytes) -> memoryview | None:
        """Add datagrams of an incomplete unit. Returns its encrypted contents when it is complete."""
        exceeds_unit = run.position + run.number > run.last + 1
        if exceeds_unit or not self._window.is_fresh(run.sequence & NUMBERS):
            self.dropped += run.number
            return None
        try:
            return self._reassembly.add(header, run.position, run.last, run.number, run.body, self._clock())
        except ValueError:
            self.dropped += run.number
            return None

    def _decrypt(self, keyring: Keyring, unit: Unit) -> memoryview | None:
        """Decrypt a unit; None if it is not authentic.

        Its body has the ciphertext, the authentication tag, and zeros as padding. The padding is not
        authenticated, so it is checked here. During a key renewal, more than one secret is ``usable``.
        """
        _, sequence, kind, padding, header, sealed, _ = unit
        epoch, seal = sequence >> EPOCH_SHIFT, kind & SEAL
        now = self._clock()
        size = len(sealed) - padding - TAG
        if not 0 <= size <= BUFFER or (padding and any(sealed[size + TAG :])):
            return None
        plaintext = self._opened.take(size)
        for keys in keyring.usable:
            aead = keys.aead(epoch, seal, now)
            if aead is None:  # this secret has no key for that epoch and cipher
                continue
            try:
                aead.decrypt_into(nonce(header), sealed[: size + TAG], header, plaintext)
            except invalid_tag():
                continue
            keys.opened(epoch, now)  # records that the other end uses this epoch
            if keys is not keyring.current:  # the other end may have switched to a renewed secret
                keyring.confirm(keys, now)
            return plaintext
        return None

    def _dispatch(self, kind: int, unit: memoryview, handler: UnitHandler) -> None:
        if kind == Kind.FRAME:
            handler.frames_received([unit])
            return
        parts = _parts(unit)
        if kind == Kind.FRAMES and parts:
            handler.frames_received(parts)
        elif kind == Kind.MESSAGE and parts:
            handler.message_received(*map(bytes, parts))


def _plain_contents(unit: Unit) -> memoryview | None:
    """The contents of a unit on an unencrypted path, without padding; None if the unit is invalid."""
    _, _, kind, padding, _, body, _ = unit
    size = len(body) - padding
    claims_a_cipher = kind & SEAL
    if claims_a_cipher or size <= 0 or (padding and any(body[size:])):
        return None
    return body[:size]


def _parts(unit: memoryview) -> list[memoryview]:
    """Split a unit of the form ``length, part, length, part, ...``. Zeros may follow the last part."""
    parts, start, end = [], LENGTH.size, len(unit)  # ``start`` is the offset of a part, after its length
    while start <= end:
        (length,) = LENGTH.unpack_from(unit, start - LENGTH.size)
        stop = start + length
        if length == 0 or stop > end:  # the padding begins, or the part is truncated
            break
        parts.append(unit[start:stop])
        start = stop + LENGTH.size
    return parts
