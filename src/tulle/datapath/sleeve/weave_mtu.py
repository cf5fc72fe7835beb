"""Finds the MTU of a sleeve path to a Weave Net peer.

The other end confirms each test packet that arrives. The first test has the path MTU that our kernel knows.
If a test is not confirmed, its size is too large, and a binary search continues between the sizes that have
passed and failed. For example, if the kernel says 1400 but only 1200 pass, the tests are 1400 (fails), 976,
1188, 1294 (fails), and so on, until 1200 has passed and 1201 has failed.

Unlike in Weave Net, the tests never end. The size in use is tested repeatedly, to detect a smaller MTU or a
dead path. From time to time the caller asks the kernel again (``limit``), and larger sizes are tested.
"""

from math import inf

MIN_MTU = 552
"""The size that is assumed to pass without a test, as in Weave Net."""

FIRST_WAIT = 0.01
"""Seconds until a test is repeated; the time doubles with each repetition."""

GIVE_UP = 2.55
"""Seconds after which a test without confirmation has failed: eight transmissions, as in Weave Net."""

STEP_GIVE_UP = 0.3
"""Replaces ``GIVE_UP`` for a step of the binary search if the round-trip time is known, but a step gets at
least eight round trips. A confirmation that arrives later still counts."""

RETEST = 2.0
"""Seconds from a confirmed test to the next one of the same size."""


class MtuSearch:
    """The binary search for the MTU of one sleeve path to a Weave Net peer.

    Sizes are MTUs of the overlay, that is, of the inner packets. Times are monotonic seconds.

    ``usual`` is the MTU to use while nothing is known.
    """

    def __init__(self, usual: int) -> None:
        self.rtt: float | None = None
        """Seconds from a test to its confirmation."""
        self.dead = False
        """Not even the smallest test is confirmed."""
        self._usual = usual
        self._kernel_mtu = 0
        """The path MTU that the kernel has reported; 0 until it is known."""
        self._trust_kernel = False  # use ``_kernel_mtu`` although no test has confirmed it
        self._largest_passed = MIN_MTU
        self._smallest_failed = 0  # ``_kernel_mtu + 1`` as long as no test has failed
        self._candidate = 0  # the size under test
        self._transmissions = 0  # how often that test was sent; 0 while it is only scheduled
        self._first_sent = 0.0  # the first transmission of the current test
        self._due_at = inf  # the next transmission

    @property
    def known(self) -> bool:
        """Whether the kernel's path MTU is known."""
        return self._kernel_mtu > 0

    @property
    def in_use(self) -> int:
        """The MTU to use now. The kernel's value is used until a test fails with it."""
        if not self.known:
            return self._usual
        return self._kernel_mtu if self._trust_kernel else self._largest_passed

    @property
    def is_finished(self) -> bool:
        return self.known and self._largest_passed + 1 >= self._smallest_failed

    @property
    def tentative(self) -> bool:
        """Whether a larger size may soon prove to pass."""
        return self.known and self.in_use < self._kernel_mtu and not self.is_finished

    def limit(self, mtu: int, now: float) -> None:
        """Set the kernel's path MTU, and test it.

        An unchanged value is tested again only if the search has finished below it, because the path's MTU
        may have grown.
        """
        mtu = max(mtu, MIN_MTU)
        if mtu == self._kernel_mtu and (self._largest_passed == mtu or not self.is_finished):
            return  # unchanged, and confirmed or still being searched
        # The first value and a decrease apply immediately. An increase must pass a test first.
        self._trust_kernel = not self.known or mtu < self.in_use
        self._kernel_mtu = mtu
        self._largest_passed, self._smallest_failed = min(self._largest_passed, mtu), mtu + 1
        self._test(mtu, now)

    def passed(self, mtu: int, now: float) -> None:
        """The other end has confirmed a test of this size."""
        if not MIN_MTU <= mtu <= self._kernel_mtu:
            return
        if mtu == self._candidate and self._transmissions:
            self.rtt = now - self._first_sent
        self._largest_passed = max(self._largest_passed, mtu)
        if self.dead:  # the path is back: search again from the top
            self.dead = False
            self._smallest_failed = self._kernel_mtu + 1
            self._test(self._kernel_mtu, now)
        if self._largest_passed >= self._smallest_failed:  # a size that had timed out was confirmed late
            self._smallest_failed = self._kernel_mtu + 1
        if self._candidate <= self._largest_passed:  # otherwise the test of a larger size continues
            self._next_step(now)

    def check_now(self, now: float) -> None:
        """Make the scheduled test due now. Does nothing while a test waits for its confirmation."""
        if self._transmissions == 0 and self._due_at < inf:
            self._due_at = min(self._due_at, now)

    def due(self) -> float:
        return self._due_at

    def due_probe(self, now: float) -> int | None:
        """The size of the test to send now; None if none is due."""
        if self._transmissions and now >= self._first_sent + self._timeout():
            self._failed(now)
        if now < self._due_at:
            return None
        if not self._transmissions:
            self._first_sent = now
        wait = max(FIRST_WAIT, 2 * (self.rtt or 0)) * 2**self._transmissions
        self._due_at = min(now + wait, self._first_sent + self._timeout())
        self._transmissions += 1
        return self._candidate

    def _test(self, mtu: int, at: float) -> None:
        """Replace the current test by one of this size, which is first sent at the time ``at``."""
        self._candidate, self._transmissions, self._due_at = mtu, 0, at

    def _timeout(self) -> float:
        """Seconds from the first transmission of a test until it has failed."""
        is_step = self._largest_passed < self._candidate < self._kernel_mtu
        if is_step and self.rtt is not None:
            return min(GIVE_UP, max(STEP_GIVE_UP, 8 * self.rtt))
        return GIVE_UP

    def _next_step(self, now: float) -> None:
        """Start the next step of the search, or test the size in use again later."""
        if self.is_finished:
            self._test(self._largest_passed, now + RETEST)
        else:
            self._test((self._largest_passed + self._smallest_failed) // 2, now)

    def _failed(self, now: float) -> None:
        """The current test has timed out, so its size does not pass: choose the next test."""
        self._trust_kernel = False
        if self._candidate == MIN_MTU:
            self.dead = True
            self._test(MIN_MTU, now + RETEST)
        elif self._candidate <= self._largest_passed:  # the MTU has decreased: search from the beginning
            self._largest_passed, self._smallest_failed = MIN_MTU, self._candidate
            self._test(MIN_MTU, now)
        else:
            self._smallest_failed = self._candidate
            self._next_step(now)
