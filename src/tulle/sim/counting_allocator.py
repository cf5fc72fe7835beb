"""An IPAM allocator that counts its messages, so that scenarios can check that allocation is local and that
the bootstrap election ends.
"""

from collections.abc import Callable, Iterable
from random import Random

from tulle.instant import Instant
from tulle.ipam import weave
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import IpamConfig
from tulle.ipam.stored_addresses import RecordTuple
from tulle.mesh.channel import Keys, Unicast


class CountingAllocator(Allocator):
    """The real allocator, with ``messages``, the number of messages that it has sent.

    ``voted``, if given, is called for each message of the bootstrap election.
    """

    def __init__(
        self,
        config: IpamConfig,
        rng: Random,
        restored: Iterable[RecordTuple],
        voted: Callable[[], None] | None,
    ) -> None:
        super().__init__(config, rng, restored)
        self._voted = voted
        self.messages = 0

    def written(self) -> None:
        """Count the messages that the allocator releases once its records are on disk."""
        before = len(self.outbox)
        super().written()
        new = self.outbox[before:]
        self.messages += len(new)
        direct = (weave.decode_direct(item.payload) for item in new if isinstance(item, Unicast))
        self._report_votes(message.state for message in direct if isinstance(message, weave.RingUpdate))

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self._report_payloads(super().encode_all(dialect, now))

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        return self._report_payloads(super().encode_some(dialect, keys, now))

    def _report_payloads(self, payloads: list[bytes]) -> list[bytes]:
        self._report_votes(map(weave.decode_state, payloads))
        return payloads

    def _report_votes(self, states: Iterable[weave.State]) -> None:
        """Call ``voted`` for each state that has Paxos votes.

        ``states`` is lazy, so without ``voted`` no message is decoded.
        """
        if self._voted is None:
            return
        for state in states:
            if state.votes is not None:
                self._voted()
