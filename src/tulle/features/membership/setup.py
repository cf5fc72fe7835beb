"""The marker in the state file of a host on which no user has run ``init`` or ``join``.

In 0.15, ``systemctl enable --now tulle`` started a daemon without credentials, which stored ``NOT_SET_UP``.
Such a host would admit any machine. So, like a new host, it now starts only with credentials or with
``--unauthenticated``. That start saves ``SET_UP``, which deletes the marker.
"""

from tulle.events import Save
from tulle.host.state.store import Record

NOT_SET_UP = Record("daemon", "not-set-up", b"1")
SET_UP = Save(NOT_SET_UP.kind, NOT_SET_UP.key, None)
