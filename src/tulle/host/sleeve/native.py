"""Carries frames and messages between this host and one other tulle host, in the sleeve's own datagram
format. ``weave`` is the counterpart for Weave Net peers.

The messages are the daemons' own probes and replies. On an encrypted path, they also carry the exchange that
renews its keys.
"""

import time
from collections.abc import Callable
from random import SystemRandom

from tulle.datapath.sleeve.commands import (
    NativePath,
    PathCounters,
    PathId,
    ReceivedMessage,
    SendMessage,
    UdpAddress,
)
from tulle.errors import BadMessage
from tulle.host.sleeve.batch import Run
from tulle.host.sleeve.buffers import SealBuffers
from tulle.host.sleeve.ciphers import ReceivingKeys
from tulle.host.sleeve.control_messages import Source
from tulle.host.sleeve.datagram_format import INDEX
from tulle.host.sleeve.keyring import Keyring
from tulle.host.sleeve.paths import PathOutputs
from tulle.host.sleeve.receiving import PathReceiver
from tulle.host.sleeve.sending import PathSender
from tulle.mesh.links.key_renewal import KeyRenewal, renewal_time

_NOWHERE = UdpAddress("0.0.0.0", 0)
_RNG = SystemRandom()


class _PathKeys:
    """Lets ``KeyRenewal`` install new secrets for receiving and sending. This is a separate class to avoid a
    reference cycle with ``Native``, so a closed path frees its keys immediately.
    """

    def __init__(self, sender: PathSender, keyring: Keyring, clock: Callable[[], float]) -> None:
        self._sender, self._keyring, self._clock = sender, keyring, clock

    def accept_secret(self, secret: bytes) -> None:
        self._keyring.set_candidates([ReceivingKeys(secret, self._clock())])

    def send_with_secret(self, secret: bytes) -> None:
        self._sender.use_secret(secret)


class Native:
    """A path to a tulle peer, made of a ``PathSender`` and a ``PathReceiver``.

    It implements ``paths.Path`` and ``receiving.UnitHandler``. Calls flow like this:

        sending     the sleeve calls ``message``, ``frame`` and ``flush``, or ``alone`` for one small frame
        receiving   the sleeve calls ``take``, and the receiver calls back ``frames_received`` and
                    ``message_received``, which pass the contents to the ``outputs``. ``open`` only decrypts.

    ``format`` has the peer, the keys (None without encryption), and an index for each direction. Each
    datagram begins with its direction's index, by which the receiving sleeve finds the path.
    """

    def __init__(
        self,
        path: PathId,
        format: NativePath,
        outputs: PathOutputs,
        buffers: SealBuffers,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._path = path
        self.peer = format.peer
        self.index = format.receive_index
        self.prefix = INDEX.pack(self.index)
        self._outputs = outputs
        # ``may_be_slow``: send in small groups of datagrams until the path has proved to be fast.
        self._sender = PathSender(format, outputs.socket, buffers, clock, may_be_slow=True)
        self._clock = clock
        self._renewal: KeyRenewal | None = None
        keyring = None
        if format.keys is not None:
            keyring = Keyring(ReceivingKeys(format.keys.receive, clock()))
            keys = _PathKeys(self._sender, keyring, clock)
            self._renewal = KeyRenewal(keys, _RNG, renewal_time(clock(), format.send_index))
        self._receiver = PathReceiver(keyring, buffers.opened, clock)
        # The sender and the datagram size of the latest ``take``, for ``message_received``:
        self._source = _NOWHERE
        self._size = 0
        # Bound directly, which saves a call for each frame.
        self.set_target = self._sender.set_target
        self.frame = self._sender.frame
        self.alone = self._sender.alone
        self.flush = self._sender.flush
        self.open = self._receiver.open

    def message(self, order: SendMessage) -> None:
        """Send a message, with any pending key renewal messages as its attachments."""
        # A probe that is padded to a ``size`` tests the MTU and may well be lost, so it gets no attachments.
        if self._renewal is None or order.size:
            self._sender.message(order)
        else:
            self._sender.message(order, self._renewal.messages(self._clock()))

    def take(self, run: Run, source: UdpAddress) -> None:
        """Handle a ``run``: consecutive datagrams of this path that were received together."""
        self._source, self._size = source, run.size
        self._receiver.take(run, self)

    def count(self) -> PathCounters:
        """The receiver's counters, together with the sender's: ``sent``, and how many of them were small."""
        return self._receiver.count(self._sender.sent)._replace(small=self._sender.small)

    def close(self) -> None:
        """Nothing to do: a path owns no resources."""

    def frames_received(self, frames: list[memoryview]) -> None:
        self._outputs.deliver(frames, self.peer)

    def message_received(self, message: bytes, *attachments: bytes) -> None:
        if self._renewal is not None:
            try:
                for attachment in attachments[:2]:  # at most a reply and a request
                    self._renewal.receive(attachment, self._clock())
            except BadMessage:
                self._receiver.dropped += 1
        # A ``Source`` also has the address of this host to which the datagram was sent.
        local = self._source.local if isinstance(self._source, Source) else ""
        source = UdpAddress(*self._source)
        self._outputs.report(ReceivedMessage(self._path, message, source, self._size, local))
