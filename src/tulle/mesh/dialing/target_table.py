"""Decides which of the known addresses of other hosts are worth dialling now, and what their failures show.

A target is skipped if its host already has a working link, unless the operator prefers this address to the
link's address. It is also skipped if it is out of reach, or if ``link_plan`` needs no link to its host.

A host may have several addresses, each with a *preference* (``configured_targets``): 0 for a public address,
1 for a private one, and ``MIN_CONFIGURED_PREFERENCE`` or more for a configured one. The link should use the
address with the highest preference, but uses another address while that one is unreachable.

The code uses these types and terms:

- A ``ConfiguredTarget`` is an address or DNS name from the operator. It resolves to ``ips``, and ``hosts`` is
  the number of hosts behind them.
- A ``DialTarget`` is one IP address and port. It is ``busy`` while it has a dial or a connection. Its
  ``expected_peer`` is the host that is looked for there, and its ``peer`` the host believed to be there.
  Its last ``failure`` is CLOSED if no daemon listens, REJECTED if either daemon refuses the other, HUNG if
  the kernel accepts but the daemon sends nothing, and SILENT for a timeout or a lost connection. After a
  permanent failure it ``gave_up``, and is not retried.
- ``links.up`` has all links, and ``links.not_stale`` the peers whose link works.
- The *search* dials hosts that frames no longer reach, whether or not the plan has a link to them.
- A *fallback* is a dial outside the plan, because too few links work or they miss a host. The search paces
  these dials too.
- An ``Address`` is an IP address and a port, so ``address[0]`` is the IP address.
"""

from collections.abc import Mapping, Set

from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.address_book import AddressBook
from tulle.mesh.dialing.configured_targets import (
    MIN_CONFIGURED_PREFERENCE,
    ConfiguredTarget,
    ConfiguredTargets,
)
from tulle.mesh.dialing.link_plan import LinkPlan, Need
from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.dialing.target_states import TargetStates
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.load import Load
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import Topology
from tulle.mesh.views import DialFailure


