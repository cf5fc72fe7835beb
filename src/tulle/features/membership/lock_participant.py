"""Every host's part in ``tulle cluster encrypt``: it answers the survey, agrees, and restarts as a member.

The *initiator* is the host on which the user runs the command (``locking``). It leads a two-phase commit:

1. In the *survey*, it asks each host by RPC for its key, and whether encrypted frames can pass.
2. It sends an OFFER with the state of the encrypted cluster. Each host keeps that in memory, and sends an
   ANSWER: empty, or its reason to refuse.
3. When all have accepted, it sends BEGIN. Each daemon saves that state and restarts.

A host that is off, or misses BEGIN, later finds that the others have admitted its key, and then restarts as a
member too (``peer_keys``). ``node.members`` is None until that restart.
"""

import logging
import random
from collections.abc import Callable, Sequence
from ipaddress import IPv4Network, IPv6Network

import msgspec

from tulle.config import flag_values
from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.datapath.sleeve.transport import SleeveTransport
from tulle.datapath.transport import TransportState
from tulle.errors import BadMessage, StorageError, UserError
from tulle.events import Save
from tulle.features.membership.cleartext_period import CLEARTEXT_UNTIL
from tulle.features.membership.joining import trusted_subnets_record
from tulle.features.membership.lock_channel import (
    ANSWER,
    BEGIN,
    KEY_RPC,
    OFFER,
    READY_RPC,
    Initiator,
    LockChannel,
    Offer,
    Ready,
    Received,
)
from tulle.features.membership.peer_keys import PeerKeys
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.waiting import wait_until
from tulle.membership.channel import ThisHost
from tulle.membership.cluster_conversion import join
from tulle.membership.host_key import PUBLIC_SIZE, HostKey
from tulle.mesh.config import is_within
from tulle.mesh.peername import PeerName

log = logging.getLogger(__name__)

_PROBE_TIMEOUT = 4.0
"""Seconds for which the sleeve is probed before its port counts as blocked."""
_PAUSE = 0.2
"""Seconds between two probes."""

_RESTART_DELAY = 0.3
"""Seconds until a daemon stops, so that messages that it forwards have left."""


class Attempt(msgspec.Struct, frozen=True):
    """One attempt to encrypt the cluster, with what this host stores if it succeeds."""

    number: int = 0  # from the OFFER, which ANSWER and BEGIN repeat; 0 without an OFFER
    member_state: Sequence[Save] = ()
    trusted_subnets: str = ""


