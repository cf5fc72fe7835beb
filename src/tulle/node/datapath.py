"""Decides how container frames reach each peer, by passing events between the mesh, the transports and the
forwarding tables.

1. The mesh reports a new link, and the transports begin to probe their paths to that neighbour.
2. When a transport works, the link is marked as established in the mesh, so that routes may use it.
3. ``routing.is_dirty`` is set, which makes ``routing`` compute the forwarding tables again.

``transports`` chooses a transport for each link, ``direct_paths`` reaches hosts without a link, and
``monitoring`` decides which peers to probe. Of the mesh's routes, ``unicast`` has the hosts that frames
reach, and ``unicast_all`` the hosts that gossip reaches.

In an encrypted cluster, each member has an address *inside* the WireGuard tunnel, which ``is_inside``
recognizes. Kernel tunnels may then go only to such an address, or to a trusted subnet (``_is_allowed``).
"""

from collections import Counter
from collections.abc import Mapping, Set

from tulle.datapath.forwarding import Forwarding
from tulle.datapath.sleeve.commands import SendMessage, SetPeerNames, UdpAddress, UsePath
from tulle.datapath.tables import ShortId, Tables, TransportKind
from tulle.datapath.traffic_report import TrafficReport
from tulle.datapath.transport import (
    AddressConfirmed,
    Answered,
    DirectPathDown,
    DirectPathUp,
    Established,
    Lost,
    Remapped,
    SendControl,
    SendFrame,
    Silent,
    Unanswered,
)
from tulle.datapath.wireguard import WireguardTransport, is_inside
from tulle.events import Log
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkDown, LinkId, LinkUp, Planned
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.node.direct_paths import DirectPaths
from tulle.node.mesh_view import hop_of
from tulle.node.missed_time import MissedTime
from tulle.node.monitoring import Monitoring
from tulle.node.node_events import (
    ForgetPathMtus,
    Frame,
    HostsBack,
    NodeEvent,
    RunSleeveCommand,
    UseRelays,
    UseWireguard,
)
from tulle.node.parts import Parts
from tulle.node.reach import Interface, Reach
from tulle.node.routing import Routing
from tulle.node.transports import (
    NoTransportYet,
    PathMtuIncreased,
    RelayPathChanged,
    TransportChanged,
    Transports,
)


