"""Reports the dial targets for ``tulle status``.

A *seed* is a configured target that only served to find the cluster.

A view has two ways to say that a missing link is harmless. The state IGNORED: this host needs no link to the
target's host, or cannot reach that address anyway. The flag ``unneeded``: the target is a seed that has
failed, and no host is missing at its address.
"""

from tulle.mesh.dialing.address_book import AddressBook
from tulle.mesh.dialing.configured_targets import ConfiguredTarget, ConfiguredTargets
from tulle.mesh.dialing.link_plan import Need
from tulle.mesh.dialing.seen_preferences import SeenPreferences
from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.dialing.target_table import TargetTable
from tulle.mesh.links.table import LinkTable
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import format_address
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import Topology
from tulle.mesh.views import DialFailure, TargetState, TargetView


class TargetStatus:
    """Builds a ``TargetView`` of each target that is worth showing, and marks the harmless failures."""

    def __init__(
        self,
        table: TargetTable,
        configured: ConfiguredTargets,
        book: AddressBook,
        topology: Topology,
        links: LinkTable,
        seen: SeenPreferences,
    ) -> None:
        self._table = table
        self._configured = configured
        self._book = book
        self._topology = topology
        self._links = links
        self._seen = seen
        self.left: set[PeerName] = set()
        """Former neighbours that have left the cluster, while a target or the topology refers to them."""

    def views(self) -> list[TargetView]:
        """All configured targets, then the discovered addresses at which a daemon is expected, but has no
        link."""
        shown: set[Address] = set()
        views: list[TargetView] = []
        spare = self._table.spare_addresses()  # unused further addresses of connected peers
        for configured in self._configured:
            addresses = self._configured.addresses_of(configured)
            shown.update(addresses)
            views.extend(
                self._view(self._table.by_address[address], configured)
                for address in addresses
                if address in self._table.by_address and address not in spare
            )
            if not addresses:
                views.append(self._unresolved(configured))
        for address, target in self._table.by_address.items():
            if (
                address not in shown
                and self._table.link_at(address) is None
                and self._table.is_expected(target)
            ):
                views.append(self._view(target, None))
        return views

    def _view(self, target: DialTarget, configured: ConfiguredTarget | None) -> TargetView:
        link = self._table.link_at(target.address)
        state = target.state(link)
        has_left = target.peer in self.left and target.peer not in self._topology.peers
        # The host is in the mesh, and the link plan does not ask for a link to it at this target.
        needs_no_link = target.peer in self._topology.peers and self._table.need(target) is not Need.LINK
        if link is None and (has_left or needs_no_link or self._table.is_out_of_reach(target)):
            state = TargetState.IGNORED
        waiting = state in (TargetState.WAITING, TargetState.FAILED)
        return TargetView(
            target=configured.target.text if configured else format_address(target.address),
            address=target.address,
            configured=configured is not None,
            state=state,
            reason=None if link else target.error,
            retry_at=target.due if waiting and not target.gave_up else None,
            never=target.gave_up,
            peer=link.peer if link else target.peer,
            failure=None if link else target.failure,
            unneeded=link is None and self._is_unneeded(target, configured),
        )

    def _is_unneeded(self, target: DialTarget, configured: ConfiguredTarget | None) -> bool:
        """Whether this is a seed whose failure is not a problem.

        For that, the cluster must have been found, and the seed must not be the last known address of a host
        that is still unreached.
        """
        if configured is None or not configured.is_seed or target.error is None:
            return False
        if target.failure in (DialFailure.REJECTED, DialFailure.HUNG):  # a daemon is there
            return False
        other_hosts = self._book.searchable_hosts()  # the hosts that this host dials if it loses them
        # A link to a configured target has a preference above 0, and ``highest`` remembers the highest
        # preference of all links, even across restarts.
        has_had_links = self._seen.highest > 0
        is_last_host = not other_hosts and has_had_links  # all other hosts have been removed
        if not self._links.up and not is_last_host:  # the cluster is still to be found
            return False
        unreached = other_hosts - self._links.up.keys() - self._book.direct_paths.keys()
        return target.address not in map(self._book.address_of, unreached)

    def _unresolved(self, configured: ConfiguredTarget) -> TargetView:
        """The view of a DNS name that has no addresses yet."""
        state = TargetState.FAILED if configured.error else TargetState.CONNECTING
        retry_at = configured.resolve_at if configured.error else None
        return TargetView(
            target=configured.target.text,
            address=None,
            configured=True,
            state=state,
            reason=configured.error,
            retry_at=retry_at,
            never=False,
            peer=None,
        )
