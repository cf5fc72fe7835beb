"""Settings that two peers must share to be connected.

Other packages define them (see ``tulle.ipam.required_settings``). A peer that does not send a setting accepts
any value.
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from tulle.mesh.links.handshake import Unacceptable, shown
from tulle.mesh.peername import UNKNOWN_PEER, PeerName

Negotiate = Callable[[PeerName, Mapping[str, str]], bool]
"""Called if a peer has another value, with its peer ID and all its features. Returns whether to accept the
peer anyway."""


class RequiredSetting(msgspec.Struct, frozen=True):
    """A setting that the handshake compares: if the other end sends ``feature``, it must have this ``value``.

    ``complaint`` is the error message, which says what to do. ``{theirs}`` in it is replaced by the other
    end's value.
    """

    feature: str
    value: str
    complaint: str
    negotiate: Negotiate | None = None


class Disagreement(Unacceptable):
    """The other end has another value for one of these settings."""


def as_features(required_settings: Sequence[RequiredSetting]) -> dict[str, str]:
    return {setting.feature: setting.value for setting in required_settings}


def check_settings(
    required_settings: Sequence[RequiredSetting], theirs: Mapping[str, str], peer: PeerName = UNKNOWN_PEER
) -> None:
    """Raise Disagreement if the other end has another value."""
    for setting in required_settings:
        value = theirs.get(setting.feature, setting.value)
        if value != setting.value and not (setting.negotiate and setting.negotiate(peer, theirs)):
            raise Disagreement(setting.complaint.replace("{theirs}", shown(value)))
