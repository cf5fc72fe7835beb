"""Decides which hosts get echoes, and collects the evidence from which ``host_states`` derives each host's
state. DNS, published ports and egress gateways fail over by those states.

A host to which the mesh has no route may have lost only its daemon, while its kernel still forwards frames.
So the host stays in the forwarding tables as an ``Outage``, and is watched with echoes. It has failed only
when it stops replying to them.

A host with a *stale route* is watched too. Such a route exists only because a hung daemon has not reported
the loss of its links (``stale_routes``).

Echoes are addressed by short ID, whereas states are kept by peer ID (``PeerName``).

Of the mesh's routes, ``unicast`` has the hosts that frames reach (*routed*), and ``unicast_all`` the hosts
that gossip reaches (*connected*).
"""

from tulle.datapath.forwarding import Forwarding
from tulle.datapath.outages import Outage
from tulle.datapath.tables import ShortId, TransportKind
from tulle.datapath.wireguard import inside_address
from tulle.instant import Instant
from tulle.mesh.outages import RESTART
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.node.direct_paths import DirectPaths
from tulle.node.host_states import Evidence, HostStates
from tulle.node.node_events import NodeEvent
from tulle.node.parts import Parts
from tulle.node.stale_routes import StaleRoutes
from tulle.node.transports import Transports


