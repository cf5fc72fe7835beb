"""A compromised host in a simulated cluster of real ``Node``s, before and after its revocation.

``opponent`` attacks the rules of membership, without a mesh. This opponent attacks what must follow from
them. It lies about itself, holds spare connections, repeats old messages, and ignores its revocation. The
invariants:

- 60 s after the revocation has reached a host, nothing of the opponent carries frames or gossip there.
- A repeated message ends no working path between other hosts.
"""

import math
from collections.abc import Iterator
from dataclasses import replace
from itertools import permutations
from random import Random
from typing import Any

import msgspec

from tulle.datapath.wireguard import inside_address
from tulle.instant import Instant
from tulle.membership.host_key import HostKey
from tulle.mesh.channel import NO_KEYS, Merged
from tulle.mesh.links.connection import Link
from tulle.mesh.mesh_events import Address, LinkId
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import BroadcastMessage, GossipMessage, UnicastMessage
from tulle.node.nat_traversal.agreement import public_key
from tulle.node.node import Node
from tulle.node.wireguard_keys import private_key
from tulle.sim.forwarding_walk import Walk, uses_sleeve
from tulle.sim.machine import Machine
from tulle.sim.nat import Kind
from tulle.sim.settings import PORT, Settings, Site, host_of, name_of
from tulle.sim.world import World

OPPONENT, OPERATOR = 1, 2
"""The opponent has the lowest peer ID, so it is the preferred relay between hosts 3 and 4, behind NAT."""
DEADLINE = 60.0
_SETTLE = 20.0
_STEP = 0.5
_LEASE = 300

Recorded = GossipMessage | BroadcastMessage | UnicastMessage


def node(machine: Machine) -> Node:
    assert machine.daemon is not None
    return machine.daemon.node


