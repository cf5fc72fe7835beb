"""Runs the handshake of each new mesh connection, and decides whether the peer is acceptable.

1. ``open`` queues our *hello*: a map of *features*, such as the peer ID and the transports.
2. ``receive`` checks the other end's hello. ``links.handshake`` has the format, and the checks that need no
   state.
3. An accepted connection goes to ``link_lifecycle``. After an error, ``Inbound`` calls ``unreadable`` or
   ``refuse``.

Each hello has a random ``conn_id``. The XOR of both, ``conn_uid``, identifies the connection at both ends.

A connection has a ``Link`` object from ``open`` on. An outbound connection also has a ``dial_target``: the
state of the dialled address, such as its retries and its last error.

The handshake also reveals two machines with one peer ID, usually because a disk was cloned. The machine with
the lower *rank* is the clone, and must stop. The rank comes from the host's *moves* (``mesh.moves``): a host
has moved if its state is found on another machine. The move is *pending*, and lowers the rank, until a
link has lasted long enough. Completing it raises the rank. A *move proof* is the signed count of completed
moves, with which a clone verifies the claim against it.
"""

from collections.abc import Callable, Mapping, Sequence

from tulle.errors import BadMessage, WeaveNetRefused
from tulle.instant import Instant
from tulle.mesh.link_lifecycle import LinkLifecycle, LinkParts
from tulle.mesh.links.connection import Link
from tulle.mesh.links.handshake import (
    CHANNELS,
    CLONE,
    FROM,
    PREFERENCE,
    QUERY,
    SEEKS,
    SEES,
    PeerHello,
    Unacceptable,
    check_family,
    check_identity,
    check_version,
    common_transports,
    features,
    move_features,
    read_features,
)
from tulle.mesh.links.problems import RENAME, ProblemKind
from tulle.mesh.links.required_settings import RequiredSetting, as_features, check_settings
from tulle.mesh.mesh_events import Address, CloseLink, IsClone, LinkId, Log
from tulle.mesh.moves import PROBATION, Moves
from tulle.mesh.peer_addresses import without_zone
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.views import DialFailure
from tulle.mesh.wire_protocol import Features, Session

SessionFactory = Callable[[bool, Mapping[str, str], bytes | None, bytes], Session]
"""Creates a session from (outbound, our features, password, private key of 32 bytes)."""

IN_SERVICE_AFTER = 60.0
"""A host is *in service* while one of its links has been up for this many seconds.

Such a host ignores the claim that it is a clone, unless its own move is pending: a clone that has completed
its move in a test network must not stop its running original. A machine that was really replaced hears the
claim sooner.
"""