class NodeDatapath:
    """The part of the node that decides how frames reach each peer.

    ``events`` is the node's event list, to which this class appends. ``adopted``: the tables that an earlier
    daemon left in the kernel. ``keep_cleartext``: seconds for which their unencrypted tunnels may still be
    used.
    """

    def __init__(
        self,
        parts: Parts,
        names: Nameserver,
        events: list[NodeEvent],
        now: Instant,
        adopted: Tables | None,
        keep_cleartext: float,
    ) -> None:
        self._mesh = mesh = parts.mesh
        self._vxlan, self._sleeve = parts.vxlan, parts.sleeve
        self._announced = parts.addresses  # the gossiped underlay addresses of all hosts; None if turned off
        parts.sleeve.schedule.load = mesh.load  # so that probes allow for this host's own overload
        self.wireguard = parts.wireguard or WireguardTransport(
            own_key=b"", mtu=0, mesh_port=0, uid=0, identify=lambda _: "there is no password"
        )
        """Without a password, an inert placeholder: it is not among the ``transports``, and has no links."""
        self._wireguard_keys = parts.wireguard_keys
        self._wireguard_members: frozenset[str] = frozenset()  # the members' addresses inside WireGuard
        self.direct_paths = parts.direct_paths or DirectPaths.turned_off(mesh, parts.sleeve)
        self._relays = parts.relays  # the kernel relays; None if turned off
        encrypted = () if parts.wireguard is None else (parts.wireguard,)
        transports = (parts.vxlan, *encrypted, parts.sleeve)
        known = [transport.name for transport in transports]
        # For each transport that this host does not use, the reason. ``no_tunnels`` is the general text, and
        # ``no_wireguard`` a more specific text, or "".
        turned_off = {name: parts.no_tunnels for name in known if name not in mesh.config.transports}
        if parts.no_wireguard and WireguardTransport.name in turned_off:
            turned_off[WireguardTransport.name] = parts.no_wireguard
        self.transports = Transports(transports, turned_off)
        self.transport_changes = Counter(dict.fromkeys(known, 0))  # how often links switched to each
        forwarding = Forwarding(now, adopted, self._is_allowed, keep_cleartext)
        self.routing = Routing(parts, forwarding, self.transports, self.direct_paths, names, events)
        self.monitoring = Monitoring(mesh, self.transports, parts.sleeve.schedule)
        self.missed_time = MissedTime(now.mono)  # since when each unreachable peer has missed frames
        self._events = events
        self.frames: list[NodeEvent] = []
        """Frames to send, such as probes. ``Node.collect`` returns them after all other events, because they
        may need the new forwarding tables.
        """
        self._peers_by_short_id: Mapping[ShortId, PeerName] = {}
        self._short_ids: Mapping[PeerName, ShortId] = {}  # the inverse of ``_peers_by_short_id``

    # -- what the mesh reports -----------------------------------------------------------------------------

    def link_up(self, event: LinkUp, now: Instant) -> None:
        """A link has opened: let the transports begin to probe the paths to that neighbour."""
        self._update_short_ids()
        self.routing.former_neighbours.drop(event.peer)
        self.transports.link_up(event, self.short_id_of(event.peer), now, self._mesh.load.extra_timeout)
        likely_transport = self.transports.choices[event.link].favourite
        self._let_sleeve_stand_by(event.link, likely_transport, now)
        self._review_relays()
        self.routing.is_dirty = True

    def link_down(self, event: LinkDown, now: Instant) -> None:
        """A link has closed. Its kernel tunnel stays in use for now, because it works without the daemons."""
        hop = hop_of(self.transports, event.link)
        if hop is not None and hop.transport is TransportKind.VXLAN:
            self.routing.former_neighbours.put(event.peer, hop, now.mono)
            # A WireGuard tunnel can become a direct path, unless the link was closed for lack of traffic.
            if is_inside(hop.remote_ip) and event.reason is not Planned.IDLE:
                self.direct_paths.link_lost(event.peer, hop.remote_ip)
        self.transports.link_down(event, now)
        self.routing.is_dirty = True

    def own_short_id(self, short_id: ShortId, now: Instant) -> None:
        self._vxlan.own_short_id(short_id, now)
        self.wireguard.own_short_id(short_id, now)
        self.routing.is_dirty = True

    def topology_changed(self, now: Instant) -> None:
        """Peers, links or short ids have changed."""
        others = self._mesh.routes.unicast_all.keys() - {self._mesh.self_name}
        away_since = self.missed_time.update(others, now.mono)  # None unless a host has returned
        if away_since is not None:
            self._events.append(HostsBack(away_since))
        for link, choice in self.transports.choices.items():
            short_id = self.short_id_of(choice.neighbour.peer)
            self.routing.is_dirty |= self.transports.short_id_changed(link, short_id, now)
        self._update_short_ids()
        self.direct_paths.topology_changed(self._short_ids, now)
        self.links_changed(now)

    def links_changed(self, now: Instant) -> None:
        """Links between any hosts have changed."""
        self.monitoring.topology_changed(now)
        self.routing.topology_changed(now)
        self._review_relays()

    def short_id_of(self, peer: PeerName) -> ShortId | None:
        """The short id of a peer, unless another peer with a lower peer ID uses the same id."""
        summary = self._mesh.peers().get(peer)
        if summary is None or summary.short_id is None:
            return None
        return ShortId(summary.short_id) if self._mesh.short_ids.get(summary.short_id) == peer else None

    def _update_short_ids(self) -> None:
        """Tell the sleeve which peer has which short id.

        This includes peers with a working direct path, which the mesh may have forgotten.
        """
        owners = self.direct_paths.names()
        owners |= {ShortId(short_id): peer for short_id, peer in self._mesh.short_ids.items()}
        removed_or_expelled = self.routing.watch.former_members
        named = {short_id: peer for short_id, peer in owners.items() if peer not in removed_or_expelled}
        if named != self._peers_by_short_id:
            self._peers_by_short_id = named
            self._short_ids = {peer: short_id for short_id, peer in named.items()}
            self._events.append(RunSleeveCommand(SetPeerNames(named)))

    # -- what the transports report --------------------------------------------------------------------------

    def handle_events(self, now: Instant) -> int:
        """Handle the transports' events.

        Returns how many of them may concern other parts of the node, which must then be polled: all except
        ``SendFrame`` and ``SendMessage``.
        """
        events = self.transports.collect(now)
        other_events, has_unanswered = len(events), False
        for transport, event in events:
            match event:
                case SendFrame(data):
                    self.frames.append(Frame(data))
                    other_events -= 1
                case SendMessage():  # by the sleeve
                    self._events.append(RunSleeveCommand(event))
                    other_events -= 1
                case SendControl(link, tag, payload):  # over TCP, to the same transport at the other end
                    self._mesh.send_control(link, self.transports.index(link, transport), tag, payload, now)
                case NoTransportYet(link):
                    self._try_announced_addresses(link, now)
                    self._mesh.set_established(link, False, now)
                case RelayPathChanged():
                    self._relay_path_changed(event, now)
                case Silent(link):  # a probe's reply is overdue
                    self.monitoring.probe_missed(self.transports.choices[link].neighbour.peer)
                case Remapped():  # a peer sees this host at a new address or port
                    self._mesh.nat_mapping_changed(now)
                    self.monitoring.check_all(now)
                case AddressConfirmed():  # by the sleeve; WireGuard may have roamed to a wrong endpoint
                    self._events += self.wireguard.corrections(event, now)
                case PathMtuIncreased():
                    self._events.append(ForgetPathMtus())
                case Answered(short_id):  # a watched host's kernel replies to echoes
                    self.routing.outages.answered(short_id, self._may_reconnect, now)
                case Unanswered(short_id):
                    self.routing.watch.echoes_timed_out(short_id)
                    has_unanswered = True
                case TransportChanged():
                    self._transport_changed(event, now)
                case DirectPathUp() | DirectPathDown():
                    if text := self.direct_paths.path_changed(event, now):
                        self._events.append(Log("info", text))
                    self._review_relays()
                    self.routing.is_dirty = True
                case Established() | Lost():
                    self.routing.is_dirty = True
                case UsePath():  # the sleeve has found the peer's UDP endpoint
                    self._endpoint_found(event, now)
                case _:  # the other commands for the sleeve
                    self._events.append(RunSleeveCommand(event))
        if has_unanswered:  # the update reads all hosts, so it runs once for all ``Unanswered`` events
            self.routing.watch.update_states()
        return other_events

    def traffic_seen(self, report: TrafficReport, now: Instant) -> bool:
        """Mark the paths that carry this traffic as in use, so that they are probed every second.

        Returns whether the traffic needs further links or kernel relays.
        """
        addresses = self.routing.next_hop_addresses(report.bulk)  # routes with more than a few small packets
        self._vxlan.used(addresses, now)
        self.wireguard.used(addresses, now)
        partners = self._peers_of(report.partners)  # they exchange unicast with this host's containers
        routes, direct = self._mesh.routes.unicast, self.direct_paths.hops()
        destinations = partners | self._peers_of(report.bulk)
        next_hops = {routes[peer] for peer in destinations if peer in routes and peer not in direct}
        kernel_relays = set(filter(None, map(self.kernel_relay, destinations)))
        self.monitoring.used(destinations | next_hops | kernel_relays, now)
        needs_more = self._mesh.note_traffic(partners, now)
        if self._relays is not None:
            without_direct_path = self.direct_paths.relay_only  # the last attempt at one has failed
            needs_more |= self._relays.traffic_seen(partners, without_direct_path, now)
        return needs_more

    def _peers_of(self, short_ids: Set[ShortId]) -> set[PeerName]:
        peers = self._peers_by_short_id
        return {peers[short_id] for short_id in short_ids if short_id in peers}

    def _transport_changed(self, chosen: TransportChanged, now: Instant) -> None:
        """A link has switched to another transport, or to None if no transport works any more."""
        who, transport, before = self._mesh.label(chosen.peer), chosen.transport, chosen.before
        if transport is None:
            self._try_announced_addresses(chosen.link, now)
            self.monitoring.check_all(now)  # the cause may be this host's uplink
            self.missed_time.frames_lost(chosen.peer, now.mono)
            self._events.append(Log("warning", f"no frames get through to {who}: {chosen.reason}"))
        else:
            away_since = self.missed_time.frames_pass(chosen.peer)  # None unless frames had been lost
            if away_since is not None:
                self._events.append(HostsBack(away_since))
            has_switched = before not in (None, transport)
            instead = f" now, no longer by {before}" if has_switched else ""
            self._events.append(Log("info", f"frames to {who} go by {transport}{instead}: {chosen.reason}"))
            self.transport_changes[transport] += 1 if has_switched else 0
        self._let_sleeve_stand_by(chosen.link, transport, now)
        self._mesh.set_established(chosen.link, transport is not None, now)
        self.routing.is_dirty = True

    def _relay_path_changed(self, change: RelayPathChanged, now: Instant) -> None:
        """The sleeve has failed or recovered on a link that uses WireGuard.

        A failure may mean that the neighbour's daemon hangs. Its kernel then still replies, but the daemon
        relays no frames. So if this host reaches any host through a relay, the link is marked as not
        established, and routes avoid it.
        """
        uses_relays = any(next_hop != host for host, next_hop in self._mesh.routes.unicast.items())
        if change.works or uses_relays:
            self._mesh.set_established(change.link, change.works, now)
            self.routing.is_dirty |= not change.works

    def _let_sleeve_stand_by(self, link: LinkId, transport: str | None, now: Instant) -> None:
        """Put a link's sleeve on standby, with fewer probes, if ``transport`` is another transport.

        ``transport`` is the transport in use, or on a new link the transport that is likely to work.
        """
        self._sleeve.stand_by(link, transport not in (None, self._sleeve.name), now)

    def _endpoint_found(self, command: UsePath, now: Instant) -> None:
        """The sleeve has found a peer's UDP endpoint. WireGuard uses that endpoint too."""
        if (link := self._sleeve.link_of(command.path)) is not None:  # None for a direct path
            self.wireguard.found_at(link, command.endpoint)
        self.direct_paths.endpoint_found(command, now)
        self._review_relays()
        self._events.append(RunSleeveCommand(command))

    def _may_reconnect(self, address: str) -> bool:
        """Whether a link to the host at this address may open again. The address may be inside WireGuard."""
        if not is_inside(address):
            return self._mesh.connector.expects(address)
        if underlay_address := self.wireguard.outside(address):
            return self._mesh.connector.expects(underlay_address)
        return self._is_allowed(address)  # its endpoint is unknown, so it is enough that it is a member

    # -- addresses of hosts, and direct paths ----------------------------------------------------------

    def addresses_changed(self, addresses: Mapping[Interface, Reach], now: Instant) -> None:
        """Set the addresses of this host, the most useful first."""
        if self._announced is not None:
            self._announced.set_own(addresses, now)
        self.direct_paths.addresses_changed(addresses, now)

    def use_announced_addresses(self, now: Instant) -> None:
        """Try the addresses that others announce, if these have changed."""
        if self._announced is not None and self._announced.changed():
            self._mesh.connector.set_announced(self._announced.by_host, now)
            for link, choice in self.transports.choices.items():
                if choice.is_cut_off:  # no transport works
                    self._try_announced_addresses(link, now)

    def _try_announced_addresses(self, link: LinkId, now: Instant) -> None:
        """Let the sleeve try the peer's other addresses, because no frames pass on this link.

        UDP may be blocked only on the underlay that the link uses.
        """
        choice = self.transports.choices[link]
        neighbour = choice.neighbour
        has_worked = choice.last is not None  # the last transport in use
        dialled_us_through_nat = neighbour.translated and not neighbour.outbound
        if dialled_us_through_nat and has_worked:
            return  # NAT hides the peer's addresses, and the peer tries ours
        if self._announced is not None and (announced := self._announced.reachable(neighbour.peer)):
            self._sleeve.add_addresses(link, [UdpAddress(*address) for address in announced], now)

    def relayed(self, pairs: Set[tuple[ShortId, ShortId]], now: Instant) -> None:
        """The sleeve has sent frames over relays, with these pairs of source and destination."""
        peers = self._peers_by_short_id
        own_destinations = {dst for src, dst in pairs if peers.get(src) == self._mesh.self_name}
        self.direct_paths.relayed({peers[dst] for dst in own_destinations if dst in peers}, now)

    def update_direct_paths(self, now: Instant) -> bool:
        """Open and close direct paths as arranged with the peers. Returns whether there were any."""
        changed = self.direct_paths.apply_changes(self._short_ids, now)
        self.routing.is_dirty |= changed
        return changed

    def next_deadline(self) -> float:
        return min(part.next_deadline() for part in (self.direct_paths, self._relays) if part is not None)

    # -- WireGuard -----------------------------------------------------------------------------------------

    def wireguard_endpoints_read(self, in_kernel: Mapping[bytes, UdpAddress], now: Instant) -> None:
        """The kernel has these endpoints, by public key. The sleeve probes those that may be wrong."""
        doubtful_peers = self.wireguard.endpoints_read(in_kernel, now)
        self._sleeve.confirm_addresses(doubtful_peers, now)

    def update_wireguard_keys(self, now: Instant) -> None:
        """Use the keys that the members have published, if these have changed."""
        if self._wireguard_keys is not None and self._wireguard_keys.changed():
            self.routing.is_dirty |= self.wireguard.keys_changed(now)
            self.direct_paths.keys_changed(self._short_ids, now)
            self._review_relays()

    def kernel_relay(self, peer: PeerName) -> PeerName | None:
        """The relay through which WireGuard reaches this peer, if any."""
        return None if self._relays is None else self._relays.relay_to(peer)

    def failing_kernel_relay(self, peer: PeerName) -> PeerName | None:
        """The relay that has granted a WireGuard path to this peer, if that path has never worked."""
        return None if self._relays is None else self._relays.failing_relay(peer)

    def update_relays(self, now: Instant) -> None:
        """Tell the kernel its relay tables, if these have changed."""
        if self._relays is not None and self._relays.update(self.routing.tables, now):
            self._events.append(UseRelays(self._relays.tables))
            self.routing.is_dirty = True

    def _review_relays(self) -> None:
        """Links, direct paths or keys have changed: make the next ``update_relays`` check all its paths."""
        if self._relays is not None:
            self._relays.review_soon()

    def configure_wireguard(self) -> None:
        """Tell the kernel its peers, if these have changed."""
        if self._wireguard_keys is None:
            return
        members = self._wireguard_keys.addresses
        have_members_changed = members != self._wireguard_members
        peers = self.wireguard.changed_peers(again=have_members_changed)
        if peers is not None:  # the peers or the members have changed
            self.wireguard.forget_addresses(self._wireguard_members - members)
            self._wireguard_members = members
            self._events.append(UseWireguard(peers, members))

    def _is_allowed(self, address: str) -> bool:
        """Whether a kernel tunnel may go to this address."""
        config, keys = self._mesh.config, self._wireguard_keys
        if config.password is None:
            return True
        if is_inside(address):
            return keys is not None and address in keys.addresses
        return config.trusts(address)
