"""Detects dead mesh connections: sends heartbeats, probes suspect links, and closes connections that time
out.

A *probe* asks the other daemon for a heartbeat. It has two deadlines. After the first, the link is
*silent*: it stays open, but counts as ``stale``, so its peer is dialled at its other addresses. After the
second, the link times out and is closed.

A probe can have one of two further purposes, each with a flag on the link:

- ``may_hang``, set by ``Mesh`` before it calls ``probe``: the peer's kernel carries frames, but its daemon
  may hang. Routes avoid the link while it is silent.
- ``may_be_dropped``, set by ``check_dropped``: a router may have forgotten the TCP connection. If the link
  becomes silent, its own address is dialled again too.

Any data that arrives on the link ends the silence, and clears both flags.
"""

import math

from tulle.instant import Instant
from tulle.mesh.link_lifecycle import LinkLifecycle, LinkParts
from tulle.mesh.links.connection import Link
from tulle.mesh.views import DialFailure, LinkState

_LATE_SECONDS = 1.0
"""If ``tick`` is this late, the host is overloaded, and data from peers may be waiting unread."""

_CUT_OFF_SECONDS = 20.0
"""Extra seconds before a link times out if all neighbours in a partial mesh are silent. Closing the links
would open no other route. It would only make this host forget the state of the whole cluster, and fetch it
again."""


class Liveness:
    """Runs the timers of all connections, and reacts when a link becomes silent or times out."""

    def __init__(self, parts: LinkParts, lifecycle: LinkLifecycle) -> None:
        self._links, self._load, self._connector = parts.links, parts.load, parts.connector
        self._wake, self._topology_updates, self._lifecycle = parts.wake, parts.topology_updates, lifecycle

    def heard(self, link: Link, now: Instant) -> None:
        """Data has arrived on a link, which ends all probes."""
        link.may_hang = link.may_be_dropped = False
        if link.silent:
            link.silent = False
            self._links.update_stale()
            self._topology_updates.link_changed(link, now)

    def probe(self, link: Link, now: Instant) -> None:
        """Request a heartbeat, and shorten the link's timeout. Does nothing for Weave Net, which would not
        reply."""
        if link.is_native:
            assert link.peer is not None
            for_load = self._load.extra_exchange_timeout  # extra seconds while this host is overloaded
            # With ``may_hang``, silence changes the routes. So it must not result from our own overload.
            extra_silence = for_load if link.may_hang else 0.0
            timeout = self._lifecycle.peer_timeouts.seconds(link.peer) + for_load
            link.probe(now, seconds=timeout, extra_silence=extra_silence)
            self._links.schedule(link)
            self._wake(link)

    def check_dropped(self, link: Link, now: Instant) -> bool:
        """Probe a link whose TCP connection a router may have forgotten silently, although frames pass.

        If the peer does not reply, it is dialled again. The link stays meanwhile, because its tunnels carry
        traffic. Returns whether this call has started a check.
        """
        if link.may_be_dropped or link.state is not LinkState.ESTABLISHED or not link.is_native:
            return False
        link.may_be_dropped = True
        # With infinite ``seconds``, the probe does not shorten the link's timeout.
        link.probe(now, seconds=math.inf, extra_silence=self._load.extra_exchange_timeout)
        self._links.schedule(link)
        self._wake(link)
        self._redial_if_dropped(link, now)
        return True

    def _redial_if_dropped(self, link: Link, now: Instant) -> None:
        if link.silent and link.may_be_dropped:
            self._connector.redial(link, now)

    def tick(self, now: Instant) -> None:
        """Send heartbeats, and close connections that have timed out."""
        if now.mono < self._links.next_deadline:
            return
        late = now.mono - self._links.next_deadline > _LATE_SECONDS
        for link in list(self._links.all.values()):
            if now.mono < link.next_deadline or link.id not in self._links.all:
                continue  # not due, or closed earlier in this loop
            if not link.timed_out(now):
                self._tick_link(link, now)
            elif not self._extend_timeout(link, late, now):
                self._expire(link, now)
        self._links.reschedule()

    def _tick_link(self, link: Link, now: Instant) -> None:
        """Send a heartbeat if one is due, and react if the link has just become silent."""
        was_silent = link.silent
        link.tick(now)
        self._wake(link)
        if link.silent and not was_silent:
            self._links.update_stale()
            self._connector.refresh_soon(now)  # it dials the peers of stale links
            self._redial_if_dropped(link, now)
            self._topology_updates.link_changed(link, now)

    def _extend_timeout(self, link: Link, is_late: bool, now: Instant) -> bool:
        """Give a silent peer more time if the cause is probably on this host. Returns whether it gets any.

        ``Link.extend`` succeeds only once for each handshake or period of silence.
        """
        peers_with_working_link = self._links.not_stale
        all_links_seem_dead = not peers_with_working_link
        if link.is_up and self._connector.plan.is_partial and all_links_seem_dead:
            return link.extend(now, _CUT_OFF_SECONDS)
        if is_late or self._load.is_overloaded:
            return link.extend(now)
        return False

    def _expire(self, link: Link, now: Instant) -> None:
        """Handle a connection that has timed out, according to its state."""
        if link.state is LinkState.HANDSHAKE:
            has_sent_nothing = link.last_heard == link.opened
            failure = DialFailure.HUNG if has_sent_nothing else DialFailure.SILENT
            self._lifecycle.close(link, "the handshake took too long", now, failure)
        elif link.state is LinkState.DUPLICATE:
            self._lifecycle.duplicate_expired(link, now)
        else:
            if link.peer is not None and link.hello is not None:
                # If the same process connects again, it gets a longer timeout.
                self._lifecycle.peer_timeouts.gave_up(link.peer, link.hello.uid)
            self._lifecycle.close(link, f"no data arrived for {now.mono - link.last_heard:.0f} s", now)
