"""Asks other daemons, and answers their questions.

A question only reads: a handler changes nothing but what it knows of the asker. It may take ``MAX_SECONDS``.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import msgspec

from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError
from tulle.host.tasks import log_error
from tulle.mesh.peername import PeerName
from tulle.node.question_channel import Question

T = TypeVar("T")
Handler = Callable[[Any], Awaitable[Any]]
"""Takes the body of a question and returns that of the answer, both made of JSON values.

Bodies come from other hosts: check them with ``msgspec.convert``. Its errors and UserError become the
answer.
"""

TIMEOUT = 3.0
MAX_SECONDS = 10.0


class Questions:
    """See the module."""

    def __init__(self, runner: NodeRunner) -> None:
        self._runner = runner
        self._handlers: dict[str, Handler] = {}
        runner.on_question = lambda question: runner.spawn(self._answer(question))

    def answer(self, subject: str, handler: Handler) -> None:
        """Answer questions about this subject, those of this host, too."""
        self._handlers[subject] = handler

    async def ask(self, peer: PeerName, subject: str, body: object, timeout: float = TIMEOUT) -> Any:
        """The answer of this host. Raises UserError if there is none, with the reason."""
        node = self._runner.node
        if peer == node.mesh.self_name:
            return await self._handle(subject, body)

        return await self._runner.tickets.ask(
            lambda ticket: node.questions.ask(ticket, peer, subject, body, timeout, now())
        )

    async def ask_for(
        self, peer: PeerName, subject: str, body: object, kind: type[T], timeout: float = TIMEOUT
    ) -> T:
        """The answer as a value of this type. Raises UserError, also if it is something else."""
        answer = await self.ask(peer, subject, body, timeout)
        try:
            return msgspec.convert(answer, kind)
        except msgspec.ValidationError as error:
            raise UserError(f"the answer of another host cannot be read: {error}", 503) from None

    async def _answer(self, question: Question) -> None:
        channel = self._runner.node.questions
        try:
            async with asyncio.timeout(MAX_SECONDS):
                channel.answer(question, await self._handle(question.subject, question.body))
        except UserError as error:
            channel.refuse(question, str(error))
        except TimeoutError:
            channel.refuse(question, f"it took longer than {MAX_SECONDS:.0f} s")
        except Exception as error:
            log_error(f"a question about {question.subject!r} was not answered", error)
            channel.refuse(question, "an error in tulle, which its log describes")
        finally:
            self._runner.pump()

    async def _handle(self, subject: str, body: object) -> Any:
        handler = self._handlers.get(subject)
        if handler is None:
            raise UserError(f"this version of tulle knows nothing about {subject!r}", 404)
        try:
            return await handler(body)
        except msgspec.ValidationError as error:
            raise UserError(f"this question about {subject!r} cannot be read: {error}") from None
        except OSError as error:
            raise UserError(f"this host refused a part of it: {error.strerror or error}", 500) from error
