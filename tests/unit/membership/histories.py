"""Random histories of an honest cluster, in which all members receive each statement."""

from collections.abc import Iterable
from random import Random

from tulle.events import Save
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.host_key import HostKey
from tulle.membership.statement import Statement, decode, encode
from tulle.mesh.peername import PeerName

HOUR = 3600.0


class History:
    """Hosts join, leave, return and are revoked. ``hosts`` is in order of seniority."""

    def __init__(self, seed: str) -> None:
        self.rng = Random(seed)
        self.now = Instant(100.0, 1e9)
        self.hosts: list[MembersChannel] = []
        self.records: dict[bytes, dict[tuple[str, str], bytes | None]] = {}
        self._readmitted: list[MembersChannel] = []
        self.members = [self._new_host()]
        self.owner = HostKey(self.rng.randbytes(32))
        self.members[0].commands.set_owner(self.owner.public)
        self.gossip(self.members)
        self.join()
        self.join()
        steps = (*[self.join] * 5, self.revoke_any, self.revoke_any, self.remove, self.readmit, self.lease)
        for step in self.rng.choices(steps, k=self.rng.randrange(2, 9)):
            step()

    def name(self, host: MembersChannel) -> PeerName:
        return PeerName(self.hosts.index(host) + 1)

    def join(self) -> None:
        self._connect(self._new_host())

    def readmit(self) -> None:
        """A removed or excluded host returns."""
        absent = [host for host in self.hosts if host not in self.members]
        if absent := [host for host in absent if not self.members[0].gatekeeper.is_revoked(host.own.public)]:
            self._readmitted.append(host := self.rng.choice(absent))
            self._connect(host)

    def remove(self) -> None:
        if len(self.members) > 3:
            remover, removed = self.rng.sample(self.members, 2)
            remover.commands.remove(self.name(removed))
            self.spread(remover)

    def lease(self) -> None:
        """An ephemeral host joins."""
        sponsor, name = self.rng.choice(self.members), PeerName(self.rng.randrange(1000, 1 << 40))
        token = sponsor.commands.invite(3600, self.now, reusable=True, lease=30)
        sponsor.gatekeeper.admit(name, self.rng.randbytes(32), token.proof.public)
        self.spread(sponsor)

    def revoke_any(self) -> None:
        if len(self.members) > 3:
            revoker, revoked = self.rng.sample(self.members, 2)
            self.revoke(revoker, revoked)
            self.spread(revoker)
        while len(self.members) < 3:
            self.join()

    def revoke(self, revoker: MembersChannel, revoked: MembersChannel) -> None:
        """With the owner key if the revoker is junior or was admitted again, as the manual says."""
        is_junior = self.name(revoker) > self.name(revoked)
        owner = self.owner if is_junior or revoker in self._readmitted else None
        since = self.now.wall + self.rng.choice((HOUR, HOUR, -1.5 * HOUR))
        revoker.commands.revoke(revoked.own.public, self.rng.randbytes(8).hex().encode(), since, owner)

    def spread(self, source: MembersChannel) -> None:
        """The hosts that remain members receive the statements of this host."""
        self.members = [host for host in self.hosts if host.own.public in source.view.present]
        self.gossip([source])

    def gossip(self, sources: Iterable[MembersChannel]) -> None:
        self.now = self.now.later(1)
        statements = []
        for source in sources:
            source.tick(self.now)
            statements += statements_of(source)
        for host in self.members:
            self.deliver(host, statements)

    def deliver(self, host: MembersChannel, statements: Iterable[Statement]) -> None:
        for payload in encode(statements):
            host.merge("weave", payload, PeerName(1), False, self.now)
        saves = (event for event in host.collect(self.now) if isinstance(event, Save))
        self.records[host.own.public] |= {(save.kind, save.key): save.value for save in saves}

    def _new_host(self) -> MembersChannel:
        self.now = self.now.later(HOUR)
        key, number = HostKey(self.rng.randbytes(32)), len(self.hosts) + 1
        me = ThisHost(key, PeerName(number), f"h{number}", b"password")
        self.hosts.append(host := MembersChannel(me, Random(self.rng.random())))
        self.records[key.public] = {}
        host.tick(self.now)
        return host

    def _connect(self, new: MembersChannel) -> None:
        member = self.rng.choice((self.members[-1], self.rng.choice(self.members)))  # favours long chains
        member.tick(self.now)
        member.gatekeeper.admit(self.name(new), new.own.public)
        new.gatekeeper.admit(self.name(member), member.own.public)
        self.members = [host for host in self.hosts if host is new or host in self.members]
        self.gossip([member, new])
        self.deliver(
            new, statements_of(member)
        )  # it has learned the owner key, and now accepts its statements


def statements_of(host: MembersChannel) -> list[Statement]:
    payloads = host.encode_all("weave", Instant(0.0, 0.0))
    return [statement for payload in payloads for statement in decode(payload)]
