"""Hosts whose members' channels talk directly, without a mesh."""

from collections.abc import Iterable
from random import Random

from tulle.events import Save
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import HostKey
from tulle.membership.member_events import Event
from tulle.mesh.channel import Unicast
from tulle.mesh.peername import PeerName, format_name

SECRET = b"the first password"


class Lab:
    """Hosts by number. ``connected``: groups of hosts that hear each other."""

    def __init__(self, hosts: int, seed: int = 1) -> None:
        self.rng = Random(seed)
        self.now = Instant(100.0, 1e9)
        self.wrong: dict[int, float] = {}
        """By how many seconds the clock of a host is ahead."""
        self.seeds = {number: self.rng.randbytes(32) for number in range(1, hosts + 1)}
        self.records: dict[int, dict[tuple[str, str], bytes]] = {number: {} for number in self.seeds}
        self.hosts: dict[int, MembersChannel] = {}
        self.groups: list[set[int]] = [set(self.seeds)]
        self._told: dict[tuple[int, int], tuple[MembersChannel, list[bytes]]] = {}
        """What each host said last to each other one, to spare the time of saying it again."""
        self.events: dict[int, list[Event]] = {number: [] for number in self.seeds}
        for number in self.seeds:
            self.launch(number)

    def clock(self, number: int) -> Instant:
        """The time by the clock of a host."""
        return Instant(self.now.mono, self.now.wall + self.wrong.get(number, 0.0))

    def launch(
        self, number: int, password: bytes | None = SECRET, new_key: bool = False, joins: bool = False
    ) -> MembersChannel:
        """Start a host on what it has saved."""
        if new_key:
            self.seeds[number] = self.rng.randbytes(32)
            self.records[number] = {}
        me = ThisHost(
            HostKey.from_seed(self.seeds[number]), PeerName(number), f"h{number}", password, joins=joins
        )
        saved = [(kind, key, value) for (kind, key), value in self.records[number].items()]
        host = self.hosts[number] = MembersChannel(me, Random(self.rng.random()), saved)
        host.known_peers([PeerName(other) for other in self.seeds])
        mono, wall = self.clock(number)
        host.tick(Instant(mono, wall + number / 1000))  # the first host is the senior one
        return host

    def add(self, number: int, host: MembersChannel) -> None:
        """Add a host that was made elsewhere."""
        self.records[number], self.events[number], self.hosts[number] = {}, [], host
        self.groups = [set(self.hosts)]
        host.known_peers([PeerName(other) for other in self.hosts])

    def meet(self, one: int, other: int) -> bool:
        """Two hosts connect, as the handshake does it; whether they may."""
        a, b = self.hosts[one], self.hosts[other]
        for here, there, name in ((a, b, other), (b, a, one)):
            if there.gatekeeper.is_member(PeerName(name), here.own.public) or here.gatekeeper.is_revoked(
                there.own.public
            ):
                here.gatekeeper.receive_evidence(there.gatekeeper.evidence(here.own.public), there.own.public)
        if a.gatekeeper.refuses(PeerName(other), b.own.public) or b.gatekeeper.refuses(
            PeerName(one), a.own.public
        ):
            a.gatekeeper.receive_refusal(b.gatekeeper.revocation(a.own.public))
            b.gatekeeper.receive_refusal(a.gatekeeper.revocation(b.own.public))
            return False
        known = (
            a.gatekeeper.is_member(PeerName(other), b.own.public),
            b.gatekeeper.is_member(PeerName(one), a.own.public),
        )
        if not all(known):
            if a.gatekeeper.password != b.gatekeeper.password:
                return False
            a.gatekeeper.admit(PeerName(other), b.own.public)
            b.gatekeeper.admit(PeerName(one), a.own.public)
        return True

    def introduce(self) -> None:
        """Everybody joins through the first host."""
        for number in self.seeds:
            if number > 1:
                assert self.meet(1, number)
        self.settle()

    def settle(self, seconds: float = 8.0) -> None:
        """Let time pass while the hosts of each group talk."""
        for _ in range(int(seconds / 0.25)):
            self.now = Instant(self.now.mono + 0.25, self.now.wall + 0.25)
            for group in self.groups:
                self._talk(sorted(group))

    def _talk(self, group: list[int]) -> None:
        for number in group:
            self.hosts[number].tick(self.clock(number))
            self._save(number, self.hosts[number].collect(self.clock(number)))
        for number in group:
            host = self.hosts[number]
            waiting = list(host.outbox)
            host.outbox.clear()
            state = host.encode_all("weave", self.now)
            for other in group:
                if other != number and self.meet(number, other):
                    for item in waiting:
                        if isinstance(item, Unicast) and item.dst == other:
                            self.hosts[other].receive(
                                "weave", item.payload, PeerName(number), self.clock(other)
                            )
                    listener = self.hosts[other]
                    if self._told.get((number, other)) != (listener, state):
                        self._told[number, other] = listener, state
                        self.hear(other, state, number)

    def hear(self, number: int, payloads: Iterable[bytes], sender: int) -> None:
        """A host is told something."""
        for payload in payloads:
            self.hosts[number].merge("weave", payload, PeerName(sender), False, self.clock(number))
        self._save(number, self.hosts[number].collect(self.clock(number)))

    def _save(self, number: int, events: list[Event]) -> None:
        self.events[number] += events
        for event in events:
            if isinstance(event, Save):
                self.records[number].pop((event.kind, event.key), None)
                if event.value is not None:
                    self.records[number][event.kind, event.key] = event.value

    def members(self, number: int) -> set[int]:
        """Whom this host takes for members."""
        keys = {host.own.public: other for other, host in self.hosts.items()}
        return {keys[key] for key in self.hosts[number].view.present if key in keys}


def shake_hands(dialler: MembersChannel, name: int, acceptor: MembersChannel, other: int) -> bool:
    """A real handshake between two hosts; whether it went well."""
    ends = [
        HostKeySession(outbound, {"Name": format_name(PeerName(who))}, members.gatekeeper, bytes([who]) * 32)
        for outbound, who, members in ((True, name, dialler), (False, other, acceptor))
    ]
    waiting = [ends[1].start(), ends[0].start()]
    heard = 0
    while any(waiting):
        for number, end in enumerate(ends):
            data, waiting[number] = waiting[number], b""
            heard += len(end.receive(data))
            waiting[1 - number] += end.data_to_send()
    return heard == 2
