"""The events that ``MembersChannel.collect`` returns."""

import msgspec

from tulle.events import Log, Save
from tulle.mesh.peername import PeerName


class FormerMembers(msgspec.Struct, frozen=True):
    """These hosts are no longer members: close connections with them, and drop their frames."""

    names: frozenset[PeerName]


class PasswordChanged(msgspec.Struct, frozen=True):
    """There is a new password. Hosts without a key must prove it."""


Event = Save | Log | FormerMembers | PasswordChanged
