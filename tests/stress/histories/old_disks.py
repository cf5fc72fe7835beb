"""Gives a cluster the disks that it has after years, in each month of which its oldest host was replaced.

Only allocators and members channels run, and they exchange messages directly, so five years take seconds.
"""

import math
from ipaddress import IPv4Network
from itertools import count
from random import Random

from tulle.events import Save
from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import Consensus, IpamConfig, Observer
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.host_key import HostKey
from tulle.mesh.channel import Unicast
from tulle.mesh.peername import PeerName
from tulle.networks.address_choice import reserve_of
from tulle.sim.disk import Disk
from tulle.sim.settings import host_of, name_of
from tulle.sim.world import World

MONTH = 30 * 86_400.0
_FORMER_NUMBERS = range(1000, 10_000)
_DIALECT, _CONTAINER = "weave", "resident"


def age_disks(world: World, replacements: int) -> None:
    """Fill the disks of a world that has not started. Its hosts are the last that have joined."""
    rng = Random(f"{world.seed}/past")
    machines = rng.sample(list(world.machines.values()), len(world.machines))
    arrivals = [(name_of(number), Disk()) for number in rng.sample(_FORMER_NUMBERS, replacements)]
    arrivals += [(machine.name, machine.disk) for machine in machines]
    founded = Instant(0.0, world.clock.now.wall - (len(arrivals) + 1) * MONTH)
    past = _Past(world.settings.universe, world.settings.password, founded, rng)
    for name, disk in arrivals:
        if len(past.hosts) == len(machines):
            past.retire_oldest()
        past.join(name, disk)
    for host in past.hosts:
        host.ipam.release(_CONTAINER, None, past.now)
    past.wait(0)
    for machine in machines:
        machine.password = past.password


class _Host:
    def __init__(self, config: IpamConfig, disk: Disk, password: bytes | None, rng: Random) -> None:
        self.name, self.nickname, self._disk = config.peer, f"h{host_of(config.peer)}", disk
        self.ipam = Allocator(config, rng)
        self.members: MembersChannel | None = None
        self.channels: dict[str, Allocator | MembersChannel] = {self.ipam.name: self.ipam}
        if password is not None:
            key, joins = HostKey.from_seed(disk.host_key(rng)), isinstance(config.bootstrap, Observer)
            self.members = MembersChannel(ThisHost(key, self.name, self.nickname, password, joins=joins), rng)
            self.channels[self.members.name] = self.members

    def save(self, now: Instant) -> None:
        events = [*self.ipam.collect(), *(self.members.collect(now) if self.members else ())]
        self._disk.commit([event for event in events if isinstance(event, Save)])
        self.ipam.written()


class _Past:
    """``hosts``: the oldest first."""

    def __init__(self, universe: IPv4Network, password: bytes | None, now: Instant, rng: Random) -> None:
        self.hosts: list[_Host] = []
        self.password, self.now = password, now
        self._universe, self._rng, self._tickets = universe, rng, count(1)

    def join(self, name: PeerName, disk: Disk) -> None:
        """A host joins and starts a container, and a month passes."""
        universe, bootstrap = self._universe, Observer() if self.hosts else Consensus(1)
        config = IpamConfig(name, name, universe, universe, bootstrap, reserve_of(universe))
        new = _Host(config, disk, self.password, self._rng)
        for channel in new.channels.values():
            channel.tick(self.now)
        if self.hosts:
            self._introduce(new, self._rng.choice(self.hosts))
        self.hosts.append(new)
        self._hosts_changed()
        self.wait(1, 10)
        new.ipam.allocate(next(self._tickets), _CONTAINER, universe, self.now)
        self.wait(1, 60, 3600, MONTH)

    def retire_oldest(self) -> None:
        """It leaves, or is lost and removed, or is revoked. Some removals come with a new password."""
        oldest, operator = self.hosts[0], self._rng.choice(self.hosts[1:])
        (fate,) = self._rng.choices(("leaves", "removed", "rotation", "revoked"), (6, 2, 1, 1))
        if fate == "leaves":
            oldest.ipam.leave(next(self._tickets), self.now)
            if oldest.members is not None:
                oldest.members.commands.leave()
            self.wait(0)
        self.hosts.remove(oldest)
        self._hosts_changed()
        if fate == "leaves":
            return
        operator.ipam.takeovers.start(next(self._tickets), oldest.name, force=True, now=self.now)
        if operator.members is not None and oldest.members is not None:
            if fate == "revoked":
                operator.members.commands.revoke(
                    oldest.members.own.public, self._rng.randbytes(16), since=math.inf
                )
            else:
                operator.members.commands.remove(oldest.name)
            if fate == "rotation":
                operator.members.commands.rotate(self._rng.randbytes(16))
            self.password = operator.members.gatekeeper.password
        self.wait(0, 60)

    def wait(self, *pauses: float) -> None:
        """After each pause, run the timers and deliver all messages."""
        for seconds in pauses:
            self.now = self.now.later(seconds)
            for host in self.hosts:
                for channel in host.channels.values():
                    channel.tick(self.now)
            while sum(map(self._transmit, self.hosts)):
                pass

    def _introduce(self, new: _Host, old: _Host) -> None:
        if new.members is not None and old.members is not None:
            new.members.gatekeeper.admit(old.name, old.members.own.public)
            old.members.gatekeeper.admit(new.name, new.members.own.public)
        self._transmit(old)
        for name, channel in old.channels.items():
            for payload in channel.encode_all(_DIALECT, self.now):
                new.channels[name].merge(_DIALECT, payload, old.name, False, self.now)

    def _hosts_changed(self) -> None:
        nicknames = {host.name: host.nickname for host in self.hosts}
        for host in self.hosts:
            host.ipam.peers_changed(frozenset(nicknames), nicknames, self.now, frozenset(nicknames))
            if host.members is not None:
                host.members.known_peers(nicknames)

    def _transmit(self, sender: _Host) -> int:
        """Returns the number of messages."""
        sender.save(self.now)
        sent = 0
        for name, channel in sender.channels.items():
            receivers = {host.name: host.channels[name] for host in self.hosts if host is not sender}
            messages, channel.outbox[:] = list(channel.outbox), []
            sent += len(messages)
            for message in messages:
                if not isinstance(message, Unicast):
                    for payload in channel.encode_some(_DIALECT, message.keys, self.now):
                        for receiver in receivers.values():
                            receiver.merge(_DIALECT, payload, sender.name, True, self.now)
                elif message.dst in receivers:
                    receivers[message.dst].receive(_DIALECT, message.payload, sender.name, self.now)
        return sent
