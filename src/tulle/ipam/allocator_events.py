"""Events of address management, returned by ``Allocator.collect``."""

import msgspec

from tulle.errors import UserError
from tulle.events import Log, Save


class Done(msgspec.Struct, frozen=True):
    """The request with this ticket succeeded; the type of ``result`` depends on the request."""

    ticket: int
    result: object


class Failed(msgspec.Struct, frozen=True):
    """The request with this ticket was refused."""

    ticket: int
    error: UserError


Event = Save | Done | Failed | Log
