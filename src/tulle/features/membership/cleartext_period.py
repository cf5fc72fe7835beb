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
"""The record with the Unix time at which the period ends. It is stored empty, and the next start fills it
in, so that further restarts do not extend the period."""


def cleartext_period(records: Iterable[Record]) -> tuple[float, list[Save]]:
    """The remaining seconds of the period, and the update or deletion of its record for the state file."""
    wall = now().wall
    for value in saved_values(records, CLEARTEXT_UNTIL.kind, CLEARTEXT_UNTIL.key):
        end = float(value or wall + TRANSITION)
        if wall < end <= wall + TRANSITION:  # a later end means that the clock was set back
            return end - wall, [Save(CLEARTEXT_UNTIL.kind, CLEARTEXT_UNTIL.key, str(end).encode())]
        return 0.0, [Save(CLEARTEXT_UNTIL.kind, CLEARTEXT_UNTIL.key, None)]  # deletes the record
    return 0.0, []
