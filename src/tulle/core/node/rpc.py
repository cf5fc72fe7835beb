"""Remote procedure calls between daemons, over any number of hops of the mesh.

A request can be lost or repeated, so its handler must tolerate both; most handlers only read. A handler is
cancelled after ``MAX_SECONDS``.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext

import msgspec

from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError
from tulle.host.concurrency.tasks import log_error
from tulle.host.concurrency.waiting import wait_until
from tulle.mesh.peername import PeerName
from tulle.node.rpc_channel import RpcRequest

TIMEOUT = 3.0  # seconds for which a caller waits by default
MAX_SECONDS = 10.0
GOSSIP_WAIT = 2.0  # seconds for which ``await_gossip`` waits
_PAUSE = 0.02  # seconds between its checks


class Subject[Request, Response](msgspec.Struct, frozen=True):
    """A kind of request: its name on the wire, the types of both bodies, and the caller's default timeout.

    Bodies that arrive are checked against these types. ``NoneType`` stands for no body.
    """

    name: str
    request: type[Request]
    response: type[Response]
    timeout: float = TIMEOUT


async def await_gossip(has_arrived: Callable[[], bool]) -> bool:
    """Wait up to ``GOSSIP_WAIT`` until gossip has brought a change. Returns whether it has arrived.

    Handlers need this because a request about a change can overtake the gossip with that change.
    """
    return await wait_until(has_arrived, GOSSIP_WAIT, _PAUSE)


class Rpc:
    """Registers the handler of each ``Subject`` (``serve``), and calls other hosts (``call``)."""

    def __init__(self, runner: NodeRunner) -> None:
        self._runner = runner
        self._handlers: dict[str, Callable[[object], Awaitable[object]]] = {}
        runner.subscribe(RpcRequest, lambda request: runner.spawn(self._respond(request)))

    def serve[Request, Response](
        self,
        subject: Subject[Request, Response],
        handler: Callable[[Request], Awaitable[Response]],
        limit: asyncio.Semaphore | None = None,
    ) -> None:
        """Handle these requests, including this host's own. A UserError of the handler goes to the caller.

        ``limit`` bounds the number of concurrent calls of the handler.
        """

        async def handle(body: object) -> Response:
            request = msgspec.convert(body, subject.request)
            async with limit or nullcontext():
                return await handler(request)

        self._handlers[subject.name] = handle

    async def call[Request, Response](
        self,
        peer: PeerName,
        subject: Subject[Request, Response],
        request: Request,
        timeout: float | None = None,
    ) -> Response:
        """The peer's response. Raises UserError if there is none, with the reason."""
        node, seconds = self._runner.node, subject.timeout if timeout is None else timeout
        if peer == node.mesh.self_name:
            response = await self._handle(subject.name, request)
        else:
            # The node does no I/O. It gets the request with a number, the ticket, and later reports the
            # response or the error with that number, which ends this wait.
            response = await self._runner.tickets.ask(
                lambda ticket: node.rpc.call(ticket, peer, subject.name, request, seconds, now())
            )
        try:
            return msgspec.convert(response, subject.response)
        except msgspec.ValidationError as error:
            raise UserError(f"the response of another host cannot be read: {error}", 503) from None

    async def call_each[Request, Response](
        self, peers: Iterable[PeerName], subject: Subject[Request, Response], request: Request
    ) -> dict[PeerName, Response | UserError]:
        """Call these peers concurrently. Returns the response of each, or why there is none."""

        async def attempt(peer: PeerName) -> tuple[PeerName, Response | UserError]:
            try:
                return peer, await self.call(peer, subject, request)
            except UserError as error:
                return peer, error

        return dict(await asyncio.gather(*map(attempt, peers)))

    async def call_others[Request, Response](
        self, subject: Subject[Request, Response], request: Request
    ) -> dict[PeerName, Response | UserError]:
        """``call_each`` for all reachable hosts except this one, in the order of their peer IDs."""
        return await self.call_each(self._runner.node.hosts.others(), subject, request)

    async def unconfirmed[Request](
        self,
        peers: Iterable[PeerName],
        subject: Subject[Request, bool],
        request: Request,
        expected: bool = True,
    ) -> dict[PeerName, str]:
        """The peers that do not confirm that they have applied a change, each with the reason.

        The handler responds with True or False, and should use ``await_gossip``. Only the response
        ``expected`` confirms the change. An open connection proves nothing, because it outlasts the start of
        a partition. Neither does a refused request, because the peer's rate limit may have refused it.
        """
        return {
            peer: str(response) if isinstance(response, UserError) else "it has not applied the change yet"
            for peer, response in (await self.call_each(peers, subject, request)).items()
            if response is not expected
        }

    async def _respond(self, request: RpcRequest) -> None:
        """Handle another host's request, and send it the response or the error."""
        channel = self._runner.node.rpc
        try:
            async with asyncio.timeout(MAX_SECONDS):
                channel.respond(request, await self._handle(request.subject, request.body))
        except UserError as error:
            channel.refuse(request, str(error))
        except TimeoutError:
            channel.refuse(request, f"it took longer than {MAX_SECONDS:.0f} s")
        except Exception as error:
            log_error(f"a request about {request.subject!r} has failed", error)
            channel.refuse(request, "an error in tulle, which its log describes")
        finally:
            self._runner.pump()  # sends what ``respond`` or ``refuse`` has queued in the node

    async def _handle(self, subject: str, body: object) -> object:
        handler = self._handlers.get(subject)
        if handler is None:
            raise UserError(f"this version of tulle knows nothing about {subject!r}", 404)
        try:
            return await handler(body)
        except msgspec.ValidationError as error:
            raise UserError(f"the request about {subject!r} cannot be read: {error}") from None
        except OSError as error:
            raise UserError(f"this host refused a part of it: {error.strerror or error}", 500) from error
