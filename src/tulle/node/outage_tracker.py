"""Decides which hosts without a daemon stay in the forwarding tables and in DNS.

The containers of such a host keep working, because its kernel still forwards their frames.
``datapath.outages`` keeps an ``Outage`` for it, which expires unless it is renewed. This module renews it
when the kernel replies to an echo, adds the outages that other hosts report (``outage_channel``), and drops
the outages of removed hosts.
"""

from collections.abc import Callable

from tulle.datapath.forwarding import Forwarding
from tulle.datapath.outages import Outage
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import BY_ROUTE, Hop, ShortId
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.node.direct_paths import DirectPaths
from tulle.node.failure_watch import FailureWatch
from tulle.node.outage_channel import OutageChannel
from tulle.node.parts import Parts


class OutageTracker:
    """Updates the outages in ``forwarding``, and calls ``changed`` when the tables must be computed again.

    An outage from the previous daemon's tables has no peer ID. ``watch.name_of`` then looks the ID up by the
    host's address, and returns None if that fails.
    """

    def __init__(
        self,
        parts: Parts,
        forwarding: Forwarding,
        direct_paths: DirectPaths,
        names: Nameserver,
        watch: FailureWatch,
        changed: Callable[[], None],
    ) -> None:
        self._mesh, self._vxlan, self._members = parts.mesh, parts.vxlan, parts.members
        self._forwarding, self._direct_paths, self._names = forwarding, direct_paths, names
        self._watch, self._changed = watch, changed
        self.channel = OutageChannel(forwarding.outages, parts.mesh.address_of, self._is_in_mesh)

    def forget_keyless(self) -> bool:
        """If any host was revoked, drop the outages of all hosts without a host key.

        Such a host could be the revoked host with another peer ID, so its tunnel must not outlast its daemon.
        Returns whether an outage was dropped.
        """
        if self._members is None:  # an unauthenticated cluster
            return False
        membership = self._members.view
        if not membership.sets.revoked:  # the keys of all revoked hosts
            return False
        has_forgotten = False
        for host in self._forwarding.without_daemon():
            if (name := self._watch.name_of(host)) is not None and membership.key_of(name) is None:
                address = None if host.direct is None else host.direct.remote_ip
                has_forgotten |= self._forwarding.forget(name, address)
        return has_forgotten

    def _is_in_mesh(self, peer: PeerName) -> bool:
        """Whether gossip reaches this peer, even if frames do not."""
        return peer == self._mesh.self_name or peer in self._mesh.routes.unicast_all

    def answered(self, short_id: ShortId, expects: Callable[[str], bool], now: Instant) -> None:
        """A watched host's kernel has replied to an echo: renew its outage, and keep resolving its DNS names.

        ``expects`` tells whether a link to the host at an address may open again. If not, the outage ends
        soon despite the replies.
        """
        host = self._forwarding.outages.answered(short_id, now.mono, expects)
        self._watch.echo_replied(short_id)
        if host is None:
            return
        self.channel.answered(host)
        if (name := self._watch.name_of(host)) is not None:
            self._names.host_alive(name, now)

    def renew_direct_paths(self, now: Instant) -> None:
        """Renew the outages of hosts with a working direct path: they are alive, whatever the mesh knows."""
        for short_id in self._direct_paths.working():
            self._forwarding.outages.answered(short_id, now.mono)

    def learn(self, now: Instant) -> int:
        """Add the outages that other hosts have reported, which this host may have lost in a restart.

        Returns the number of reports, even ignored ones. The node counts them as events that it has handled.
        """
        reported = self.channel.collect()
        for host in reported:
            if host.name is None or host.name in self._watch.former_members:  # revoked or removed
                continue
            if self._mesh.self_name in host.neighbours:
                host.direct = self._former_hop(host, host.name, now)
            if self._forwarding.learn(host):
                self._changed()
        return len(reported)

    def forget(self, peer: PeerName) -> None:
        """Send nothing more to an unreachable host, and do not resolve its names."""
        self._names.absent.forget(peer)
        address = self._mesh.address_of(peer)
        if self._forwarding.forget(peer, None if address is None else address[0]):
            self._changed()

    def _former_hop(self, host: Outage, peer: PeerName, now: Instant) -> Hop | None:
        """The direct hop to a host that was our neighbour before this daemon started; None if there is none.

        That host's kernel still has its old tables, and so expects our frames to come directly from this
        host.
        """
        config, address = self._mesh.config, self._mesh.address_of(peer) or host.address
        if address is None or "%" in address[0] or self._vxlan.name not in config.transports:
            return None  # "%": a link-local IPv6 address with its interface
        if config.password is None or config.trusts(address[0]):  # frames to it are not encrypted
            return Hop(address[0], BY_ROUTE)  # the kernel's routing table chooses the local address
        # It expects encrypted frames, so open a WireGuard path to it.
        return self._direct_paths.rejoin(peer, host.short_id, UdpAddress(*address), now)
