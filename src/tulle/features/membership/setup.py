"""The marker of a host that nobody has set up.

0.15 started without credentials after ``systemctl enable --now tulle``, and stored ``NOT_SET_UP``. Such a
host would admit any machine. So, like a new host, it starts only with credentials or ``--unauthenticated``,
which remove the marker.
"""

from tulle.events import Save
from tulle.host.state.store import Record

NOT_SET_UP = Record("daemon", "not-set-up", b"1")
SET_UP = Save(NOT_SET_UP.kind, NOT_SET_UP.key, None)