class NodeDuel:
    """One run. ``nat``: the routers of hosts 3 and 4. ``is_hidden``: the opponent is behind NAT too."""

    def __init__(self, seed: int, nat: Kind, wireguard: bool, is_hidden: bool, is_ephemeral: bool) -> None:
        self.rng = Random(f"node opponent/{seed}")
        sites = [Site((3,), nat), Site((4,), nat), *[Site((OPPONENT,), nat)] * is_hidden]
        settings = Settings(
            hosts=4, password=b"secret", frames=True, sleeve=True, wireguard=wireguard, sites=tuple(sites)
        )
        self.world = World(settings, f"node opponent/{seed}")
        self.world.invariants.excuse = "the opponent changes its peer ID"
        self.opponent, *self.honest = self.world.machines.values()
        self.operator = self.honest[0]
        self.is_ephemeral = is_ephemeral
        self.moves: list[str] = []
        self._recorded: dict[Recorded, None] = {}
        self._lies: dict[str, Any] = {}
        self._holds_spares = self._is_deaf = False
        for machine in self.world.machines.values():
            machine.targets = [settings.target(OPERATOR)] * (machine is not self.operator)
        self._start(OPERATOR)
        self.run(1)
        if is_ephemeral:
            members = node(self.operator).members
            self.opponent.invitation = members.commands.invite(3600, self.world.clock.now, True, _LEASE)
            self.operator.call(lambda: None)
        self._start_opponent()
        self.key = HostKey.from_seed(self.opponent.host_key()).public
        for machine in self.honest[1:]:
            self.run(1)
            self._start(machine.number)
        self.run(_SETTLE)

    def run(self, seconds: float) -> None:
        """Let time pass, while the containers of all hosts ping each other."""
        clock = self.world.clock
        for _ in range(math.ceil(seconds / _STEP)):
            for source, target in ((self.honest[1], self.honest[2]), (self.opponent, self.honest[1])):
                if (short_id := target.kernel.tables.self_id) is not None:
                    source.kernel.ping(short_id)
            if self._holds_spares and self.opponent.daemon is not None and self.rng.random() < 0.3:
                self.world.network.dial(self.opponent.daemon, (self.operator.addresses[0], PORT))
            clock.run_until(clock.mono + _STEP)

    # -- the opponent's daemon -----------------------------------------------------------------------------

    def _start(self, number: int) -> None:
        """The opponent records what it receives, and what any host relays, because it could be that host."""
        self.world.start(number)
        mesh = node(self.world.machines[number]).mesh
        handle = mesh._inbound._handle

        def record(link: Link, message: object, now: Instant) -> None:
            is_relayed = isinstance(message, UnicastMessage) and message.dst != mesh.self_name
            if is_relayed or (number == OPPONENT and isinstance(message, Recorded)):
                self._recorded[message] = None
            handle(link, message, now)

        mesh._inbound._handle = record

    def _start_opponent(self) -> None:
        self._start(OPPONENT)
        mesh, members = node(self.opponent).mesh, node(self.opponent).members
        dialled, register = mesh.dialled, mesh._lifecycle.add

        def open_any(link: LinkId, target: Address, local: Address, now: Instant) -> None:
            if self._holds_spares:
                mesh._handshakes.open(link, target, local, True, now)
            else:
                dialled(link, target, local, now)

        def keep_spare(link: Link, peer: PeerName, now: Instant) -> None:
            if self._holds_spares and peer in mesh.neighbours:
                link.wait_as_duplicate(now)
                mesh._links.add_duplicate(link)
            else:
                register(link, peer, now)

        mesh.dialled, mesh._lifecycle.add = open_any, keep_spare
        if members is not None:
            describe, merge = members.description.current, members.merge
            members.description.current = lambda: msgspec.structs.replace(describe(), **self._lies)
            members.merge = lambda *message: Merged(NO_KEYS, NO_KEYS) if self._is_deaf else merge(*message)
            members.gatekeeper.receive_refusal = lambda _: None

    def _lie(self, **fields: Any) -> None:
        self.opponent.call(lambda: self._lies.update(fields))

    # -- its moves -----------------------------------------------------------------------------------------

    def play(self, move: str) -> str:
        """Make a move. Returns the violation of an invariant; "" if there is none."""
        self.moves.append(move)
        violation = getattr(self, move)() or ""
        self.run(self.rng.choice((1, 4, 10)))
        return violation

    def say_it_has_left(self) -> None:
        self._lie(gone=True)

    def announce_another_id(self) -> None:
        self._lie(name=int(name_of(OPPONENT, life=50 + len(self.moves))))

    def hold_spare_connections(self) -> None:
        self._holds_spares = True

    def restart(self) -> None:
        self.world.crash(OPPONENT, power=self.rng.random() < 0.5)
        self._start_opponent()

    def connect_with_another_id(self) -> None:
        """Its description keeps the old peer ID, so no statement has the new one."""
        self._lies.setdefault("name", int(self.opponent.name))
        self.world.crash(OPPONENT, power=False)
        self.run(3)
        self.opponent.name = name_of(OPPONENT, life=len(self.moves))
        self._start_opponent()
        self.run(10)

    def connect_without_its_key(self) -> None:
        """Like Weave Net, with the password alone. An ephemeral host does not know the password."""
        if not self.is_ephemeral:
            self.opponent._settings = replace(self.world.settings, keyless=(OPPONENT,))
            self.connect_with_another_id()

    def stop_its_daemon(self) -> None:
        """Its kernel keeps forwarding."""
        self.world.crash(OPPONENT, power=False)

    def wait_for_a_restart(self) -> None:
        """The restarted host has forgotten which messages it has seen."""
        number = self.rng.choice(self.honest[1:]).number
        self.world.crash(number, power=False)
        self._start(number)

    def repeat_messages(self) -> str:
        """Send the old messages of some channels again, in their order."""
        self.run(_SETTLE)
        paths, mesh = self._honest_paths(), node(self.opponent).mesh
        channels = sorted({message.channel for message in self._recorded})
        chosen = [channel for channel in channels if self.rng.random() < 0.8]
        messages = [message for message in self._recorded if message.channel in chosen]
        rounds = 16
        size = len(messages) // rounds + 1
        for start in range(0, 2 * rounds * size, size):
            for message in messages[start : start + size]:
                if isinstance(message, UnicastMessage):
                    links = [mesh._links.up.get(mesh.routes.unicast_all.get(message.dst))]
                else:
                    links = list(mesh._links.up.values())
                for link in filter(None, links):
                    link.queue.add_message(message)
                    mesh._wake(link)
            self.opponent.call(lambda: None)
            self.run(_STEP)
            for source, target, _ in sorted(paths - self._honest_paths()):
                if (source, target, False) not in self._honest_paths():
                    return f"repeated messages have ended the path from h{source} to h{target}"
        return ""

    def _honest_paths(self) -> set[tuple[int, int, bool]]:
        """The working paths that need no other daemon, and whether each uses the sleeve."""
        walk = Walk(list(self.world.machines.values()))
        return {
            (source.number, target.number, uses_sleeve(source, target))
            for source, target in permutations(self.honest, 2)
            if walk.is_direct(source, target) or walk.kernel_relay(source, target) in self.honest
        }

    # -- the operator --------------------------------------------------------------------------------------

    def revoke(self) -> str:
        """Revoke the opponent. Returns the violation of an invariant; "" if there is none."""
        members, self._is_deaf = node(self.operator).members, True
        if not self.is_ephemeral:
            members.commands.revoke(self.key, b"a new password", since=math.inf)
        elif (name := name_of(OPPONENT)) in members.view.ephemeral:
            members.commands.revoke_ephemeral(name)
        else:  # it has left, and can join again
            members.commands.cancel_token(self.opponent.invitation.proof.public, revoke=True)
        self.operator.call(lambda: None)
        self.run(2)
        if not self.is_ephemeral and not all(
            node(host).members.gatekeeper.is_revoked(self.key) for host in self.honest
        ):
            self.run(DEADLINE)  # the opponent has dropped it, and periodic gossip repairs that
        self.run(DEADLINE)
        remains = [f"h{host.number} has {what}" for host in self.honest for what in self._remains(host)]
        walk = Walk(list(self.world.machines.values()))
        lost = [
            f"frames from h{source.number} do not reach h{target.number}"
            for source, target in permutations(self.honest, 2)
            if not walk.arrives(source, target)
        ]
        return "; ".join(remains + lost)

    def _remains(self, host: Machine) -> Iterator[str]:
        """What could carry the opponent's frames or gossip at this host, if the opponent kept its end."""
        mesh, wireguard = node(host).mesh, host.kernel.wireguard
        relayed = (*wireguard.relay_tables.paths, *wireguard.relay_tables.clients)
        peers = {
            "a connection": [link.peer for link in mesh.links() if link.peer is not None],
            "a route for gossip": list(mesh.routes.unicast_all),
            "a sleeve path": [path.format.peer for path in host.daemon.sleeve._paths.values()],
            "a kernel relay": [entry.peer for entry in relayed],
        }
        yield from (what for what, names in peers.items() if OPPONENT in map(host_of, names))
        if inside_address(public_key(private_key(self.opponent.host_key()))) in wireguard.endpoints:
            yield "a WireGuard peer"
        if self.opponent.addresses[0] in host.kernel.senders:
            yield "an unencrypted tunnel"


MOVES = (
    "say_it_has_left",
    "announce_another_id",
    "hold_spare_connections",
    "restart",
    "connect_with_another_id",
    "connect_without_its_key",
    "wait_for_a_restart",
    "repeat_messages",
)


def node_duel(seed: int) -> str:
    """Play random moves, and revoke the opponent. Returns what went wrong; "" if nothing did."""
    rng = Random(f"node opponent/{seed}/moves")
    nat = rng.choice((Kind.PORT_RESTRICTED, Kind.PORT_RESTRICTED, Kind.SYMMETRIC))
    wireguard, is_hidden, is_ephemeral = (rng.random() < chance for chance in (0.5, 0.4, 0.25))
    game = NodeDuel(seed, nat, wireguard, is_hidden, is_ephemeral)
    moves = rng.choices(MOVES, k=rng.randint(1, 4)) + ["stop_its_daemon"] * (rng.random() < 0.15)
    violation = next(filter(None, map(game.play, moves)), "") or game.revoke()
    setup = f"{nat.name} NAT, {wireguard=}, {is_hidden=}, {is_ephemeral=}"
    return violation and f"{violation} ({setup}; moves: {', '.join(game.moves)})"
