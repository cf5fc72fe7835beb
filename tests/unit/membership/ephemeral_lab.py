"""An ephemeral host for ``members_lab``."""

from random import Random

from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName

GUEST = PeerName(9)


def guest_with(token: Invitation, name: int = GUEST) -> MembersChannel:
    return MembersChannel(ThisHost(HostKey(bytes([name]) * 32), PeerName(name), "", None, token), Random(1))