class Handshakes:
    """Sends our hello on each new connection, and checks the hello of the other end."""

    def __init__(self, parts: LinkParts, lifecycle: LinkLifecycle, session_factory: SessionFactory) -> None:
        self._config, self._rng, self._topology = parts.config, parts.rng, parts.topology
        self._links, self._connector, self._problems = parts.links, parts.connector, parts.problems
        self._emit, self._wake = parts.emit, parts.wake
        self._lifecycle, self._session_factory = lifecycle, session_factory
        # ``Mesh`` sets these two for the hello: the settings that both ends must share, and our channels.
        self.required_settings: Callable[[], Sequence[RequiredSetting]] = tuple
        self.channel_names: list[str] = []
        self._moves = parts.config.moves

    def open(self, link_id: LinkId, remote: Address, local: Address, outbound: bool, now: Instant) -> Link:
        """Register a TCP connection that has just opened, and queue our hello on it."""
        conn_id = self._rng.getrandbits(64)
        # Of two connections to one peer, both ends keep the one whose address the dialling end prefers.
        preference = self._connector.table.preference(remote) if outbound else 0
        ours = features(self._config, self._topology.me.short_id, conn_id, remote[0])
        ours |= move_features(self._moves)
        ours |= as_features(self.required_settings()) | {
            FROM: without_zone(local[0]),
            SEES: without_zone(remote[0]),  # the other end compares both addresses to detect NAT
            PREFERENCE: str(preference),
            CHANNELS: " ".join(self.channel_names),
        }
        expected = self._connector.table.expected_peer(remote) if outbound else None
        if expected is not None:  # the address was discovered, so tell which peer we look for there
            ours[SEEKS] = format_name(expected)
        private_key = self._rng.randbytes(32)
        session = self._session_factory(outbound, ours, self._config.password, private_key)
        link = Link(link_id, remote, local, outbound, session, now, preference, conn_id)
        self._links.add(link)
        self._wake(link)  # it has data to send
        return link

    def receive(self, link: Link, received: Features, now: Instant) -> None:
        """Process the other end's hello. Raises BadMessage and Unacceptable."""
        if QUERY in received.values and not link.outbound:  # the other end only reads our features
            self._abort(link, "it has read the options of the cluster", now, DialFailure.SILENT)
        else:
            theirs = self._accept(link, received, now)
            self._lifecycle.add(link, theirs.name, now)

    def unreadable(self, link: Link, error: BadMessage, now: Instant) -> None:
        """Invalid data has arrived instead of a hello, which usually means different passwords."""
        reason, address = str(error), link.remote[0]
        if (dial_target := self._connector.target_of(link)) is not None:
            dial_target.handshake_error = reason
        if not link.outbound:
            self._problems.note(ProblemKind.UNAUTHENTICATED, f"{address}: {reason}", now.mono)
            if isinstance(error, WeaveNetRefused):
                self._problems.note(ProblemKind.WEAVE_NET, f"{address}: {reason}", now.mono, address)
        self._abort(link, reason, now, DialFailure.REJECTED)

    def refuse(self, link: Link, refusal: Unacceptable, now: Instant) -> None:
        """Close a connection that cannot become a link. A permanent refusal also stops its address's
        retries."""
        for end in (link, *self._other_end_if_to_self(link)):
            dial_target = self._connector.target_of(end)
            self._lifecycle.close(end, str(refusal), now, DialFailure.REJECTED)
            if refusal.for_ever and dial_target is not None:
                dial_target.give_up(str(refusal), refusal.failure)

    def refuse_same_name(self, old: Link, duplicate: Link, now: Instant) -> None:
        """Two running machines have the same peer ID: report that, and disconnect one of them.

        ``old`` is our link to the first machine, and ``duplicate`` the new connection to the second. The
        machine with the lower rank is refused as a clone. The first machine keeps its link in two further
        cases:

        - The ranks are equal.
        - Its link has lasted for ``PROBATION``, and it has no pending move. The second machine may be a clone
          that has raised its rank by completing its move in a test network.
        """
        assert duplicate.peer is not None
        assert old.hello is not None
        assert duplicate.hello is not None
        text = _same_name_text(_host_of(old), _host_of(duplicate), duplicate.peer)
        is_new_problem = self._problems.note(
            ProblemKind.NAMES, text, now.mono, _host_of(old), _host_of(duplicate), shared_id=duplicate.peer
        )
        if is_new_problem:
            self._emit(Log("warning", text))
        # The move that the old link has announced may have been completed since.
        link_age = now.mono - old.up_since
        old_moves = old.hello.moves.after(link_age, self._moves)
        new_rank = duplicate.hello.moves.rank
        is_old_protected = not old_moves.pending and link_age >= PROBATION
        old_loses = old_moves.rank < new_rank and not is_old_protected
        loser, winner_hello = (old, duplicate.hello) if old_loses else (duplicate, old.hello)
        # In the two further cases above, the duplicate is only disconnected. A clone must stop, which it
        # learns from the reason: ``CLONE``, followed by the winner's move proof if there is one.
        is_clone = old_loses or new_rank < old_moves.rank
        dial_target = self._connector.target_of(loser)
        reason = f"{CLONE} {winner_hello.move_proof}".rstrip() if is_clone else text
        self.refuse(loser, Unacceptable(reason), now)
        if dial_target is not None:  # the machine at that address is not the host with this peer ID
            dial_target.peer = None

    def found_clone(self, witness: str, proof: str, now: Instant) -> None:
        """Handle the claim that this machine is a clone: emit ``IsClone``, unless this host is in service and
        has no pending move.

        ``witness`` is the IP address of the host that makes the claim. It either has our peer ID with a
        higher rank, or has seen such a host. ``proof`` is the move proof of the higher-ranking machine.
        """
        is_in_service = any(now.mono - link.up_since >= IN_SERVICE_AFTER for link in self._links.up.values())
        moves = self.update_moves(now)
        if moves.pending or not is_in_service:
            self._emit(IsClone(witness, proof))

    def update_moves(self, now: Instant) -> Moves:
        """Complete this host's pending move if a link has lasted long enough. Returns the current moves."""
        for link in self._links.up.values():
            assert link.hello is not None
            self._moves = self._moves.after(now.mono - link.up_since, link.hello.moves)
        return self._moves

    def _other_end_if_to_self(self, link: Link) -> list[Link]:
        """The other end of this connection if this host has dialled itself; otherwise an empty list."""
        hello = link.hello
        if hello is None or (hello.name, hello.uid) != (self._config.name, self._config.uid):
            return []
        return [end for end in self._links.all.values() if end.conn_id == hello.conn_id and end is not link]

    def _abort(self, link: Link, reason: str, now: Instant, failure: DialFailure) -> None:
        """Close a connection without a ``CloseReason``, which the other end could not read.

        Our queued handshake bytes are still sent, so that the other end can find the cause itself.
        """
        self._emit(CloseLink(link.id, reason, link.queue.take_raw()))
        self._lifecycle.remove(link, reason, now, failure)

    def _accept(self, link: Link, received: Features, now: Instant) -> PeerHello:
        """Check the peer's features, and note them in ``link``. Raises BadMessage and Unacceptable."""
        dial_target = self._connector.target_of(link)
        if dial_target is not None:
            dial_target.handshake_error = None
        theirs = read_features(received.values)
        conn_uid = link.conn_id ^ theirs.conn_id
        link.set_hello(theirs, conn_uid)
        if theirs.name == self._config.name and theirs.uid != self._config.uid:  # another host has our ID
            text = _same_name_text("this host", _host_of(link), theirs.name)
            self._problems.note(ProblemKind.NAMES, text, now.mono, _host_of(link), shared_id=theirs.name)
            if theirs.moves.rank > self._moves.rank:
                self.found_clone(link.remote[0], theirs.move_proof, now)
        if dial_target is not None and dial_target.link is link:
            dial_target.peer = theirs.name
        check_identity(self._config, theirs)
        check_family(theirs, link.remote[0])
        try:
            self._check_known(link, theirs)  # first, so that an unrelated cluster's settings are not reported
            self._check_compatible(link, theirs, received, now)
        except Unacceptable as refusal:
            if dial_target is not None:
                dial_target.handshake_error = str(refusal)
            raise
        link.feature_names = frozenset(received.values)
        link.transports = common_transports(self._config, theirs)
        link.both_trusted = theirs.trusted and self._config.trusts(link.remote[0])
        self._check_expected(link, theirs)
        # Withdraw this host's earlier problems, which were noted under its host name or only its address.
        self._problems.accepted(_host_of(link), theirs.name)
        self._problems.accepted(link.remote[0], theirs.name)
        return theirs

    def _check_compatible(self, link: Link, theirs: PeerHello, received: Features, now: Instant) -> None:
        try:
            check_version(theirs)
            check_settings(self.required_settings(), received.values, theirs.name)
        except Unacceptable as refusal:
            self._problems.note(ProblemKind.TERMS, f"{_host_of(link)}: {refusal}", now.mono, _host_of(link))
            raise

    def _check_known(self, link: Link, theirs: PeerHello) -> None:
        """Refuse an unknown peer if the dialling end was looking for another host at this address.

        A lost host's address may have passed to another cluster, which the search for it must not join.
        """
        if self._connector.is_known(theirs.name):
            return
        if link.outbound and not self._connector.table.is_configured(link.remote):
            raise Unacceptable(f"{format_name(theirs.name)} at this discovered address is not a known peer")
        if not link.outbound and theirs.seeks not in (None, self._config.name):
            raise Unacceptable(f"{format_name(self._config.name)} is there, not the peer that was looked for")

    def _check_expected(self, link: Link, theirs: PeerHello) -> None:
        """Refuse a connection that has reached another peer than intended, if that peer has a link already.

        A private address from gossip can belong to one host at another site and to a different host here.
        """
        expected = self._connector.table.expected_peer(link.remote) if link.outbound else theirs.seeks
        reached = theirs.name if link.outbound else self._config.name
        is_unexpected = expected not in (None, reached)
        if is_unexpected and theirs.name in self._links.not_stale:  # a stale link is one that seems dead
            raise Unacceptable(f"{format_name(reached)} is there, not the peer that was looked for")


def _same_name_text(first: str, second: str, name: PeerName) -> str:
    """The message for two hosts with the same peer ID; both get the same text."""
    return f"{first} and {second} have the same name, {format_name(name)}: {RENAME}"


def _host_of(link: Link) -> str:
    """The other end for messages, such as ``host-a (192.0.2.7)``. It has no port, so it is the same for each
    connection of a host."""
    return f"{link.hello.nickname} ({link.remote[0]})" if link.hello else link.remote[0]
