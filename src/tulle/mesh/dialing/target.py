"""The state of the connection attempts to one address. ``mono`` is the monotonic time in seconds."""

import math
from random import Random

from tulle.mesh.dialing.backoff import FIRST_SECONDS, Backoff
from tulle.mesh.links.connection import Link
from tulle.mesh.mesh_events import Address
from tulle.mesh.peername import PeerName
from tulle.mesh.views import DialFailure, LinkState, TargetState

FAST_FAILURE_SECONDS = 1.0
"""An attempt that fails within this time was refused, not lost."""

DIAL_SECONDS = 60.0
"""Timeout for an attempt."""

STABLE_SECONDS = 60.0
"""A connection that lasted this long resets the backoff."""


class DialTarget:
    """One address that the mesh dials, with its retry time and its last error.

    It waits until ``due``, is connecting after ``dial``, and is connected after ``opened``. One of these
    methods ends the attempt or the connection, and decides when the next attempt is due:

        failed          after the backoff interval; without backoff until ``eager_until``
        lost            immediately if the connection was stable, otherwise after the backoff interval
        superseded      after a first backoff interval
        yield_to_ipv4   after a *head start*, in which the host's IPv4 address can connect first
        give_up         never
    """

    def __init__(self, address: Address, due: float, expected_peer: PeerName | None) -> None:
        self.address = address
        self.due = due  # the time of the next attempt
        self.expected_peer = expected_peer
        """The peer that we look for there; None if any peer is accepted."""
        self.peer = expected_peer
        """The peer that last responded there; before any response, the expected peer."""
        self.error: str | None = None
        self.failure: DialFailure | None = None
        """The category of ``error``."""
        self.handshake_error: str | None = None
        """Why the last handshake failed. Kept because the next attempt may fail earlier, with a less useful
        error."""
        self.gave_up = False
        self.has_accepted = False
        """Whether a TCP connection to this address has ever opened."""
        self.link: Link | None = None  # the open connection that this target's dial has made
        self.last_attempt = -math.inf
        self.eager_until = -math.inf
        """Until this time, attempts that reach no daemon are retried without backoff. It is set when a link
        through NAT ends: the router or the peer may be restarting, and only the host behind the router can
        reconnect."""
        self.yielded_at: float | None = None
        """When a connection to this IPv6 address was closed to let IPv4 go first. While it is set, the next
        connection is kept, because IPv4 may not work. It is cleared when a link to the host ends, or when an
        attempt finds no daemon."""
        self._dialled_at: float | None = None  # like ``last_attempt``, but None while it waits
        self._backoff = Backoff()

    @property
    def busy(self) -> bool:
        """Whether an attempt is in progress or its connection is open."""
        return self._dialled_at is not None or self.link is not None

    @property
    def deadline(self) -> float | None:
        """When the attempt in progress times out."""
        if self._dialled_at is None or self.link is not None:  # no attempt, or its connection has opened
            return None
        return self._dialled_at + DIAL_SECONDS

    @property
    def is_yielding(self) -> bool:
        """Whether this IPv6 target has let IPv4 go first, and has not been dialled again since."""
        return self.yielded_at is not None and self.last_attempt <= self.yielded_at

    def dial(self, mono: float) -> None:
        self._dialled_at = self.last_attempt = mono

    def opened(self, link: Link) -> None:
        """The TCP connection is open; the handshake starts."""
        self.link, self.has_accepted = link, True

    def failed(
        self, reason: str, rng: Random, mono: float, failure: DialFailure = DialFailure.SILENT
    ) -> None:
        """The attempt failed: retry after the backoff interval."""
        fast = self._dialled_at is not None and mono - self._dialled_at < FAST_FAILURE_SECONDS
        has_opened = self.link is not None
        found_no_daemon = failure in (DialFailure.SILENT, DialFailure.CLOSED) and not has_opened
        is_eager = mono < self.eager_until and found_no_daemon
        if found_no_daemon:
            self.yielded_at = None
        self.release()
        self.error, self.failure = reason, failure
        if is_eager:
            self.due = max(mono, self.last_attempt + FIRST_SECONDS)
        else:
            self.due = mono + self._backoff.wait(rng, fast)

    def give_up(self, reason: str, failure: DialFailure = DialFailure.REJECTED) -> None:
        """The attempt failed for a permanent reason: do not retry."""
        self.release()
        self.error, self.failure = reason, failure
        self.gave_up = True

    def reset_backoff(self) -> None:
        """Retry soon if the attempt in progress fails."""
        self._backoff.reset()

    def superseded(self, rng: Random, mono: float) -> None:
        """Another connection to the same peer was preferred. This is not a failure, and a retry is not
        urgent."""
        self.release()
        self.error = self.failure = None
        self.due = mono + Backoff().wait(rng, fast=True)

    def yield_to_ipv4(self, mono: float, head_start: float) -> None:
        """Give up this IPv6 connection, and dial again once IPv4 has had its head start."""
        self.release()
        self.yielded_at, self.due = mono, mono + head_start

    def lost(self, reason: str, failure: DialFailure, up_since: float, rng: Random, mono: float) -> None:
        """The connection has closed after a successful handshake at ``up_since``."""
        self.release()
        self.error, self.failure = reason, failure
        if mono - up_since >= STABLE_SECONDS:
            self._backoff.reset()
            self.due = mono
        else:
            self.due = mono + self._backoff.wait(rng, fast=False)

    def state(self, link: Link | None) -> TargetState:
        """The state for status pages; ``link`` is the link to the peer at this address, whichever end
        dialled.
        """
        if link is not None and link.is_up:
            established = link.state is LinkState.ESTABLISHED
            return TargetState.ESTABLISHED if established else TargetState.PENDING
        if self.busy:
            return TargetState.RETRYING if self.error else TargetState.CONNECTING
        return TargetState.FAILED if self.error else TargetState.WAITING

    def release(self) -> None:
        """Forget the current attempt or connection."""
        self._dialled_at = None
        self.link = None
