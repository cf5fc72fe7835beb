"""Removes ephemeral hosts that have left or vanished, and reclaims their addresses. It runs on every
permanent host.

An ephemeral host is *overdue* on a permanent host if it has announced that it leaves, or if that permanent
host has run for two lease periods without contact to it. Each permanent host gossips a *report* of its
overdue hosts. The removal has three steps, and each waits until all permanent hosts report the same:

1. The host is overdue. Its sponsors mark the lease as ended. A permanent host that has stored this never
   renews the lease again.
2. The lease has ended, and the host is still overdue, so no renewal is valid any more. The coordinator, the
   permanent host with the lowest peer ID, takes over its addresses.
3. The lease has ended, and the host has no addresses. Its sponsors withdraw the lease, so it can join again.

A report includes digests of the permanent hosts and of the ring entries that its author knew. So reports
differ, and the removal waits, until all authors know of a new permanent host, of addresses that were given to
the ephemeral host late, or of a new coordinator.
"""

import math
from collections.abc import Set
from hashlib import blake2b

from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.membership.channel import MembersChannel
from tulle.membership.ephemeral_hosts import GRANTS_LEASES
from tulle.membership.statement_contents import Overdue, OverdueHost, marks
from tulle.mesh.peername import PeerName

LEASES_UNTIL_REMOVAL = 2
MAX_REPORTED = 500
"""The number of hosts that fit into one report. Further hosts are reported when these have been removed."""


class Expiry:
    """``observe`` finds the overdue hosts. ``advance`` publishes the report and takes the agreed steps."""

    def __init__(self, members: MembersChannel, ipam: Allocator) -> None:
        self._members, self._sponsor, self._ipam = members, members.sponsor, ipam
        self._me = ipam.config.peer
        self._reachable: Set[PeerName] = frozenset()
        self._permanent = members.view.present  # the host keys of the permanent members
        self._last_contact: dict[PeerName, float] = {}
        """When each ephemeral host was last in contact, by the monotonic clock; inf while it is reachable."""
        self._overdue: list[PeerName] = []
        self.due = math.inf
        """When the next host becomes overdue."""

    def granted(self, name: PeerName, now: Instant) -> None:
        """This host has renewed a lease, so the time without contact to that host starts again."""
        self._last_contact[name] = max(self._last_contact.get(name, now.mono), now.mono)
        if name in self._overdue:
            self.due = now.mono  # so that ``observe`` runs again, and takes the host off the list

    def observe(self, reachable: Set[PeerName], now: Instant) -> None:
        """Find the overdue hosts. Call this after every change of the members or the topology."""
        view, self._reachable = self._members.view, reachable
        if self._permanent - view.present:  # a former member may have granted leases until now
            self._last_contact.clear()
        self._permanent = view.present
        before, self._last_contact = self._last_contact, {}
        self._overdue, self.due = [], math.inf
        for name, host in view.ephemeral.items():
            is_here = host.is_active and name in reachable  # active: it has not left, nor has its lease ended
            # ``min`` turns the inf of a host that was reachable until now into the current time.
            contact = math.inf if is_here else min(before.get(name, now.mono), now.mono)
            self._last_contact[name] = contact
            overdue_at = contact + LEASES_UNTIL_REMOVAL * host.lease.seconds
            if host.has_left or now.mono >= overdue_at:
                self._overdue.append(name)
            else:
                self.due = min(self.due, overdue_at)

    def waits_for(self) -> list[PeerName]:
        """The permanent hosts that hold up the removal of an overdue host, because they are unreachable or do
        not support leases.
        """
        key_by_permanent_host = self._members.view.keys
        others = (key_by_permanent_host.keys() - {self._me}) if self._overdue else ()
        return sorted(
            name
            for name in others
            if name not in self._reachable or not self._members.published(name, GRANTS_LEASES)
        )

    def advance(self, now: Instant) -> None:
        """Publish this host's report, and take the steps on which all permanent hosts agree.

        The statements and the ring must be on disk before this is called.
        """
        view = self._members.view
        if self._members.own.public not in view.present:  # this host is not a permanent member
            return
        agreed = self._agreed(self._report())
        for name, statement_id in self._sponsor.statement_ids().items():  # the leases that this host sponsors
            host = view.ephemeral.get(name)  # None: the membership has no such ephemeral host
            verdict = agreed.get(name)  # None: it is not overdue everywhere, or the reports differ
            has_ended_without_addresses = verdict is not None and verdict.ended and not verdict.blocks
            if host is None or has_ended_without_addresses:
                self._sponsor.withdraw(statement_id)  # step 3
            elif verdict is not None or host.lease.ended:  # ``lease.ended``: it is expelled for any reason
                self._sponsor.end(name)  # step 1
        if self._me == view.coordinator:
            # Step 2.
            self._ipam.reclaim_blocks([name for name, verdict in agreed.items() if verdict.ended], now)
            self._sponsor.adopt()  # take over the leases that former members sponsored

    def _report(self) -> Overdue:
        """Publish and return this host's report, which has a *verdict* on each overdue host:

        - ``ended``: all its sponsors have marked the lease as ended, so this host never renews it.
        - ``blocks``: a digest of its address ranges; empty if it has none.
        """
        view = self._members.view
        hosts = {
            int(name): OverdueHost(
                ended=view.ephemeral[name].is_final, blocks=self._ipam.ring.digests_by_owner.get(name, b"")
            )
            for name in self._overdue[:MAX_REPORTED]
        }
        if hosts:
            # This digest of the permanent hosts' keys lets readers check that the author knew the same hosts.
            report = Overdue(members=blake2b(marks(view.present), digest_size=8).digest(), hosts=hosts)
        else:
            report = Overdue()
        self._sponsor.report(report)
        return report

    def _agreed(self, own: Overdue) -> dict[PeerName, OverdueHost]:
        """The overdue hosts that all permanent hosts report exactly as this host does."""
        if not own.hosts or self.waits_for():
            return {}
        permanent_host_keys = self._members.view.keys.values()
        reports = [self._sponsor.report_of(key) for key in permanent_host_keys]
        return {
            PeerName(name): verdict
            for name, verdict in own.hosts.items()
            if all(report.members == own.members and report.hosts.get(name) == verdict for report in reports)
        }
