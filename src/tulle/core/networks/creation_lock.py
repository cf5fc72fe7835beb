"""A cluster-wide lock for creating a network in an engine (Ricart and Agrawala's mutual exclusion).

Docker chooses a subnet without knowing of other hosts. The holder of the lock knows all networks, and no
other engine adds one meanwhile, so it can tell whether that subnet and the network's name are unique.

A host asks all others, and holds the lock once each has granted it. A host delays its response while it holds
the lock itself, or has an earlier request of its own.

A network is created even if the lock is not granted. tulle then chooses its subnet and addresses itself,
instead of keeping Docker's choice.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated

import msgspec

from tulle.core.node.rpc import Rpc, Subject
from tulle.core.node.runner import now
from tulle.errors import UserError
from tulle.host.concurrency.waiting import wait_until
from tulle.mesh.peername import PeerName
from tulle.networks.channel import MAX_CLOCK, NetworkChannel
from tulle.node.hosts import Host, Hosts, Role

log = logging.getLogger(__name__)


TIMEOUT = 2.0
"""Seconds for which a creation waits for other hosts."""
MAX_DEFERRAL = 1.5
"""Seconds for which a host with an earlier request delays its response. Afterwards, neither has the lock."""
_PAUSE = 0.01  # seconds between two checks while waiting for gossip


class Request(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A host's request for the lock. Of two requests, the lower one goes first.

    ``clock`` is a Lamport clock, and ``digest`` a hash of the networks that the host knows.
    """

    clock: Annotated[int, msgspec.Meta(ge=0, le=MAX_CLOCK)]
    host: PeerName
    digest: str


class Response(msgspec.Struct, frozen=True, array_like=True):
    """A host's reply. ``versions`` has the version of each of its networks by ID, so that the requester can
    wait for gossip to bring them. It is empty if the digests are equal.
    """

    is_granted: bool
    versions: dict[str, int]


SUBJECT = Subject("network-lock", Request, Response)


class _Attempt(msgspec.Struct):
    """This host's request for one creation. ``is_granted``: all hosts have agreed.

    ``is_revoked``: it kept another host waiting for ``MAX_DEFERRAL``, so it no longer has the lock.
    """

    request: Request
    released: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    is_granted: bool = False
    is_revoked: bool = False


class CreationLock:
    """Requests the lock from the other hosts over RPC, and responds to their requests.

    Creations on one host do not exclude each other, because their engine keeps them apart.
    """

    def __init__(self, hosts: Hosts, channel: Callable[[], NetworkChannel], rpc: Rpc) -> None:
        self._hosts, self._channel, self._rpc = hosts, channel, rpc
        self._clock = 0
        self._attempts: dict[str, _Attempt] = {}  # by ``creation_id``, such as the new network's Docker ID
        rpc.serve(SUBJECT, self._respond)

    async def request(self, creation_id: str) -> None:
        """Ask all other hosts concurrently. ``release`` must follow, whatever they respond.

        If a permanent host is unreachable, this host cannot get the lock. The others are asked anyway,
        because one of them may still reach that host, and so hold the lock.
        """
        self._clock = min(self._clock + 1, MAX_CLOCK)
        attempt = self._attempts[creation_id] = _Attempt(Request(self._clock, self._hosts.me, self._digest()))
        grants = await asyncio.gather(*(self._ask(host, attempt.request) for host in self.others()))
        attempt.is_granted = all(grants)

    def is_held(self, creation_id: str) -> bool:
        attempt = self._attempts.get(creation_id)
        return attempt is not None and attempt.is_granted and not attempt.is_revoked

    def release(self, creation_id: str) -> None:
        if (attempt := self._attempts.pop(creation_id, None)) is not None:
            attempt.released.set()

    def others(self) -> list[Host]:
        """The hosts that are asked for the lock."""
        return [host for host in self._hosts.all() if host.id != self._hosts.me and self._takes_part(host)]

    def _takes_part(self, host: Host) -> bool:
        """Whether a host is asked. An unreachable permanent host is, and so prevents the lock."""
        if not host.connected:
            return host.role is not Role.EPHEMERAL and not self._hosts.has_left(host.id)
        # A Weave Net peer has neither a host key nor a version of tulle, and could not respond.
        runs_weave_net = host.role is Role.KEYLESS and not host.version
        return not runs_weave_net

    async def _ask(self, host: Host, request: Request) -> bool:
        """Whether a host grants the lock, and gossip has brought all its networks here.

        An ephemeral host that does not respond counts as granting it, because such hosts disappear routinely.
        """
        deadline = now().mono + TIMEOUT
        if host.connected and not host.version:  # it has just connected, and an RPC needs its version
            await wait_until(lambda: self._hosts[host.id].version, TIMEOUT / 2, _PAUSE)
        try:
            timeout = round(deadline - now().mono, 1)
            response = await self._rpc.call(host.id, SUBJECT, request, timeout)
        except UserError as error:
            log.info("a host does not confirm a new network: %s", error)
            return host.role is Role.EPHEMERAL
        remaining = deadline - now().mono
        is_current = await wait_until(lambda: self._channel().has_seen(response.versions), remaining, _PAUSE)
        return response.is_granted and is_current

    async def _respond(self, request: Request) -> Response:
        """Grant another host's request once this host's earlier attempts have released the lock."""
        self._clock = max(self._clock, request.clock)
        earlier = [own for own in self._attempts.values() if own.is_granted or own.request < request]
        with suppress(TimeoutError):
            async with asyncio.timeout(MAX_DEFERRAL):
                for attempt in earlier:
                    await attempt.released.wait()
        unfinished = [attempt for attempt in earlier if not attempt.released.is_set()]
        for attempt in unfinished:
            attempt.is_revoked = True  # the requester goes on, perhaps with a network of the same name
        versions = {} if request.digest == self._digest() else self._channel().versions()
        return Response(is_granted=not unfinished, versions=versions)

    def _digest(self) -> str:
        return self._channel().digest(fine=False, now=now()).hex()
