"""Checks the invariants that must hold after every step of every run.

- No address has two containers, no range has two owners, and IPAM is bootstrapped only once. A forced removal
  or a lost disk can *excuse* a violation of these.
- What a daemon acknowledged survives its restart.
- No daemon spins in a loop.
- A daemon's memory is limited, and its DNS answers do not cross networks. These two are checked only at
  intervals.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from http import HTTPStatus
from ipaddress import IPv4Address, IPv4Interface

from tulle.ipam.allocator_events import Done, Failed
from tulle.ipam.config import network_range
from tulle.ipam.ring import Range, Ring, RingInvalid
from tulle.ipam.takeover import TakenOver
from tulle.mesh.peername import PeerName
from tulle.sim.daemon import MAX_TICKS
from tulle.sim.isolation import answer_from_other_network
from tulle.sim.machine import Machine
from tulle.sim.memory_usage import memory_limit, memory_objects
from tulle.sim.promises import Promise, Violation
from tulle.sim.settings import Settings, host_of
from tulle.sim.trace import EventLog
from tulle.sim.users import UserRequest

__all__ = ["Invariants", "Violation"]

CHECK_INTERVAL = 60.0
"""Seconds between two checks of a daemon's memory usage."""

CHECKED_TOGETHER = 50
"""The number of daemons that are checked in each interval. In larger clusters, groups take turns."""


