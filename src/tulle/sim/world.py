"""A simulated cluster: hosts, underlay and invariants.

``operations`` change it, and ``checks`` read it. Each host and the underlay have their own random generator,
derived from the seed.

One invariant is that no address has two holders. A host's addresses are *excused* from it after something
that tulle cannot make safe: a forced removal, or the loss of records from the host's disk.
"""

from collections import Counter
from dataclasses import replace
from functools import partial
from random import Random

from tulle.mesh.peername import PeerName
from tulle.sim.invariants import Invariants
from tulle.sim.machine import Machine
from tulle.sim.nat import Nat
from tulle.sim.network import Network
from tulle.sim.settings import Settings, host_of, name_of, outside_of
from tulle.sim.trace import EventLog, Line


class World:
    """The state of one run. Hosts are identified by their numbers, and the same ``seed`` repeats a run."""

    def __init__(self, settings: Settings, seed: str, logged: bool = False) -> None:
        self.settings = settings
        self.network = Network(settings.quality, Random(f"{seed}/network"))
        self.clock = self.network.clock
        self.log = EventLog(self.clock, logged)
        self.invariants = Invariants(settings, self.log)
        self.machines: dict[int, Machine] = {}
        self.routers: dict[int, Nat] = {}  # the NAT routers, by the number of their site
        self.seed = seed
        # What has happened so far, for the checks. Hosts are given by their numbers.
        self.convergence_times: list[float] = []
        self.revoked: set[int] = set()  # the revoked hosts, which need not converge
        self._old_password: set[int] = set()  # the hosts that missed a password change, having no host key
        self.first_targets: dict[int, list[str]] = {}  # the addresses that each host dialled at first
        self.traffic: dict[tuple[int, int], float] = {}
        """The pairs of hosts whose containers ping each other, and since when; see ``operations.Traffic``."""
        self.changes = 0
        """How often paths have changed, connections were reset, or daemons have started or stopped."""
        self.silently_restarted_at: dict[int, float] = {}
        """By host: when its router last restarted with the same address and ports, which UDP flows do not
        notice. The stress tests extend their deadlines after that."""
        self.resets: Counter[tuple[int, int]] = Counter()
        """How often the connections between two hosts were reset, by their ascending numbers."""
        for number, site in enumerate(settings.sites, 1):
            if site.kind is not None:
                self.routers[number] = Nat(site.kind, outside_of(number), site.lifetime, site.hairpin)
                for ip in self._addresses_of_site(number):
                    self.network.internet.put_behind(ip, self.routers[number])
        hosts_rng = Random(f"{seed}/hosts")
        for number in range(1, settings.hosts + 1):
            rng = Random(hosts_rng.getrandbits(64))
            machine = Machine(number, settings, self.network, rng, self.invariants)
            machine.targets = self.first_targets[number] = self._choose_targets(number, hosts_rng)
            self.machines[number] = machine
        self._by_ip = {ip: machine for machine in self.machines.values() for ip in machine.addresses}

    def _choose_targets(self, number: int, hosts_rng: Random) -> list[str]:
        settings = self.settings
        if settings.links:  # a sparse cluster: the previous host, and random earlier hosts
            earlier = range(1, number)
            # For host 1, the previous host is 0, which does not exist.
            chosen = {number - 1, *hosts_rng.sample(earlier, min(len(earlier), settings.links - 1))}
            return [settings.target(other) for other in sorted(chosen - {0})]
        last_dialled = settings.hosts if settings.targets is None else settings.targets
        return [settings.target(other) for other in range(1, last_dialled + 1) if other != number]

    def start(self, number: int, disk: str = "kept") -> None:
        """Start a daemon. ``disk`` is "kept", "lost" (empty, with a new peer ID), "wiped" (empty, with the
        same peer ID) or "old" (restored from a backup).
        """
        machine = self.machines[number]
        if machine.daemon is not None:
            return
        if disk in ("lost", "wiped"):
            machine.lose_disk(keep_name=disk == "wiped")
        elif disk == "old":
            machine.roll_back()
        if disk in ("wiped", "old"):  # the same peer ID without its state
            self.invariants.excuse_host(number)
        machine.start(partial(self._reaches_from, machine))
        self.paths_changed()

    def crash(self, number: int, power: bool) -> None:
        """Kill a daemon, or power off its machine."""
        self.machines[number].crash(power)
        self.paths_changed()

    def rmpeer(self, number: int, peer: int, force: bool) -> None:
        """A user on host ``number`` removes host ``peer``. Forcing that on a live host excuses duplicates."""
        machine = self.machines[number]
        if machine.daemon is None:
            return
        victim = self.machines[peer]
        if force and (victim.daemon is not None or victim.containers):
            self.invariants.excuse_host(peer)
        machine.rmpeer(name_of(peer), force)

    def reset(self, number: int, force: bool) -> None:
        """A user makes a host leave the cluster. Forcing that excuses duplicates of its addresses."""
        machine = self.machines[number]
        if force and machine.daemon is not None:
            self.invariants.excuse_host(number)
        machine.reset(force)

    def rotate(self, number: int, password: bytes) -> None:
        """An operator changes the password of all hosts."""
        was_done = self.machines[number].rotate(password)
        if was_done:
            self._old_password |= {*self.settings.keyless, *self.settings.weave_net}

    def revoke(self, number: int, victim: int, password: bytes) -> None:
        """An operator revokes a host. This is ignored if the operator's host is itself revoked."""
        was_done = self.machines[number].revoke(self.machines[victim], password)
        if was_done:
            if number not in self.revoked:
                self.revoked.add(victim)
            self._old_password |= {*self.settings.keyless, *self.settings.weave_net}

    def restart_router(self, site: int, new_address: bool, keeps_ports: bool) -> None:
        router = self.routers[site]
        router.forget_all(keeps_ports)
        if new_address:
            unused = site + router.restarts * len(self.settings.sites)  # a number that no router has had
            self.network.internet.readdress(router, outside_of(unused))
        elif keeps_ports:
            self.silently_restarted_at |= dict.fromkeys(self.settings.sites[site - 1].hosts, self.clock.mono)
        self.network.sever_translated(self._addresses_of_site(site))
        self.paths_changed()

    def readdress(self, number: int) -> None:
        """Give a host another IPv4 address. ``settings`` computes it from how often the host is listed in
        ``readdressed``.
        """
        machine = self.machines[number]
        self.settings = replace(self.settings, readdressed=(*self.settings.readdressed, number))
        for old, new in zip(machine.addresses, self.settings.addresses(number), strict=True):
            if old != new:
                self.network.readdress(old, new)
                self._by_ip[new] = self._by_ip.pop(old)
        machine.readdress(self.settings)
        self.paths_changed()

    def _addresses_of_site(self, site: int) -> set[str]:
        hosts = self.settings.sites[site - 1].hosts  # sites are numbered from 1
        return {ip for host in hosts for ip in self.settings.addresses(host, families="4")}

    def paths_changed(self) -> None:
        """A path has changed: retransmit data, and notify everything that checks paths."""
        self.changes += 1
        self.network.retransmit()
        self.network.watch()  # starts or stops the timeouts of connections
        for machine in self.machines.values():
            if machine.daemon is not None:
                machine.daemon.paths_changed()

    def _reaches_from(self, machine: Machine, local_ip: str, remote_ip: str) -> bool:
        """Like ``reaches``, for addresses as the daemon on ``machine`` knows them.

        Sites behind NAT may have the same subnet, so the simulator appends the site to their addresses, as in
        "192.168.1.2@3". ``locate`` adds that suffix to the addresses in the machine's own site.
        """
        locate = partial(self.network.internet.locate, machine.addresses[0])
        return self.reaches(locate(local_ip), locate(remote_ip))

    def reaches(self, first: str, other: str) -> bool:
        """Whether frames pass between two hosts, in both directions."""
        far = self._by_ip.get(other)
        both = self.network.tunnels_pass(first, other) and self.network.tunnels_pass(other, first)
        return far is not None and far.powered and both

    def connects(self, first: int, other: int) -> bool:
        """Whether two hosts can connect to each other."""
        network = self.network
        return any(
            network.internet.may_link(*path) and network.paths.allows_streams(*path)
            for path in self.settings.paths(first, other)
        )

    def reset_divided(self) -> None:
        """Repair what only an operator can repair, and start all missing daemons.

        If groups of hosts have bootstrapped IPAM separately, wipe all but the largest group. Also wipe the
        hosts that have left without a confirmation.
        """
        groups: dict[tuple[PeerName, ...], list[Machine]] = {}
        for machine in self.running():
            assert machine.daemon is not None
            if seeds := machine.daemon.ipam.ring.seeds:  # the hosts that shared the range at its bootstrap
                groups.setdefault(seeds, []).append(machine)
        minorities = [machine for group in sorted(groups.values(), key=len)[:-1] for machine in group]
        for machine in self.machines.values():
            if machine in minorities or machine.reset_unconfirmed:
                machine.wipe()
            self.start(machine.number)

    def _are_peers(self, machine: Machine, other: Machine) -> bool:
        """Whether two hosts can connect, and accept each other."""
        share_password = (machine.number in self._old_password) == (other.number in self._old_password)
        return share_password and self.connects(machine.number, other.number)

    def lost_owners(self) -> list[PeerName]:
        """Owners of ranges whose peer IDs no host has any more, because a disk was lost."""
        owners = {
            owner for machine in self.running() if machine.daemon for owner in machine.daemon.ipam.ring.owners
        }
        return sorted(owners - {machine.name for machine in self.machines.values()})

    def states(self) -> list[Line]:
        """Log lines with the current state of every host, for a failure report."""
        return [line for machine in self.machines.values() for line in _state_of(self.clock.mono, machine)]

    def running(self) -> list[Machine]:
        return [machine for machine in self.machines.values() if machine.daemon is not None]

    def components(self) -> list[list[Machine]]:
        """Groups of running machines that can reach each other, directly or over relays."""
        rest = {machine.number: machine for machine in self.running() if machine.number not in self.revoked}
        groups: list[list[Machine]] = []
        while rest:
            _, first = rest.popitem()
            component, frontier = [first], [first]
            while frontier:
                here = frontier.pop()
                near = [machine for machine in rest.values() if self._are_peers(here, machine)]
                for neighbour in near:
                    del rest[neighbour.number]
                component += near
                frontier += near
            groups.append(sorted(component, key=lambda machine: machine.number))
        return groups[::-1]


def _state_of(now: float, machine: Machine) -> list[Line]:
    daemon = machine.daemon
    if daemon is None:
        return [Line(now, machine.number, "has no daemon" if machine.powered else "is off")]
    mesh, ring = daemon.node.mesh, daemon.ipam.ring
    peers = ", ".join(sorted(f"h{host_of(name)}" for name in mesh.peers() if name != machine.name))
    frames = ", ".join(sorted(f"h{host_of(name)}" for name in mesh.routes.unicast))
    owners = "; ".join(
        f"h{host_of(owner)} {', '.join(map(str, ring.owned_ranges(owner)))}" for owner in sorted(ring.owners)
    )
    held = ", ".join(
        f"{who} {address.ip}" for who, own in sorted(daemon.ipam.held().items()) for address in own
    )
    waiting = ", ".join(f"{asked.what} {asked.ident}" for asked in machine.waiting.values())
    texts = (
        f"knows {peers or 'nobody'}; frames pass to {frames or 'nobody'}",
        f"ring: {owners or 'none'}",
        f"holds {held or 'nothing'}; waits for {waiting or 'nothing'}",
    )
    return [Line(now, machine.number, text) for text in texts]