class FailureWatch:
    """``Routing`` calls ``tables_computed`` after each computation of the forwarding tables, which chooses
    the hosts to watch. The echoes' results arrive through ``echo_replied`` and ``echoes_timed_out``. The
    resulting states are in ``hosts``.
    """

    def __init__(
        self,
        parts: Parts,
        forwarding: Forwarding,
        transports: Transports,
        direct_paths: DirectPaths,
        names: Nameserver,
        events: list[NodeEvent],
    ) -> None:
        self._mesh, self._vxlan, self._forwarding = parts.mesh, parts.vxlan, forwarding
        self._transports, self._direct_paths = transports, direct_paths
        self._names, self._events = names, events
        self.former_members: frozenset[PeerName] = frozenset()
        """Removed or expelled hosts. They get no frames, even if others still forward them."""
        self.routed: frozenset[PeerName] = frozenset()
        """The hosts with a route at the last ``tables_computed``."""
        self.hosts = HostStates(parts.mesh.label, names.directory.failed)
        self._stale_routes = StaleRoutes(parts.mesh, parts.versions)
        self.silent_ids: set[ShortId] = set()  # the watched hosts whose latest echoes have timed out
        self._saved_peers = _previous_neighbours_by_address(parts)

    def allow_for_stall(self, now: Instant) -> None:
        """If this daemon itself was suspended, give the watched hosts more time before they expire."""
        self._forwarding.outages.allow_for_stall(self.silent_ids, now.mono)

    def tick(self, now: Instant) -> bool:
        """Do what is due. Returns whether the forwarding tables must be computed again."""
        has_changed = self._stale_routes.tick(now)
        self._hide_names_of_failed_hosts()
        return has_changed

    def next_deadline(self) -> float:
        return self._stale_routes.next_deadline()

    def echoes_timed_out(self, short_id: ShortId) -> None:
        """The kernel of a host without a route has stopped replying. ``update_states`` must follow."""
        self.silent_ids.add(short_id)

    def echo_replied(self, short_id: ShortId) -> None:
        """The kernel of a watched host has replied to an echo."""
        self.silent_ids.discard(short_id)
        self.update_states()

    def forwards_to(self, short_id: ShortId) -> bool:
        """Whether the tables have a route to this host, and it has not failed. Its peer ID may be unknown."""
        return short_id in self._forwarding.tables.routes and short_id not in self.silent_ids

    def tables_computed(self, now: Instant) -> None:
        """Choose the hosts that get echoes, now that there are new forwarding tables."""
        self.routed = frozenset(self._mesh.routes.unicast)
        self._stale_routes.update(now)
        # For each watched host: whether its echoes must go over relays. On a stale route, they always do.
        via_relay = dict.fromkeys(self._stale_routes.to_probe, True) | self._forwarding.echoes_via_relay()
        has_routes = bool(self.routed or self._direct_paths.hops())
        self._vxlan.watch(via_relay, now, self._suspects(), has_routes=has_routes)
        self.silent_ids &= via_relay.keys()
        self.update_states()

    def _suspects(self) -> set[ShortId]:
        """The watched hosts that are declared failed after fewer echoes than usual.

        Gossip still reaches them, so they have lost their route by missing probes, not by stopping their
        daemon. Those missed probes already count towards the failure.
        """
        has_working_link = any(map(self._transports.chosen, self._transports.choices))
        if self._mesh.is_partial and has_working_link and not self.routed:
            # A working link without any route suggests that our own uplink was down, and that the neighbours
            # have dropped us. The missed probes then prove nothing, so allow the full number of echoes.
            return set()
        connected = self._mesh.routes.unicast_all
        outages = self._forwarding.outages.known
        return {short_id for short_id, outage in outages.items() if outage.name in connected}

    def update_states(self) -> None:
        """Pass the current ``Evidence`` to ``hosts``. This reads the state of all hosts."""
        mesh, outages, watched = self._mesh, self._forwarding.outages.known, self._watched_short_ids()
        # A host that has just lost its route counts as routed until ``tables_computed`` starts its echoes.
        routed = self.routed.union(mesh.routes.unicast)
        # A placeholder is a peer that others list as a neighbour, but that has not described itself.
        described = mesh.peers().keys() - mesh.placeholders
        once_replied_ids = {short_id for short_id, outage in outages.items() if outage.has_replied}
        # A host can be in both of the next sets. ``Evidence.silent`` then takes precedence.
        once_replied = {host for host, short_ids in watched.items() if short_ids & once_replied_ids}
        silent_now = {host for host, short_ids in watched.items() if short_ids <= self.silent_ids}
        evidence = Evidence(
            known={*described, *watched, *routed} - {mesh.self_name},
            removed=self.former_members,
            connected=set(mesh.routes.unicast_all),
            routed=routed,
            probed=set(watched),
            answered=once_replied,
            silent=silent_now - self._alive_without_echoes(routed),
            hung=mesh.connector.table.hung_daemons(),
        )
        self._events += self.hosts.update(evidence)
        self._hide_names_of_failed_hosts()

    def _watched_short_ids(self) -> dict[PeerName, set[ShortId]]:
        """The short IDs to which echoes are sent, by peer ID. Hosts with an unknown peer ID are left out."""
        mesh, outages = self._mesh, self._forwarding.outages.known.values()
        names = {each.short_id: self.name_of(each) or mesh.short_ids.get(each.short_id) for each in outages}
        watched: dict[PeerName, set[ShortId]] = {}
        for short_id, name in (names | self._stale_routes.to_probe).items():
            if name and name != mesh.self_name:
                watched.setdefault(name, set()).add(short_id)
        return watched

    def _alive_without_echoes(self, routed: frozenset[PeerName]) -> frozenset[PeerName]:
        """The hosts that have not failed even if they reply to no echoes.

        These are the hosts with a route that is not stale, and the neighbours that the sleeve reaches. Such a
        neighbour may lack a route after an interruption, until TCP has retransmitted the gossip. Echoes over
        the sleeve cannot reach it without a route.
        """
        choices, kind = self._transports.choices, self._transports.kind
        by_sleeve = {choices[link].neighbour.peer for link in choices if kind(link) is TransportKind.SLEEVE}
        return routed.difference(self._stale_routes.to_probe.values()) | by_sleeve

    def _hide_names_of_failed_hosts(self) -> None:
        """Tell DNS which hosts have failed.

        ``hosts`` can forget a failed host while DNS still has its names. Such a host stays failed until those
        names expire.
        """
        forgotten = self._names.directory.failed.difference(self.hosts.states)
        still_named = {host for host in forgotten if self._names.has_names_of(host)}
        self._names.directory.set_failed(self.hosts.failed.union(still_named))

    def restarting(self, now: float) -> frozenset[PeerName]:
        """The hosts whose daemon may only be restarting: their kernel has replied to an echo in the last
        ``RESTART`` seconds. ``now`` is monotonic.
        """
        known = self._forwarding.outages.known.values()
        recent = (outage for outage in known if outage.has_replied and now < outage.heard + RESTART)
        return frozenset(name for name in map(self.name_of, recent) if name is not None)

    def name_of(self, host: Outage) -> PeerName | None:
        """The peer ID of a host without a daemon; None if it is unknown.

        An earlier daemon's tables have no peer IDs, so a host from those tables is identified by its address.
        """
        if host.name is None and host.direct is not None:
            return self._saved_peers.get(host.direct.remote_ip)
        return host.name


def _previous_neighbours_by_address(parts: Parts) -> dict[str, PeerName]:
    """The neighbours of an earlier daemon, by their addresses in the underlay and inside WireGuard."""
    by_address = {}
    for name, (ip, _) in parts.mesh.config.known_peers.items():
        by_address[ip] = name
        if parts.wireguard_keys is not None and isinstance(key := parts.wireguard_keys.identify(name), bytes):
            by_address[inside_address(key)] = name
    return by_address
