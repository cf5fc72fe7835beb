"""The period after ``tulle cluster encrypt`` in which a host still uses its unencrypted tunnels.

Containers stay connected that way while the restarted daemons establish their encrypted connections.
"""

from collections.abc import Iterable

from tulle.core.node.runner import now
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.node.records import saved_values

TRANSITION = 30.0
"""Seconds for which unencrypted tunnels are used after the start with the first password."""

CLEARTEXT_UNTIL = Save("daemon", "open-tunnels", b"")
"""The wall-clock time at which the ``TRANSITION`` ends; b"": it begins with the next start."""


def cleartext_period(records: Iterable[Record]) -> tuple[float, list[Save]]:
    """For how many seconds unencrypted tunnels may be used, and what to save about it."""
    wall = now().wall
    for value in saved_values(records, CLEARTEXT_UNTIL.kind, CLEARTEXT_UNTIL.key):
        end = float(value or wall + TRANSITION)
        if wall < end <= wall + TRANSITION:  # a later end means that the clock was set back
            return end - wall, [Save(CLEARTEXT_UNTIL.kind, CLEARTEXT_UNTIL.key, str(end).encode())]
        return 0.0, [Save(CLEARTEXT_UNTIL.kind, CLEARTEXT_UNTIL.key, None)]  # deletes the record
    return 0.0, []
