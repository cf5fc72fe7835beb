"""An attacker that has the key and the disk of a member, and sends arbitrary statements.

It makes keys, statements, join tokens and revocations, joins where it can, takes names, and cuts links. An
administrator revokes the compromised host, then any that is unknown in ``status members`` or has revoked
others. After that the hosts must agree on the members, and the opponent must know no password that was made
since.

Only members' channels and real handshakes are simulated, without a mesh, so thousands of seeds run quickly.
``node_opponent`` attacks whole nodes.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import is_
from random import Random

from tulle.errors import BadMessage, UserError
from tulle.events import Save
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.gatekeeper import Gatekeeper
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import HostKey
from tulle.membership.member_events import FormerMembers
from tulle.membership.members import View
from tulle.membership.password_encryption import Passwords
from tulle.membership.statement import (
    ADMISSION,
    HOST,
    INVITATION,
    MAX_VERSION,
    PASSWORD,
    REMOVAL,
    REVOCATION,
    Statement,
    decode,
    encode,
    sign,
)
from tulle.membership.statement_contents import (
    MAX_REMOVALS,
    Admission,
    Host,
    Offer,
    Removal,
    Revocation,
    marks,
    write,
)
from tulle.mesh.channel import Unicast
from tulle.mesh.peername import PeerName, format_name

FIRST_PASSWORD = b"the first password"
STEP = 1.0
"""Seconds between two rounds of messages."""
MAX_TRIES = 6


class ThiefGatekeeper(Gatekeeper):
    """Talks to everybody, and tries all passwords that it has heard of."""

    known_passwords: list[bytes]
    rng: Random

    def refuses(self, name: PeerName, key: bytes) -> str:
        return ""

    def is_revoked(self, key: bytes) -> bool:
        return False

    def is_member(self, name: PeerName, key: bytes) -> bool:
        return self.rng.random() < 0.7

    def password_for(self, name: PeerName, key: bytes) -> bytes:
        return self.rng.choice(self.known_passwords)


class Thief(MembersChannel):
    """``dice`` decides what its gatekeeper does."""

    def __init__(self, me: ThisHost, rng: Random, saved: list[tuple[str, str, bytes]], dice: Random) -> None:
        super().__init__(me, rng, saved)
        self.known_passwords = [FIRST_PASSWORD, *filter(None, [self.gatekeeper.changed_password])]
        self.gatekeeper.__class__ = ThiefGatekeeper  # the channel's other parts refer to this object
        assert isinstance(self.gatekeeper, ThiefGatekeeper)
        self.gatekeeper.rng, self.gatekeeper.known_passwords = dice, self.known_passwords


@dataclass
class Machine:
    """A host with its key and disk. ``linked``: the numbers of those to which it is connected."""

    number: int
    key: HostKey
    name: PeerName
    members: MembersChannel
    disk: dict[tuple[str, str], bytes] = field(default_factory=dict)
    linked: set[int] = field(default_factory=set)
    is_stolen: bool = False
    former_members: frozenset[PeerName] = frozenset()


class Duel:
    """One run. ``with_owner_key``: the first host is compromised, and the owner key revokes it."""

    def __init__(self, seed: int, with_owner_key: bool = False, hosts: int = 5) -> None:
        self.rng = Random(f"opponent/{seed}/{with_owner_key}")
        self.now = Instant(100.0, 1e9)
        self.machines: dict[int, Machine] = {}
        self.sides: dict[int, int] = {}
        """In which part of the network each host is."""
        self.owner = HostKey(self.rng.randbytes(32)) if with_owner_key else None
        self.tries: dict[tuple[int, int], tuple[tuple[View, View], int]] = {}
        """How often two hosts have tried to connect with what they know."""
        self.is_busy = True
        """Whether something has happened in the last round."""
        self.told: dict[tuple[int, int], tuple[MembersChannel, list[bytes]]] = {}
        """What each host said last to another one, to spare the time of saying it again."""
        self.heard: dict[tuple[object, ...], Statement] = {}
        """All statements that the opponent knows."""
        for number in range(1, hosts + 1):
            self.join(number)
        if self.owner is not None:
            self.machines[1].members.commands.set_owner(self.owner.public)
        self.run(5)
        self.now = Instant(self.now.mono + 1000, self.now.wall + 1000)
        self.run(3)
        stolen = 1 if with_owner_key else self.rng.randrange(2, hosts + 1)
        self.theft = self.now.wall
        self.steal(stolen)

    @property
    def honest(self) -> list[Machine]:
        return [one for one in self.machines.values() if not one.is_stolen]

    @property
    def stolen(self) -> list[Machine]:
        return [one for one in self.machines.values() if one.is_stolen]

    # -- hosts ---------------------------------------------------------------------------------------------

    def join(self, number: int) -> None:
        """Add a host that knows the first password."""
        key = HostKey(self.rng.randbytes(32))
        me = ThisHost(key, PeerName(number), f"h{number}", FIRST_PASSWORD)
        machine = Machine(number, key, PeerName(number), MembersChannel(me, Random(self.rng.random())))
        self.machines[number] = machine
        self.sides[number] = 0
        self.run(1)

    def restart(self, machine: Machine, password: bytes | None = None) -> None:
        """Start a host on what is on its disk."""
        me = ThisHost(machine.key, machine.name, f"h{machine.number}", password or FIRST_PASSWORD)
        saved = [(kind, key, value) for (kind, key), value in machine.disk.items()]
        machine.members, machine.former_members = (
            MembersChannel(me, Random(self.rng.random()), saved),
            frozenset(),
        )
        self._cut(machine)

    def steal(self, number: int, name: int | None = None) -> None:
        """The opponent takes over a host with its key and disk, or brings a machine of its own."""
        if number in self.machines:
            machine = self.machines[number]
            machine.is_stolen = True
        else:
            key = HostKey(self.rng.randbytes(32))
            own = PeerName(number if name is None else name)
            machine = Machine(number, key, own, self.machines[1].members, is_stolen=True)
            self.machines[number] = machine
            self.sides[number] = self.rng.choice((0, 1))
        me = ThisHost(machine.key, machine.name, f"h{number}", FIRST_PASSWORD)
        saved = [(kind, key, value) for (kind, key), value in machine.disk.items()]
        machine.members = Thief(me, Random(self.rng.random()), saved, self.rng)
        self._cut(machine)

    def _cut(self, machine: Machine) -> None:
        for other in [*machine.linked]:
            self._unlink(machine, self.machines[other])

    def _unlink(self, machine: Machine, other: Machine) -> None:
        machine.linked.discard(other.number)
        other.linked.discard(machine.number)
        for pair in ((machine.number, other.number), (other.number, machine.number)):
            self.told.pop(pair, None)

    # -- the network ---------------------------------------------------------------------------------------

    def run(self, rounds: int) -> None:
        """Let the hosts connect and talk. If nothing happens, time passes until something is due."""
        end = self.now.mono + rounds * STEP
        while self.now.mono < end:
            due = self.now.mono
            if not self.is_busy:
                due = min(end - STEP, *(one.members.next_deadline() for one in self.machines.values()))
            pause = max(due - self.now.mono, 0) + STEP
            self.now, self.is_busy = Instant(self.now.mono + pause, self.now.wall + pause), False
            for machine in list(self.machines.values()):
                self._connect(machine)
            for machine in list(self.machines.values()):
                machine.members.known_peers(
                    [self.machines[one].name for one in (*machine.linked, machine.number)]
                )
                machine.members.tick(self.now)
                self._save(machine)
                self._talk(machine)

    def _connect(self, machine: Machine) -> None:
        for other in self.machines.values():
            apart = self.sides[machine.number] != self.sides[other.number]
            if other.number in machine.linked:
                if apart:
                    self._unlink(machine, other)
            elif not apart and other.number > machine.number and self._tries(machine, other):
                self.is_busy = True
                met = _shake_hands(machine, other, self.rng)
                if met:
                    machine.linked.add(other.number)
                    other.linked.add(machine.number)

    def _tries(self, one: Machine, other: Machine) -> bool:
        """Hosts that were refused several times try again when one of them has heard news."""
        pair, known = (one.number, other.number), (one.members.view, other.members.view)
        before, tries = self.tries.get(pair, (known, 0))
        tries = tries + 1 if all(map(is_, before, known, strict=True)) else 1
        self.tries[pair] = known, tries
        return tries <= MAX_TRIES and not (one.is_stolen and other.is_stolen)

    def _talk(self, machine: Machine) -> None:
        waiting = list(machine.members.outbox)
        machine.members.outbox.clear()
        payloads = machine.members.encode_all("weave", self.now)
        for number in sorted(machine.linked):
            other = self.machines[number]
            if self.told.get((machine.number, number)) != (other.members, payloads):
                self.is_busy = True
                self.told[machine.number, number] = other.members, payloads
                self._tell(other, payloads, machine)
            for item in waiting:
                if isinstance(item, Unicast) and item.dst == other.name:
                    other.members.receive("weave", item.payload, machine.name, self.now)

    def _tell(self, other: Machine, payloads: Iterable[bytes], sender: Machine) -> None:
        for payload in payloads:
            if other.is_stolen:
                self.heard |= {one.id: one for one in decode(payload)}
            other.members.merge("weave", payload, sender.name, False, self.now)
        self._save(other)

    def _save(self, machine: Machine) -> None:
        for event in machine.members.collect(self.now):
            if isinstance(event, FormerMembers) and not machine.is_stolen:
                for number in [*machine.linked]:
                    if self.machines[number].name in event.names - machine.former_members:
                        self._unlink(machine, self.machines[number])
                machine.former_members = event.names
            if isinstance(event, Save):
                machine.disk.pop((event.kind, event.key), None)
                if event.value is not None:
                    machine.disk[event.kind, event.key] = event.value
        if isinstance(machine.members, Thief):
            password = machine.members.gatekeeper.changed_password
            for one in self.stolen:
                if (
                    password
                    and isinstance(one.members, Thief)
                    and password not in one.members.known_passwords
                ):
                    one.members.known_passwords.append(password)

    # -- the opponent --------------------------------------------------------------------------------------

    def attack(self) -> None:
        """One random move."""
        rng = self.rng
        move = rng.choice(
            (self._speak, self._speak, self._speak, self._bring_machine, self._divide, self._wait)
        )
        move()
        self.run(rng.randrange(3))

    def _wait(self) -> None:
        self.run(self.rng.randrange(5))

    def _divide(self) -> None:
        """Cut links, or repair them; and a host restarts."""
        for number in self.machines:
            self.sides[number] = self.rng.choice((0, 0, 1))
        self.restart(self.rng.choice(self.honest))

    def _bring_machine(self) -> None:
        if len(self.stolen) < 4:
            number = max(self.machines) + 1
            self.steal(number, self.rng.choice((None, 1, 2, 3)))

    def _speak(self) -> None:
        """Tell some host new statements, signed with a key of the opponent."""
        rng = self.rng
        speaker = rng.choice(self.stolen)
        said = [self._statement(rng.choice(self.stolen).key) for _ in range(rng.randrange(1, 6))]
        listeners = [self.machines[one] for one in speaker.linked if not self.machines[one].is_stolen]
        if listeners:
            known = [one for one in self.heard.values() if rng.random() < 0.9]
            self._tell(rng.choice(listeners), encode([*known, *said]), speaker)
        self.heard |= {one.id: one for one in said}

    def _statement(self, key: HostKey) -> Statement:
        """Any statement, with values that may be of use."""
        rng = self.rng
        victim = rng.choice(list(self.machines.values()))
        everybody = [one.key.public for one in self.machines.values()]
        some = marks(rng.sample(everybody, rng.randrange(len(everybody) + 1)))
        knew = rng.choice((b"", self.machines[1].members.view.sets.knew, some))
        version = rng.choice((1, 5, int(self.now.wall), MAX_VERSION))
        at = rng.choice((0, 1, int(self.now.wall), 1 << 40))
        name = int(victim.name)
        values = {"joined": b"1", "owner": key.public}
        match rng.choice((ADMISSION, ADMISSION, REVOCATION, REVOCATION, REMOVAL, HOST, INVITATION, PASSWORD)):
            case 2:
                content = Admission(
                    name, some, b"", knew, at, rng.choice((0, 1, MAX_REMOVALS)), rng.choice(everybody)
                )
                return sign(key, ADMISSION, victim.key.public, version, write(content))
            case 3:
                stay = marks(one.key.public for one in self.stolen) if rng.random() < 0.5 else some
                revocation = Revocation(name, "x", stay, knew)
                return sign(key, REVOCATION, victim.key.public, version, write(revocation))
            case 6:
                removal = Removal(MAX_VERSION, rng.choice((0, 1, MAX_REMOVALS)))
                return sign(key, REMOVAL, victim.key.public, version, write(removal))
            case 1:
                return sign(key, HOST, b"", version, write(Host(name, "x", b"", False, values)))
            case 5:
                proof = HostKey(b"opponent".ljust(32)).public
                return sign(key, INVITATION, b"\0", version, write(Offer(proof, 3600, some, knew, 1 << 40)))
        passwords = Passwords(key, rng)
        return passwords.make(b"of the opponent", version, everybody, self.machines[1].members.view.sets)

    # -- the administrator ---------------------------------------------------------------------------------

    def defend(self) -> None:
        """On the first honest host, revoke the compromised host, then unknown hosts and revokers.

        Some of these have left, and what they revoked may count only after an accomplice is revoked.
        """
        operator = self.honest[0]
        for attempt in range(8):
            if attempt == 4:  # the opponent may have cut off the administrator
                self.sides = dict.fromkeys(self.sides, 0)
            view = operator.members.view
            suspects = view.present | {one.by for one in view.sets.in_force}
            strangers = [one for one in self.stolen if one.key.public in suspects]
            if attempt and not strangers and not operator.members.gatekeeper.problem:
                break
            for stranger in strangers if attempt else self.stolen:
                self._revoke(operator, stranger)
            self.run(3)
        self.sides = dict.fromkeys(self.sides, 0)
        self.run(30)
        for machine in self.honest:  # who was excluded is launched again with the new password
            if machine.key.public not in operator.members.view.present:
                self.restart(machine, operator.members.gatekeeper.password)
        self.run(30)

    def _revoke(self, operator: Machine, stranger: Machine) -> None:
        try:
            password = self.rng.randbytes(12).hex().encode()
            operator.members.commands.revoke(stranger.key.public, password, self.theft, self.owner)
        except UserError:
            return

    def fault(self) -> str:
        """What is wrong now; "" if nothing is."""
        right = {one.key.public for one in self.honest}
        for machine in self.honest:
            found = machine.members.view.present
            if found != right:
                extra = [one.number for one in self.machines.values() if one.key.public in found - right]
                missing = [one.number for one in self.honest if one.key.public not in found]
                return f"h{machine.number} counts {extra or 'nobody'} and lacks {missing or 'nobody'}"
        passwords = {one.members.gatekeeper.password for one in self.honest}
        if len(passwords) > 1:
            return "the hosts have different passwords"
        view = self.honest[0].members.view
        for one in self.stolen:
            if view.password and Passwords(one.key, self.rng).read(view.password[1]) is not None:
                return f"h{one.number} can read the password"
            if isinstance(one.members, Thief) and passwords & {*one.members.known_passwords}:
                return f"h{one.number} knows the password"
        return ""


def duel(seed: int, with_owner_key: bool = False) -> str:
    """Play one run. Returns what is wrong in the end; "" if nothing is."""
    game = Duel(seed, with_owner_key)
    for _ in range(game.rng.randrange(8)):
        game.attack()
    game.defend()
    if fault := game.fault():
        return f"after the revocation: {fault}"
    for _ in range(6):
        game.attack()
    for number in game.machines:
        game.sides[number] = 0
    game.run(30)
    return game.fault()


def _shake_hands(dialler: Machine, acceptor: Machine, rng: Random) -> bool:
    """A real handshake; whether both ends accept each other."""
    ends = [
        HostKeySession(outbound, {"Name": format_name(one.name)}, one.members.gatekeeper, rng.randbytes(32))
        for outbound, one in ((True, dialler), (False, acceptor))
    ]
    waiting = [ends[1].start(), ends[0].start()]
    heard = 0
    while any(waiting):
        for number, end in enumerate(ends):
            data, waiting[number] = waiting[number], b""
            try:
                heard += len(end.receive(data))
            except BadMessage:
                ends[1 - number].data_to_send()
                _deliver_refusal(end, ends[1 - number])
                return False
            waiting[1 - number] += end.data_to_send()
    return heard == 2


def _deliver_refusal(end: HostKeySession, other: HostKeySession) -> None:
    """The last message says why."""
    try:
        other.receive(end.data_to_send())
    except BadMessage:
        return
