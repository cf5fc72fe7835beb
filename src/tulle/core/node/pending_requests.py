"""Lets coroutines wait for the pure node's responses to their requests, such as allocations and RPCs."""

import asyncio
import itertools
from collections.abc import Callable
from typing import Any

from tulle.errors import UserError


class Tickets:
    """Matches requests with responses, which the node identifies by the same number, the *ticket*.

    ``asked`` is called just before a request begins to wait, so that the runner executes the node's events.
    ``withdraw`` is called with the ticket of a request whose caller was cancelled.
    """

    def __init__(self, withdraw: Callable[[int], None], asked: Callable[[], None] = lambda: None) -> None:
        self._numbers = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._withdraw = withdraw
        self._asked = asked

    async def ask(self, make: Callable[[int], None], known_result: Callable[[], Any] = lambda: None) -> Any:
        """Call ``make`` with a new ticket, and wait for its response. Raises the UserError of the response.

        ``make`` gives the request to the node. The response arrives through ``done`` or ``failed``.

        An allocator's response follows the disk write. To skip that wait, ``known_result`` can return the
        result right after ``make``. If it returns None, this waits as usual.
        """
        ticket = next(self._numbers)
        response = self._waiting[ticket] = asyncio.get_running_loop().create_future()
        try:
            make(ticket)
            if (known := known_result()) is not None:
                return known
            self._asked()
            return await response
        except asyncio.CancelledError:
            self._withdraw(ticket)
            raise
        finally:
            del self._waiting[ticket]

    def done(self, ticket: int, result: object) -> None:
        """Deliver a response, unless the caller was cancelled."""
        response = self._waiting.get(ticket)
        if response is not None and not response.done():
            response.set_result(result)

    def failed(self, ticket: int, error: UserError) -> None:
        """Deliver an error, unless the caller was cancelled."""
        response = self._waiting.get(ticket)
        if response is not None and not response.done():
            response.set_exception(error)

    def fail_all(self, error: UserError) -> None:
        for ticket in list(self._waiting):
            self.failed(ticket, error)