class Invariants:
    """Observes all machines (``users.Watcher``), and raises ``Violation`` when an event breaks an invariant.

    Duplicate addresses can be excused: all of them by setting ``excuse`` to a reason, or the addresses of one
    host by ``excuse_host``. Excused duplicates are counted, but are not a violation.
    """

    def __init__(self, settings: Settings, log: EventLog) -> None:
        self._universe = network_range(settings.universe)  # the cluster's address range
        self._log = log
        self._hosts = settings.hosts  # their number
        self._holders: defaultdict[int, dict[tuple[int, str], None]] = defaultdict(dict)
        """By address, its holders as an ordered set of (host number, container)."""
        # The IPAM rings.
        self._rings: dict[int, Ring] = {}  # the ring of each host that was checked last
        self._seeds: tuple[PeerName, ...] = ()  # the hosts among which the first ring was divided
        self._owned: dict[PeerName, list[Range]] = {}  # now, according to each host's own ring
        self._ever_owned: set[tuple[PeerName, Range]] = set()  # at any time, according to any host's ring
        self._removed: set[PeerName] = set()  # the peers whose ranges were taken over
        # Reasons for duplicate addresses.
        self.disks_lost = 0
        self.excuse = ""  # why no address has to be unique any more
        self._excused_hosts: set[int] = set()
        # When ``check_daemon`` is due for each host. The daemons take turns in this many groups.
        self._next_check: dict[int, float] = {}
        self._check_groups = -(-settings.hosts // CHECKED_TOGETHER)  # rounded up
        # Statistics since ``reset_counts``.
        self.asked = 0  # containers that users started on hosts with a daemon
        self.granted = 0  # containers that received an address
        self.local = 0  # those that received it immediately, without an IPAM message
        self.refusals: Counter[str] = Counter()
        # Statistics of the whole run.
        self.total_granted = self.total_local = 0  # up to the last ``reset_counts``
        self.delays: list[float] = []  # seconds until each address was granted
        self.errors: list[str] = []  # the errors that daemons have logged
        self.votes: list[str] = []  # the sender of each message of the IPAM bootstrap
        self.after_event: Callable[[Machine], None] = lambda machine: None
        """A further check of a daemon that has handled an event."""
        self.after_refusal: Callable[[Machine, UserRequest, Failed], None] = lambda *_: None
        """A further check of a request that was refused."""

    # -- addresses

    def assigned(self, machine: Machine, ident: str, interface: IPv4Interface) -> None:
        """A container received this address: no other container may have it."""
        address = int(interface)
        holders = self._holders[address]
        holders[machine.number, ident] = None
        self._log.add(machine.number, f"{ident} has {interface.ip}")
        is_duplicate = len(holders) > 1 and address in self._universe
        if is_duplicate and not self.is_excused(Range(address, address + 1)):
            who = " and ".join(f"{name} on h{number}" for number, name in holders)
            raise Promise.UNIQUE_ADDRESSES.broken(
                f"two containers have one address: {interface.ip} is held by {who}"
            )

    def released(self, machine: Machine, ident: str, interface: IPv4Interface) -> None:
        """A container no longer has this address."""
        self._log.add(machine.number, f"{ident} gave up {interface.ip}")
        self._holders[int(interface)].pop((machine.number, ident), None)

    def reset_counts(self) -> None:
        """Reset the counters, but not the totals of the run."""
        self.total_granted, self.total_local = self.totals()
        self.asked = self.granted = self.local = 0
        self.refusals.clear()

    def totals(self) -> tuple[int, int]:
        """The number of containers started in the whole run, and how many of them locally."""
        return self.total_granted + self.granted, self.total_local + self.local

    def shared_addresses(self) -> set[IPv4Address]:
        """The addresses that two containers have now."""
        return {IPv4Address(address) for address, holders in self._holders.items() if len(holders) > 1}

    def excuse_host(self, number: int) -> None:
        """Addresses that this host has ever owned may have two holders from now on.

        Call this when a user has overridden the host's ownership by force, or its disk has lost acknowledged
        records. tulle could prevent duplicates then only by asking unreachable hosts, and so could start no
        container during a partition.
        """
        self._excused_hosts.add(number)

    def is_excused(self, addresses: Range) -> bool:
        """Whether duplicates are excused everywhere, or an excused host has ever owned one of these."""
        excused = [piece for peer, piece in self._ever_owned if host_of(peer) in self._excused_hosts]
        return bool(self.excuse) or any(_overlaps([addresses], excused))

    # -- requests

    def answered(self, machine: Machine, asked: UserRequest, answer: Done | Failed) -> None:
        """Record the result of a user's request.

        "allocate" and "claim" request an address for the container ``asked.ident``. "rmpeer" removes the host
        with the peer ID ``asked.ident``, and takes over its ranges.
        """
        if isinstance(answer, Failed):
            self.refusals[f"{asked.what}: {answer.error}"] += 1
            self._log.add(machine.number, f"{asked.what} {asked.ident} refused: {answer.error}")
            self.after_refusal(machine, asked, answer)
            if asked.what == "rmpeer" and answer.error.status == HTTPStatus.INSUFFICIENT_STORAGE:
                # The peer is removed despite the error, because the daemon keeps trying to store the removal.
                self._remove(PeerName(int(asked.ident)))
            return
        if asked.what == "rmpeer":
            peer = PeerName(int(asked.ident))
            assert isinstance(answer.result, TakenOver)
            if answer.result.unasked:  # owners that could not be asked
                self.excuse_host(host_of(peer))
            self._log.add(machine.number, f"{answer.result.addresses} IPs taken over from h{host_of(peer)}")
            self._remove(peer)
        if asked.what in ("allocate", "claim"):
            self.granted += 1
            now = machine.now
            self.delays.append(now - asked.at)
            assert machine.daemon is not None
            sent_no_message = machine.daemon.ipam.messages == asked.messages  # the count at the request
            if now == asked.at and sent_no_message:
                self.local += 1

    def _remove(self, peer: PeerName) -> None:
        self._removed.add(peer)
        self._owned.pop(peer, None)

    # -- the ring

    def processed(self, machine: Machine) -> None:
        """A daemon has handled an event: check that it does not spin, and check its ring if that is new."""
        daemon = machine.daemon
        if daemon is None:
            return
        self.after_event(machine)
        if daemon.turns > MAX_TICKS:
            ticks = f"{daemon.turns} ticks in a second without an event"
            raise Violation(f"h{machine.number} is in an endless loop: {ticks}")
        if machine.now >= self._next_check.get(machine.number, self._first_check(machine.number)):
            self.check_daemon(machine)
        ring = daemon.ipam.ring
        if ring is not self._rings.get(machine.number):
            self._rings[machine.number] = ring
            self._check_ring(machine, ring)

    def _first_check(self, number: int) -> float:
        """When ``check_daemon`` is first due for this host. Each group begins one interval later."""
        return (1 + number % self._check_groups) * CHECK_INTERVAL

    def check_daemon(self, machine: Machine) -> None:
        """Check a daemon's memory usage, and that its DNS answers do not cross networks."""
        assert machine.daemon is not None
        self._next_check[machine.number] = machine.now + self._check_groups * CHECK_INTERVAL
        limit = memory_limit(machine.daemon, self._hosts + self.disks_lost, len(machine.waiting))
        objects = memory_objects(machine.daemon.node)
        if objects > limit:
            raise Violation(f"h{machine.number} has {objects} objects in memory, and the limit is {limit}")
        if problem := answer_from_other_network(machine):
            raise Promise.ISOLATED_NAMES.broken(problem)

    def _check_ring(self, machine: Machine, ring: Ring) -> None:
        try:
            ring.check()
        except RingInvalid as error:
            raise Violation(f"the ring of h{machine.number} is broken: {error}") from None
        self._check_seeds(machine, ring)
        pieces = [(arc.entry.peer, piece) for arc in ring.arcs() for piece in arc.ranges]
        self._ever_owned.update(pieces)
        if ring.entries and sum(piece.size for _, piece in pieces) != ring.range.size:
            raise Violation(f"the ring of h{machine.number} does not cover its range exactly once")
        owned = ring.owned_ranges(machine.name)
        if machine.name not in self._removed and owned != self._owned.get(machine.name, []):
            self._owned[machine.name] = owned
            self._check_owners(machine.name, owned)

    def _check_seeds(self, machine: Machine, ring: Ring) -> None:
        """There is only one IPAM bootstrap. A second bootstrap is possible only after disks were lost."""
        if not self._seeds:
            self._seeds = ring.seeds
        seeds = self._seeds
        if ring.seeds and ring.seeds != seeds:
            if self.disks_lost:
                self.excuse = self.excuse or "hosts that lost their disks divided the range again"
                return
            raise Violation(
                f"the range was divided twice: h{machine.number} has seeds {ring.seeds}, others {seeds}"
            )

    def _check_owners(self, name: PeerName, owned: list[Range]) -> None:
        """Check that no other daemon believes it owns a part of what the daemon ``name`` believes it owns."""
        if self.excuse:
            return
        for other, theirs in self._owned.items():
            for shared in _overlaps(owned, theirs):
                if other != name and not self.is_excused(shared):
                    both = f"both h{host_of(name)} and h{host_of(other)}"
                    raise Promise.UNIQUE_ADDRESSES.broken(f"{both} own {shared} according to their own state")

    def voted(self, machine: Machine) -> None:
        """A message of the IPAM bootstrap election is sent."""
        self.votes.append(f"by h{machine.number}")

    def disk_lost(self, machine: Machine) -> None:
        """The disk of this host is lost, and with it all its ranges."""
        self.disks_lost += 1
        self._owned.pop(machine.name, None)
        self._rings.pop(machine.number, None)

    # -- what was promised

    def started(self, machine: Machine) -> None:
        """A daemon has read its disk: everything that was acknowledged must be there, and nothing else."""
        daemon = machine.daemon
        assert daemon is not None
        held = {ident: set(addresses) for ident, addresses in daemon.ipam.held().items()}
        promised = {ident: addresses for ident, addresses in machine.promised.items() if addresses}
        may_be_stale = machine.disk.may_have_stale_records
        # A disk with stale records may bring back released addresses, so only the promised holders count.
        compared = {ident: held.get(ident, set()) for ident in promised} if may_be_stale else held
        if compared != promised:
            before, after = _listed(promised), _listed(held)
            raise Promise.UNIQUE_ADDRESSES.broken(
                f"h{machine.number} acknowledged {before} and has {after} after its restart"
            )
        for ident, hostname, address in sorted(machine.named):
            if address not in daemon.names.lookup(hostname):
                raise Violation(f"h{machine.number} acknowledged the name {hostname} of {ident} and lost it")
        removed = set(daemon.names.containers()) - {ident for ident, _, _ in machine.named}
        if removed and not may_be_stale:
            raise Violation(f"h{machine.number} has names again that were removed: {sorted(removed)}")

    # -- logs

    def logged(self, machine: Machine, level: str, text: str) -> None:
        if level != "debug":
            self._log.add(machine.number, f"log {level}: {text}")
        if level == "error":
            self.errors.append(f"h{machine.number}: {text}")

    def closed_link(self, machine: Machine, reason: str) -> None:
        self._log.add(machine.number, f"closes a connection: {reason}")


def _overlaps(ranges: list[Range], other: list[Range]) -> Iterator[Range]:
    for piece in ranges:
        for another in other:
            shared = piece.clip(another)
            if shared.size > 0:
                yield shared


def _listed(held: dict[str, set[IPv4Interface]]) -> str:
    return ", ".join(f"{ident}: {sorted(map(str, held[ident]))}" for ident in sorted(held)) or "nothing"
