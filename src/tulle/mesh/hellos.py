"""Composes this host's *hello*, the features that it sends in a handshake, and checks the peer's hello.

``links.handshake`` has the format, and the checks that need no state.
"""

from collections.abc import Callable, Sequence

from tulle.instant import Instant
from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.connector import Connector
from tulle.mesh.links.connection import Link
from tulle.mesh.links.handshake import (
    CHANNELS,
    FROM,
    PREFERENCE,
    SEEKS,
    SEES,
    PeerHello,
    Unacceptable,
    check_family,
    check_identity,
    check_version,
    common_transports,
    features,
    read_features,
)
from tulle.mesh.links.problems import RENAME, ProblemKind, Problems
from tulle.mesh.links.required_settings import RequiredSetting, as_features, check_settings
from tulle.mesh.links.table import LinkTable
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import without_zone
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.topology.topology import Topology
from tulle.mesh.wire_protocol import Features


class Hellos:
    def __init__(
        self,
        config: MeshConfig,
        topology: Topology,
        links: LinkTable,
        connector: Connector,
        problems: Problems,
    ) -> None:
        self._config, self._topology, self._links = config, topology, links
        self._connector, self._problems = connector, problems
        # What the handshake announces, set later: settings that both ends must share, and gossip channels.
        self.required_settings: Callable[[], Sequence[RequiredSetting]] = tuple
        self.channel_names: list[str] = []

    def own(
        self, conn_id: int, remote: Address, local: Address, outbound: bool, preference: int
    ) -> dict[str, str]:
        ours = features(self._config, self._topology.me.short_id, conn_id, remote[0])
        ours |= as_features(self.required_settings()) | {
            FROM: without_zone(local[0]),
            SEES: without_zone(remote[0]),  # the other end compares both addresses to detect NAT
            PREFERENCE: str(preference),
            CHANNELS: " ".join(self.channel_names),
        }
        expected = self._connector.table.expected_peer(remote) if outbound else None
        if expected is not None:
            ours[SEEKS] = format_name(expected)
        return ours

    def accept(self, link: Link, received: Features, now: Instant) -> PeerHello:
        """Check the peer's features, and note them in ``link``. Raises BadMessage and Unacceptable."""
        dial_target = self._connector.target_of(link)
        if dial_target is not None:
            dial_target.handshake_error = None
        theirs = read_features(received.values)
        link.set_hello(theirs, link.conn_id ^ theirs.conn_id)
        if theirs.name == self._config.name and theirs.uid != self._config.uid:  # another host has our ID
            text = same_name_text("this host", host_of(link), theirs.name)
            self._problems.note(ProblemKind.NAMES, text, now.mono, host_of(link), shared_id=theirs.name)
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
        self._problems.accepted(host_of(link), theirs.name)
        return theirs

    def _check_compatible(self, link: Link, theirs: PeerHello, received: Features, now: Instant) -> None:
        try:
            check_version(theirs)
            check_settings(self.required_settings(), received.values, theirs.name)
        except Unacceptable as refusal:
            self._problems.note(ProblemKind.TERMS, f"{host_of(link)}: {refusal}", now.mono, host_of(link))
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
        if expected not in (None, reached) and theirs.name in self._links.not_stale:
            raise Unacceptable(f"{format_name(reached)} is there, not the peer that was looked for")


def same_name_text(first: str, second: str, name: PeerName) -> str:
    """The message for two hosts with the same peer ID; both get the same text."""
    return f"{first} and {second} have the same name, {format_name(name)}: {RENAME}"


def host_of(link: Link) -> str:
    """``host-a (192.0.2.7)``: the same for each connection of a host."""
    return f"{link.hello.nickname} ({link.remote[0]})" if link.hello else link.remote[0]
