"""Tests a sleeve path to a Weave Net peer: whether it works, its MTU, and whether fragments pass.

1. Both ends send heartbeats over UDP. When an end receives its first heartbeat, it confirms that over TCP, so
   the sender knows that this direction works.
2. Once both directions work, each end sends *test frames*, which the other end confirms over TCP too. They
   consist of zeros, and differ only in their length.
3. One test frame is so large that it can only arrive in fragments. The others must arrive whole, and measure
   the MTU (``weave_mtu``).

The search for the MTU needs an upper limit. To get it, this end tries to send a ``DISCOVERY`` frame. Its
kernel refuses that and reports the path MTU (``refused``), which starts the search (``MtuSearch.limit``).
"""

from math import inf

from tulle.datapath.heartbeat import FAST, SILENCE, SLOW
from tulle.datapath.sleeve.commands import PathCounters, ReceivedMessage, SendMessage, UdpAddress, UsePath
from tulle.datapath.sleeve.path_monitor import PathDown, PathEvent, PathUp, SendControlMessage, Setup
from tulle.datapath.sleeve.weave_mtu import MtuSearch
from tulle.datapath.sleeve.weave_packet import ETHERNET_HEADER, UDP_OVERHEAD, datagram_size, overlay_mtu
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import TIMER_SLACK, TransportState, TransportStatus
from tulle.instant import Instant
from tulle.mesh.token_bucket import TokenBucket

# The tags of the control messages, which go over TCP.
CONNECTION_ESTABLISHED = 1
FRAGMENTATION_RECEIVED = 2
PMTU_VERIFIED = 3

# The lengths of frames, in bytes.
HEARTBEAT_SIZE = 22
FRAGMENTATION_TEST = 60001
DISCOVERY = 60000
"""The length of a frame that exceeds any MTU. Our kernel refuses to send it, and reports the path MTU that it
knows, with which the search begins."""

REVIEW = 300.0
"""Seconds until fragmentation and the kernel's path MTU are checked again."""

_DISCOVERY_TIMEOUT = 1.0
"""Seconds to wait for the kernel to refuse ``DISCOVERY``. Then the search begins with the MTU in use."""

FRAGMENTATION_RETRY = 1.0
FRAGMENTATION_TRIES = 3
"""The fragmentation test fails if a single fragment is lost, so it is repeated; Weave Net does not do
this."""

REPLIES_PER_SECOND = 200
"""Limit for replies to tests. Without a password any host can send tests."""

MIN_LOSS_SAMPLE = 400
"""Datagrams needed for a loss rate. The other end also numbers datagrams that its kernel then refuses to
send, and these would distort a small sample."""

_USUAL_SIZE = 1500 - UDP_OVERHEAD  # the UDP payload on Ethernet
_IPV6_EXTRA = 20  # bytes by which an IPv6 header exceeds an IPv4 header


def heartbeat(conn_uid: int) -> bytes:
    return bytes(ETHERNET_HEADER) + conn_uid.to_bytes(8, "big")