class Participant:
    """Serves the initiator's RPCs, and handles the messages of ``lock_channel``.

    If this host is the initiator, ``on_answer`` gets each host's ANSWER to the current attempt.
    """

    def __init__(self, core: Core, host_key: HostKey, on_answer: Callable[[PeerName, str], None]) -> None:
        self._runner, self._node, self._rpc = core.runner, core.runner.node, core.rpc
        self._restart, self._on_answer = core.restart, on_answer
        options, mesh = core.options, self._node.mesh
        self.me = ThisHost(
            host_key, mesh.self_name, options.nickname, password=None, kubernetes=options.kubernetes
        )
        self.attempt = Attempt()
        """The last attempt that this host has begun or accepted. Each replaces the previous attempt."""
        self.channel = LockChannel()
        mesh.add_channel(self.channel)
        self.peer_keys = PeerKeys(self._runner, self.me, self._key_of, core.records)
        self._rpc.serve(KEY_RPC, self._serve_key)
        self._rpc.serve(READY_RPC, self._serve_ready)

    def start(self) -> None:
        # ``finish`` runs a function now, and again after each error. The text describes it in messages.
        self._runner.spawn(Check("the end of an unauthenticated cluster", self._handle_messages).finish())
        self._runner.spawn(Check("the list of keys of other hosts", self._follow_if_encrypted).finish())

    def must_be_unauthenticated(self) -> None:
        if self._node.members is not None:
            raise UserError("this cluster is encrypted already", 409)

    # -- step 1: the survey --------------------------------------------------------------------------------

    async def _key_of(self, peer: PeerName) -> bytes:
        return await self._rpc.call(peer, KEY_RPC, Initiator(self.me.name, self.me.key.public))

    async def _serve_key(self, initiator: Initiator) -> bytes:
        await self._remember_caller(initiator)
        return self.me.key.public

    async def _serve_ready(self, initiator: Initiator) -> Ready:
        """Reply to the survey. Encrypted frames need the mesh's UDP port, so probe that with the sleeve."""
        await self._remember_caller(initiator)
        trusted = flag_values.subnets(initiator.trusted_subnets)

        def reaches_all_neighbours() -> bool:
            if not self._blocked_neighbours(trusted):
                return True
            self._node.test_sleeve(now())
            self._runner.pump()
            return False

        await wait_until(reaches_all_neighbours, _PROBE_TIMEOUT, _PAUSE)
        return Ready(self.me.key.public, self._blocked_neighbours(trusted))

    async def _remember_caller(self, initiator: Initiator) -> None:
        """Store the caller's key before this host reveals its own key.

        The caller may encrypt the cluster while this host is off. This host then needs the key to join it.
        """
        self.must_be_unauthenticated()
        name = PeerName(initiator.name)
        if len(initiator.key) != PUBLIC_SIZE:
            raise UserError("the host that asks has no valid key")
        if name != self.me.name and name in self._node.mesh.peers():
            try:
                await self.peer_keys.remember({name: initiator.key})
            except StorageError as error:
                raise UserError(str(error), 507) from None

    def _blocked_neighbours(self, trusted: Sequence[IPv4Network | IPv6Network]) -> list[str]:
        """The neighbours that the sleeve does not reach, although another transport does.

        Neighbours in the ``trusted`` subnets are left out, because their traffic stays unencrypted.
        """
        at, node = now().mono, self._node
        blocked = []
        for link in node.mesh.links():
            if node.transports.chosen(link.link) is None:  # no transport reaches it
                continue
            for name, status in node.transports.statuses(link.link, at):
                sleeve_fails = name == SleeveTransport.name and status.state is not TransportState.ESTABLISHED
                if sleeve_fails and not is_within(link.remote[0], trusted):
                    blocked.append(link.nickname or str(link.peer))
        return blocked

    # -- steps 2 and 3: agree, and restart -----------------------------------------------------------------

    async def _handle_messages(self) -> None:
        while True:
            message = await self.channel.messages.get()
            if self._node.members is not None:  # the cluster is encrypted already
                continue
            if message.kind == OFFER:
                self.channel.send(message.peer, ANSWER, message.number, self._accept(message))
                self._runner.pump()
            elif message.kind == ANSWER and message.number == self.attempt.number:
                self._on_answer(message.peer, str(message.body))
            elif message.kind == BEGIN and message.number == self.attempt.number:
                self.restart_as_member()

    def _accept(self, message: Received) -> str:
        """Prepare the state of the encrypted cluster. Returns why that is impossible, or ""."""
        try:
            offer = msgspec.convert(message.body, Offer)
            flag_values.subnets(offer.trusted_subnets)  # only to validate them
            member_state = join(self.me, offer.conversion, random.SystemRandom(), now())
        except (msgspec.MsgspecError, BadMessage, UserError, ValueError) as error:
            return str(error)
        self.attempt = Attempt(message.number, member_state, offer.trusted_subnets)
        return ""

    async def _follow_if_encrypted(self) -> None:
        """Join the others if they have encrypted the cluster while this host was away."""
        if self._node.members is None:
            member_state, trusted_subnets = await self.peer_keys.watch()
            log.info("the cluster was encrypted while this host was away; it follows with its key")
            self.attempt = Attempt(0, member_state, trusted_subnets)
            self.restart_as_member()

    def restart_as_member(self) -> None:
        """Restart with the state of the current ``attempt``."""
        subnets = self.attempt.trusted_subnets
        settings = [trusted_subnets_record(subnets)] if subnets else []
        # The record ``CLEARTEXT_UNTIL`` keeps the unencrypted tunnels in use for a while after the restart.
        changes = [*self.attempt.member_state, *settings, CLEARTEXT_UNTIL]
        # In a partial mesh, this daemon may still have to relay BEGIN to other hosts.
        delay = 10 * _RESTART_DELAY if self._node.mesh.is_partial else _RESTART_DELAY
        self._restart(lambda _: changes, delay)  # saves them in one transaction between the two runs
