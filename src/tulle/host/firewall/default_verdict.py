"""Decides whether another firewall's chain is default deny: whether it drops what no specific rule matches.

That can be its policy, its last rule (``-j REJECT`` in the images of many clouds), or a chain that it jumps
to.
"""

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase
from ipaddress import IPv4Network
from typing import NamedTuple

DROP, ACCEPT, RETURN, JUMP, GOTO = "drop", "accept", "return", "jump", "goto"


class Step(NamedTuple):
    """What a rule without specific conditions does. ``chain``: where it jumps to.

    ``partly``: only with packets from one interface or of one protocol.
    """

    verdict: str
    chain: str = ""
    partly: bool = False


class Bridged(NamedTuple):
    """Packets between containers: they stay on ``bridge`` and have addresses of the range ``inside``."""

    bridge: str
    inside: IPv4Network | None = None

    def matches(self, wanted: str | IPv4Network, negated: bool) -> bool | None:
        """Whether a condition for an interface (with ``*`` at the end) or for an address is true for them.

        None: for some of them, or that is not known.
        """
        if isinstance(wanted, str):
            return fnmatchcase(self.bridge, wanted) != negated
        if self.inside is None or (self.inside.overlaps(wanted) and not self.inside.subnet_of(wanted)):
            return None
        return self.inside.overlaps(wanted) != negated


def drops_the_rest(steps: Iterable[Step], read: Callable[[str], Iterable[Step]]) -> bool:
    """Whether such packets are dropped before the policy decides. ``read`` returns the steps of a chain."""
    return _decision(steps, read) == DROP


def _decision(steps: Iterable[Step], read: Callable[[str], Iterable[Step]]) -> str:
    """DROP, ACCEPT, or RETURN if the calling chain decides."""
    for verdict, chain, partly in steps:
        decision = _decision(read(chain), read) if chain else verdict
        if decision == DROP or (not partly and (decision == ACCEPT or verdict in (RETURN, GOTO))):
            return decision
    return RETURN
