"""Gossips which hosts currently have no daemon, so that a host that has just started can still reach their
containers.

During such an outage, the kernel keeps forwarding the containers' frames, but the topology no longer lists
the host. So a report has what the forwarding tables need, such as the host's short id.

Reports are sent at two times:

- A host that connects gets all reports immediately.
- When a kernel first replies to an echo, its report is gossiped, because hosts may have connected since its
  daemon exited.

A host is reported only while its kernel replies to echoes. So a machine that is turned off is forgotten,
although every peer repeats the reports of others.

The channel's keys are peer IDs. An ``Outage`` that was found in the previous daemon's forwarding tables has
only a short id. Its ``name`` is None, so it is never reported.
"""

from collections.abc import Callable, Iterable

import msgspec

from tulle.datapath.outages import Outage, Outages
from tulle.datapath.tables import SHORT_IDS, ShortId
from tulle.instant import Instant
from tulle.mesh.channel import Gossip, Keys, Merged, Outgoing
from tulle.mesh.gossip.numbers import is_peer
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.outages import RESTART
from tulle.mesh.peer_addresses import Address, encode_address, parse_host_address
from tulle.mesh.peername import PeerName

_FORMAT = 1


class _Report(msgspec.Struct, frozen=True, array_like=True):
    """A host without a daemon."""

    name: int  # its peer ID
    short_id: int
    neighbours: tuple[int, ...]  # the peer IDs of the hosts that had a link to it
    address: str = ""
    """Its underlay address, if the sender knows it. The receiver may have restarted before saving it."""

    @property
    def is_possible(self) -> bool:
        """Whether the values are plausible. Other reports are ignored; see ``gossip.numbers``."""
        return all(map(is_peer, (self.name, *self.neighbours))) and 0 <= self.short_id < SHORT_IDS


class OutageChannel:
    """The gossip channel "tulle-outages"."""

    name = "tulle-outages"

    def __init__(
        self,
        outages: Outages,
        address_of: Callable[[PeerName], Address | None],
        is_in_mesh: Callable[[PeerName], bool] = lambda _: False,
    ) -> None:
        """``address_of`` returns the last address of a peer, ``is_in_mesh`` whether gossip reaches it."""
        self.outbox: list[Outgoing] = []
        self._outages = outages
        self._address_of = address_of
        self._is_in_mesh = is_in_mesh
        self._reported: dict[PeerName, Outage] = {}
        """The new outages that other hosts have reported to us, until ``collect``. In contrast, the flag
        ``Outage.reported`` says that we have told the others."""

    def answered(self, host: Outage) -> None:
        """The kernel of ``host`` has replied to an echo: tell the other hosts, once."""
        if not host.reported and host.name is not None and not self._is_in_mesh(host.name):
            host.reported = True
            self.outbox.append(Gossip(frozenset((host.name,))))

    def collect(self) -> list[Outage]:
        """The hosts that others have reported since the last call."""
        reported, self._reported = [*self._reported.values()], {}
        return reported

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """One message with the hosts whose kernel has replied to an echo in the last ``RESTART`` seconds.

        The message exists even if it lists no host, so that its digest shows others that we know of no
        outage.
        """
        known = self._outages.known.values()
        return [self._encode(host for host in known if host.has_replied and now.mono < host.heard + RESTART)]

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        return [self._encode(host for host in self._outages.known.values() if host.name in keys)]

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Keep the new outages for ``collect``. A message in a later format is ignored. Raises BadMessage."""
        received: list[_Report] = unpack(payload, _FORMAT, list[_Report], "hosts without a daemon") or []
        reports = [report for report in received if report.is_possible]
        fresh = set()
        for report in reports:
            name, neighbours = PeerName(report.name), frozenset(map(PeerName, report.neighbours))
            host = Outage(ShortId(report.short_id), name, heard=now.mono, neighbours=neighbours)
            # Ignore a host that is back in the mesh. Otherwise each peer would drop its report, learn it
            # again as new, and forward it without end.
            if not self._is_in_mesh(name) and self._outages.is_new(host):
                host.address = parse_host_address(report.address)
                self._reported[name] = host
                fresh.add(name)
        return Merged(received=frozenset(PeerName(report.name) for report in reports), fresh=frozenset(fresh))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignored: this channel sends nothing to single peers."""

    def _encode(self, hosts: Iterable[Outage]) -> bytes:
        named = {host.name: host for host in hosts if host.name is not None}
        return pack(_FORMAT, [self._report(name, named[name]) for name in sorted(named)])

    def _report(self, name: PeerName, host: Outage) -> _Report:
        address = self._address_of(name) or host.address
        text = "" if address is None else encode_address(address)
        return _Report(name, host.short_id, tuple(sorted(host.neighbours)), text)