class TargetTable:
    """Queries over the targets of ``TargetStates``. The ``connector`` dials the ``waiting_targets``."""

    def __init__(
        self,
        config: MeshConfig,
        states: TargetStates,
        configured: ConfiguredTargets,
        book: AddressBook,
        plan: LinkPlan,
        topology: Topology,
        links: LinkTable,
        load: Load,
    ) -> None:
        self._config = config
        self._configured = configured
        self._book = book  # the addresses that hosts have announced or used
        self._plan = plan
        self._topology = topology
        self._links = links
        self._load = load
        self._states = states
        self.by_address = states.by_address
        self.alternatives: Set[Address] = frozenset()
        """Further addresses of configured hosts. Any peer is accepted there, but they are not preferred."""
        self.private_elsewhere: Set[str] = frozenset()  # the IP addresses that are private to other sites
        self._configured_peers: Set[PeerName | None] = frozenset()  # the hosts at the configured addresses

    def preference(self, address: Address) -> int:
        return self._configured.preference(address)

    def is_configured(self, address: Address) -> bool:
        """Whether the operator configured this address, so that any peer is accepted there."""
        return address in self.alternatives or address in self._configured.addresses()

    def expected_peer(self, address: Address) -> PeerName | None:
        """The peer that we look for at a discovered address; None if any peer is accepted."""
        target = self.by_address.get(address)
        return None if target is None or self.is_configured(address) else target.expected_peer

    def link_at(self, address: Address) -> Link | None:
        """The link to the host at this address, whichever address it uses and whichever end has dialled."""
        target = self.by_address.get(address)
        if target is None:
            return None
        if target.peer is not None and target.peer in self._links.up:
            return self._links.up[target.peer]
        inbound = self._reached_by_inbound().get(address)
        return inbound if inbound is not None and inbound.is_up else None

    def other_family_addresses(self, address: Address) -> list[Address]:
        """The same host's targets in the other IP version: IPv6 for an IPv4 address, and the reverse."""
        peer = self.expected_peer(address)
        known = [at for at, target in self.by_address.items() if peer is not None and target.peer == peer]
        for configured in self._configured:
            if configured.hosts == 1:  # all addresses of this DNS name belong to one host
                resolved = self._configured.addresses_of(configured)
                if address in resolved:
                    known += [at for at in resolved if at in self.by_address]
        return [at for at in known if is_ipv6(at[0]) != is_ipv6(address[0])]

    def is_overtaken(self, target: DialTarget) -> bool:
        """Whether a target that has just connected is not needed, because a connection to the same host over
        the other IP version was faster."""
        links = (self.by_address[other].link for other in self.other_family_addresses(target.address))
        if self._is_preferred_to_link(target.address, target.peer):  # it should replace that connection
            return False
        return any(link is not None and not link.stale for link in links)

    def ipv4_targets_to_try_first(self, target: DialTarget) -> list[DialTarget]:
        """A dial to this target has connected. If it is IPv6, return the host's IPv4 targets to try instead.

        The result is empty if the connection should be kept, for example because IPv4 has already had its
        chance.
        """
        ipv4_had_chance = target.yielded_at is not None  # an earlier connection was closed in its favour
        if not is_ipv6(target.address[0]) or ipv4_had_chance:
            return []
        if target.peer in self._links.not_stale:  # the operator prefers this address to the link's
            return []
        others = (self.by_address[address] for address in self.other_family_addresses(target.address))
        usable = (other for other in others if not (other.gave_up or self.is_out_of_reach(other)))
        return [other for other in usable if other.link is None and other.failure is not DialFailure.HUNG]

    def is_out_of_reach(self, target: DialTarget) -> bool:
        """Whether dialling is pointless: we lack the IP version, or the address is private to another
        site."""
        ip = target.address[0]
        has_ip_version = is_ipv6(ip) in self._configured.own_families  # False there is IPv4, and True IPv6
        if not has_ip_version and self._links.not_stale:
            return True  # other peers can relay
        if ip not in self.private_elsewhere or target.has_accepted:  # accepted: it is reachable after all
            return False
        # An operator may know a route to another site's private address. So a configured address is dialled
        # until an attempt gets no response.
        return target.failure is DialFailure.SILENT or not self.is_configured(target.address)

    def host_responds(self, peer: PeerName) -> bool:
        """Whether a peer without a link responded to the last attempt, which shows that its host is up."""
        alive = (DialFailure.CLOSED, DialFailure.REJECTED, DialFailure.HUNG)
        return any(
            target.peer == peer and target.failure in alive and self.is_expected(target)
            for target in self.by_address.values()
        )

    def hung_daemons(self) -> set[PeerName]:
        """The peers whose kernel accepted our last connection, but whose daemon sent nothing."""
        hung = (target for target in self.by_address.values() if target.failure is DialFailure.HUNG)
        return {target.peer for target in hung if target.peer is not None and self.is_expected(target)}

    def is_expected(self, target: DialTarget) -> bool:
        """Whether a daemon should be at this target. Only then does a failure say something about the host,
        and appear in ``status``.

        All known addresses of a lost host are dialled for ever, but most of them are only guesses.
        """
        peer = target.expected_peer
        if peer is None or self.is_configured(target.address):  # any peer is accepted there
            return True
        if target.address == self._book.direct_paths.get(peer):  # container frames reach the host there
            return True
        if target.address != self._book.address_of(peer):  # not its main address
            return False
        # ``restoring``: the previous daemon's neighbours, which are expected during the startup.
        if peer in self._topology.peers or peer in self._plan.restoring:
            return True
        has_no_daemon = target.failure is DialFailure.CLOSED  # the host is up, but its port is closed
        return self._plan.was_recently_lost(peer) and not has_no_daemon

    def spare_addresses(self) -> set[Address]:
        """The addresses that need no dial, because their hosts are connected at another address."""
        return self._spare_announced() | self._spare_resolved()

    def _spare_announced(self) -> set[Address]:
        """The further addresses of connected peers that have announced several."""
        multihomed = [peer for peer in self._links.not_stale if len(self._book.announced(peer)) > 1]
        return {
            at
            for peer in multihomed
            for at in self._book.announced(peer)
            if at in self.by_address
            and self.by_address[at].expected_peer in (None, peer)  # another site may use it too
            and self.link_at(at) is None
            and not self._is_preferred_to_link(at, peer)
        }

    def _spare_resolved(self) -> set[Address]:
        """The further addresses of DNS names whose hosts are all connected."""
        spare: set[Address] = set()
        for configured in self._configured:
            if configured.hosts < len(configured.ips):
                addresses = set(self._configured.addresses_of(configured))
                linked = {at: link for at in addresses if (link := self.link_at(at))}
                if len({link.peer for link in linked.values()}) >= configured.hosts:
                    spare |= addresses - linked.keys()
        return spare

    def need(self, target: DialTarget) -> Need:
        """Why a target would be dialled: for a planned link, for the search, as a fallback, or not at all.

        A target whose host is unknown is always dialled, and so is a configured address of a planned host.
        """
        if target.peer is None:
            return Need.LINK
        need = self.need_of_host(target.peer)
        # A yielding target is an IPv6 address that has connected, but was closed to let IPv4 try first. It
        # should not wait until the search chooses it again.
        if target.is_yielding and need is not Need.NONE:
            return Need.LINK
        # The search would only dial the host now and then, but the plan wants a link to it.
        is_planned = need in (Need.SEARCH, Need.FALLBACK) and self._plan.wants_link(target.peer)
        return Need.LINK if is_planned and self.is_configured(target.address) else need

    def need_of_host(self, peer: PeerName) -> Need:
        """Why a host would be dialled, at whichever address."""
        if peer in self._links.up and self._load.is_overloaded:
            return Need.NONE  # a silent link is probably only slow
        if peer in self._links.up or peer in self._plan.restoring:  # a neighbour now, or before our restart
            return Need.LINK
        need = self._plan.need(peer)
        # ``off_rings``: the planned links do not reach the host. If the operator has configured its address,
        # a link to it may be the backup between two sites.
        is_backup = need is Need.NONE and peer in self._configured_peers and peer in self._plan.off_rings
        return Need.FALLBACK if is_backup else need

    def identify_configured_targets(self, present: Set[PeerName], absent: Set[PeerName]) -> None:
        """Look up in the address book which host is at each configured address.

        A partial mesh can then skip the configured addresses whose hosts need no link. ``present`` are the
        hosts in the topology, and ``absent`` the other known hosts. If both kinds have an address, the
        present host takes precedence.
        """
        targets = [self.by_address[address] for address in self._configured.addresses()]
        if unidentified := [target for target in targets if target.peer not in present]:
            owners = self._book.owners(absent) | self._book.owners(present - {self._config.name})
            self._states.identify(owners, unidentified)
        self._configured_peers = {target.peer for target in targets}

    def waiting_targets(self) -> tuple[list[DialTarget], list[DialTarget]]:
        """The targets to dial when they are due, as two lists: for planned links, and for the search."""
        if len(self._links.up) >= self._config.conn_limit:
            return [], []
        reached = self._reached_by_inbound().keys() | self.spare_addresses()
        connected = self._links.not_stale
        by_need: dict[Need, list[DialTarget]] = {need: [] for need in Need}
        for target in self.by_address.values():
            if target.busy or target.gave_up or target.address in reached or self.is_out_of_reach(target):
                continue
            if target.peer not in connected or self._is_preferred_to_link(target.address, target.peer):
                by_need[self.need(target)].append(target)
        return by_need[Need.LINK], by_need[Need.SEARCH] + by_need[Need.FALLBACK]

    def free_slots(self) -> int:
        """How many more dials for planned links the connection limit allows.

        The search's dials are not counted, because most of them fail.
        """
        dialling = [target for target in self.by_address.values() if target.busy and target.link is None]
        in_progress = sum(self.need(target) is Need.LINK for target in dialling)
        return max(0, self._config.conn_limit - len(self._links.up) - in_progress)

    def keep_link_preference(self, address: Address, seen: Mapping[PeerName, int]) -> None:
        """Undo the new preference of an address that was just configured, if a link already uses it.

        A newly configured address outranks all earlier ones, so repeating `tulle host connect A` would
        replace the link to A. To avoid that, A gets the link's preference again.

        The exception is a peer with a more preferred address B, whose link uses A only while B is
        unreachable. The same command then means "prefer A to B", so A keeps its new, higher preference.

        ``seen``: the highest preference that each peer's links have had.
        """
        link = self.link_at(address)
        if link is None or link.peer is None or link.remote[0] != address[0]:
            return
        preference = max(link.preference, MIN_CONFIGURED_PREFERENCE)
        at_address = [  # the configured targets that mean only the host at this address
            target
            for target in self._configured
            if target.hosts == 1 and address in self._configured.addresses_of(target)
        ]
        had_preferred_link = seen.get(link.peer, 0) > link.preference
        has_preferred_target = any(
            other.preference >= preference and other not in at_address and self._may_reach(other, link.peer)
            for other in self._configured
        )
        if not (had_preferred_link or has_preferred_target):
            for target in at_address:
                target.preference = preference

    def outranks_own_link(self, address: Address) -> bool:
        """Whether a link uses this address with an outdated preference, and no dial is replacing it yet."""
        target, link = self.by_address[address], self.link_at(address)
        if link is None or link.remote[0] != address[0]:
            return False
        is_being_replaced = target.busy and target.link is not link
        if is_being_replaced:
            return False
        return self.preference(address) > MIN_CONFIGURED_PREFERENCE and self._outranks(address, link)

    def _may_reach(self, configured: ConfiguredTarget, peer: PeerName) -> bool:
        """Whether a configured target may reach this peer: it is known to, or it is unknown who is there."""
        hosts = [self._hosts_at(address) for address in self._configured.addresses_of(configured)]
        is_unresolved = not hosts
        return is_unresolved or any(not known or peer in known for known in hosts)

    def _hosts_at(self, address: Address) -> list[PeerName]:
        """The hosts that are known to be at an address.

        A host that has always connected to us was never dialled, so its target has no ``peer``. Only the
        address book knows it then.
        """
        target = self.by_address.get(address)
        if target is not None and target.peer is not None:
            return [target.peer]
        return [host for host in self._book.hosts() if address in self._book.addresses(host)]

    def _is_preferred_to_link(self, address: Address, peer: PeerName | None) -> bool:
        """Whether a user prefers this address of a connected peer to the address of its current link."""
        link = None if peer is None else self._links.up.get(peer)
        return link is not None and link.remote[0] != address[0] and self._outranks(address, link)

    def _outranks(self, address: Address, link: Link) -> bool:
        """Whether this is a configured address whose preference is higher than the link's.

        The result is False if our own plan does not need the link, but only the peer does. If we dialled the
        replacement, we would close it as idle soon afterwards.
        """
        # ``hello`` is the peer's handshake message, and ``hello.name`` its peer ID.
        if link.hello is None or link.hello.preference is None:
            return False
        if self._plan.need(link.hello.name) is Need.NONE:
            return False
        return self.is_configured(address) and self.preference(address) > link.preference

    def _reached_by_inbound(self) -> dict[Address, Link]:
        """The configured addresses that need no dial, because a connection has come from their IP address.

        This applies only to targets that were configured without a port. An inbound connection does not show
        whether it comes from the daemon at a particular port.
        """
        inbound = {ip: link for ip, link in self._links.inbound().items() if not link.stale}
        return {
            (ip, self._config.port): inbound[ip]
            for configured in self._configured
            if configured.target.port is None
            for ip in configured.ips
            if ip in inbound
        }
