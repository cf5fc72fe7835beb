"""Waits for the allocator's responses to requests."""

import asyncio
import itertools
from collections.abc import Callable
from typing import Any

from tulle.errors import UserError


class Tickets:
    """Lets coroutines await the pure allocator, which identifies each request and its response by a number,
    the ticket.

    ``asked`` is called after each new request, and ``withdraw`` with a request whose caller was cancelled.
    """

    def __init__(self, withdraw: Callable[[int], None], asked: Callable[[], None] = lambda: None) -> None:
        self._numbers = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._withdraw = withdraw
        self._asked = asked

    async def ask(self, make: Callable[[int], None], known_result: Callable[[], Any] = lambda: None) -> Any:
        """Call ``make`` with a new ticket, and wait for its response. Raises the UserError of the response.

        ``known_result``: returns the result if it is known already, but not on disk; otherwise None.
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