class WeavePathMonitor:
    """The ``path_monitor.PathMonitor`` of a path to a Weave Net peer."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._short_id = setup.short_id
        self._endpoint = setup.candidates[0] if setup.is_initiator and setup.candidates else None
        """The peer's UDP address, which follows the source of its heartbeats. None: nothing can be sent."""
        self._heartbeat = heartbeat(setup.conn_uid)
        self._confirmed = False  # outbound: the other end has confirmed a heartbeat of ours
        self._heard_at: float | None = None  # inbound: the time of its last heartbeat
        self._heartbeats_pass = False  # both directions work, so tests are sent
        self._is_up = False  # in addition, the smallest MTU test passes, and the peer has a short id
        self._was_up = False
        self._mtu = MtuSearch(overlay_mtu(_USUAL_SIZE, setup.encrypted))
        self._fragments_pass = False
        self._fragment_tries = 0
        # The timers, in monotonic seconds; ``inf`` if not scheduled. ``_mtu`` has the timer of the MTU tests.
        self._next_heartbeat = inf
        self._next_fragment_test = self._next_discovery = inf
        self._discovery_timeout_at = inf  # runs only while the search has no upper limit (``_mtu.known``)
        self._reply_budget = TokenBucket(REPLIES_PER_SECOND, REPLIES_PER_SECOND)
        self._counters = PathCounters(sent=0, received=0, expected=0, dropped=0)
        self._last_use_path: UsePath | None = None
        self._events: list[PathEvent] = []

    # The methods of ``PathMonitor``

    def start(self, now: Instant) -> None:
        """The end that opened the connection sends first; the other end learns the UDP address from that."""
        if self._endpoint is not None:
            self._next_heartbeat = now.mono
        self.tick(now)

    def short_id_changed(self, short_id: ShortId | None, now: Instant) -> None:
        self._short_id = short_id
        self.tick(now)

    def control(self, tag: int, payload: bytes, now: Instant) -> None:
        """Handle confirmations of heartbeats and tests."""
        if tag == CONNECTION_ESTABLISHED and not self._confirmed:
            self._confirmed = True
            self._next_heartbeat = now.mono + SLOW
            self._restart_tests(now.mono)
        elif tag == FRAGMENTATION_RECEIVED:
            self._fragments_pass = True
            self._fragment_tries = 0
            self._next_fragment_test = now.mono + REVIEW
        elif tag == PMTU_VERIFIED and len(payload) == 2:
            self._mtu_test_confirmed(int.from_bytes(payload, "big"), now.mono)
        self.tick(now)

    def arrived(self, arrival: ReceivedMessage, now: Instant) -> None:
        """Handle a heartbeat, or confirm a test."""
        message = arrival.message
        if message == self._heartbeat:
            self._heartbeat_received(arrival.source, now.mono)
        elif len(message) == HEARTBEAT_SIZE:
            pass  # the heartbeat of another connection
        elif self._may_reply(arrival.source, now.mono):
            if len(message) == FRAGMENTATION_TEST:
                self._events.append(SendControlMessage(FRAGMENTATION_RECEIVED, b""))
            elif ETHERNET_HEADER <= len(message) < FRAGMENTATION_TEST:
                mtu = len(message) - ETHERNET_HEADER
                self._events.append(SendControlMessage(PMTU_VERIFIED, mtu.to_bytes(2, "big")))
        self.tick(now)

    def check_now(self, now: Instant) -> None:
        """Test the path with a test frame. The other end confirms each of those, but not each heartbeat."""
        self._mtu.check_now(now.mono)
        self.tick(now)

    def stand_by(self, standing_by: bool, now: Instant) -> None:
        """Ignored: Weave Net's protocol has fixed intervals."""

    def counted(self, count: PathCounters, now: Instant) -> None:
        self._counters = count

    def refused(self, mtu: int, now: Instant) -> None:
        """The kernel has refused a datagram as too large, and has told its path MTU."""
        extra = _IPV6_EXTRA if self._endpoint is not None and ":" in self._endpoint.ip else 0
        self._discovery_timeout_at = inf
        self._mtu.limit(overlay_mtu(mtu - UDP_OVERHEAD - extra, self._setup.encrypted), now.mono)
        self.tick(now)

    def tick(self, now: Instant) -> None:
        self._update_state(now.mono)
        if self._next_heartbeat <= now.mono + TIMER_SLACK:
            self._next_heartbeat = now.mono + (SLOW if self._heartbeats_pass else FAST)
            self._send(self._heartbeat)
        if self._heartbeats_pass:
            self._send_due_tests(now.mono)
            self._update_state(now.mono)  # a test may have timed out
        self._report_use_path()

    def next_deadline(self) -> float:
        if not self._heartbeats_pass:
            return self._next_heartbeat
        tests = (self._next_fragment_test, self._next_discovery, self._discovery_timeout_at, self._mtu.due())
        return min(self._next_heartbeat, self._silent_at(), *tests)

    def busy_until(self) -> float:
        """Not needed: only direct paths are closed when idle, and a Weave Net peer has a link."""
        return -inf

    def status(self) -> TransportStatus:
        encrypted = self._setup.encrypted
        if self._is_up:
            mtu = self._mtu.in_use
            path_mtu = datagram_size(mtu, encrypted) + UDP_OVERHEAD
            return TransportStatus(
                TransportState.ESTABLISHED, mtu, self._mtu.rtt, encrypted, "", path_mtu, self._loss()
            )
        state = TransportState.LOST if self._was_up else TransportState.TRYING
        return TransportStatus(state, None, self._mtu.rtt, encrypted, self._reason())

    def observed(self) -> UdpAddress | None:
        """None: Weave Net peers do not send it."""
        return None

    def collect(self) -> list[PathEvent]:
        events, self._events = self._events, []
        return events

    # Heartbeats

    def _heartbeat_received(self, source: UdpAddress, now: float) -> None:
        needs_confirmation = self._heard_at is None or now - self._heard_at > SILENCE
        self._heard_at = now
        if source != self._endpoint:  # reply there; a new address is a new path, whose tests start again
            has_moved = self._endpoint is not None
            self._endpoint = source
            self._next_heartbeat = now
            if has_moved and self._confirmed:
                self._mtu = MtuSearch(overlay_mtu(_USUAL_SIZE, self._setup.encrypted))
                self._restart_tests(now)
        if needs_confirmation:
            self._events.append(SendControlMessage(CONNECTION_ESTABLISHED, b""))

    def _silent_at(self) -> float:
        return inf if self._heard_at is None else self._heard_at + SILENCE

    def _update_state(self, now: float) -> None:
        both_ways = self._confirmed and self._heard_at is not None and now < self._silent_at()
        if self._heartbeats_pass and not both_ways:  # they have just stopped: do not wait for a slow one
            self._next_heartbeat = now
        self._heartbeats_pass = both_ways
        # The MTU search is ``dead`` if even its smallest test is not confirmed.
        works = both_ways and not self._mtu.dead and self._short_id is not None
        if works == self._is_up:
            return
        self._is_up = works
        self._was_up = self._was_up or works
        self._events.append(PathUp(self._mtu.in_use) if works else PathDown(self._reason()))

    def _loss(self) -> float | None:
        """The share of datagrams lost inbound; only encrypted datagrams are numbered by their sender."""
        if not self._setup.encrypted or self._counters.expected < MIN_LOSS_SAMPLE:
            return None
        return max(0.0, 1 - self._counters.received / self._counters.expected)

    def _reason(self) -> str:
        port = f"UDP port {self._setup.port}"
        if self._counters.dropped and not self._counters.received:
            return f"datagrams arrive on {port}, but none that belongs to this connection"
        if self._heard_at is None:
            return f"no heartbeat from the peer on {port}; a firewall between may block it"
        if not self._confirmed:
            return f"heartbeats from the peer arrive, ours do not: {port} is blocked on the path to it"
        if self._short_id is None:
            return "the peer has no short id, so frames cannot be addressed to it"
        if self._heartbeats_pass:
            return f"the peer does not acknowledge our test packets any more; {port} may be blocked"
        return f"no heartbeat from the peer on {port} for {SILENCE:.0f} seconds"

    # Tests

    def _restart_tests(self, now: float) -> None:
        """Make the fragmentation test and ``DISCOVERY`` due. The MTU tests follow from the latter."""
        self._fragments_pass = False
        self._fragment_tries = 0
        self._next_fragment_test = self._next_discovery = now

    def _send_due_tests(self, now: float) -> None:
        if self._next_fragment_test <= now:
            self._test_fragmentation(now)
        if self._next_discovery <= now:
            self._next_discovery = now + REVIEW
            self._discovery_timeout_at = inf if self._mtu.known else now + _DISCOVERY_TIMEOUT
            self._send(bytes(DISCOVERY))
        if self._discovery_timeout_at <= now:
            self._discovery_timeout_at = inf
            self._mtu.limit(self._mtu.in_use, now)
        mtu_to_test = self._mtu.due_probe(now)
        if mtu_to_test is not None:
            self._send(bytes(mtu_to_test + ETHERNET_HEADER))

    def _test_fragmentation(self, now: float) -> None:
        """Send the fragmentation test. After several unconfirmed tries, conclude that fragments do not
        pass."""
        if self._fragment_tries == FRAGMENTATION_TRIES:
            self._fragments_pass = False
            self._fragment_tries = 0
            self._next_fragment_test = now + REVIEW
            return
        self._fragment_tries += 1
        self._next_fragment_test = now + FRAGMENTATION_RETRY
        self._send(bytes(FRAGMENTATION_TEST), df=False)

    def _mtu_test_confirmed(self, mtu: int, now: float) -> None:
        # On a loopback interface even ``DISCOVERY`` passes, so the kernel never reports a path MTU.
        if mtu == DISCOVERY - ETHERNET_HEADER and not self._mtu.known:
            self._discovery_timeout_at = inf
            self._mtu.limit(mtu, now)
        self._mtu.passed(mtu, now)

    def _may_reply(self, source: UdpAddress, now: float) -> bool:
        """Whether to confirm a test; without encryption, only if it came from the heartbeats' address."""
        if not self._setup.encrypted and source != self._endpoint:
            return False
        return self._reply_budget.take(now)

    # Commands for the transport

    def _send(self, message: bytes, df: bool = True) -> None:
        """``df``: set the IP flag "don't fragment"."""
        if self._endpoint is not None:
            self._events.append(SendMessage(self._setup.path, self._endpoint, message, df=df))

    def _report_use_path(self) -> None:
        """Report changes of the destination of frames and their maximum size."""
        if self._endpoint is None:
            return
        command = UsePath(
            path=self._setup.path,
            short_id=self._short_id if self._is_up else None,  # None: send no frames on this path
            endpoint=self._endpoint,
            size=datagram_size(self._mtu.in_use, self._setup.encrypted),
            group=0,  # no limit for the datagrams that are encrypted together
            fragments=self._fragments_pass,
            tentative=self._mtu.tentative,
        )
        if command != self._last_use_path:
            self._last_use_path = command
            self._events.append(command)
