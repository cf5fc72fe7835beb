"""Hosts without a daemon: what the others keep of them, and for how long.

A daemon that dies or restarts leaves the mesh, but the containers of its host continue, and the kernels still
transport their frames. So the others keep sending there, and resolve the DNS names of the host.

=============  =====  ======================================  ==============================================
Time           s      What is kept so long                    Reason
=============  =====  ======================================  ==============================================
``RECONNECT``  1      the place in the topology               connections often return at once
``NOTICE``     2      the hop to a neighbour, whatever the    neighbours notice an outage one after another;
                      routes say                              until then, routes pass through that host
``RESTART``    10     names while no frames come; paths that  a daemon restarts in less
                      only the kernels still use
``SILENCE``    60     paths while no echo is answered; after  short underlay outages, and a
                      our own restart, saved names and the    restart of all daemons, take less
                      links of the last run
``ABSENCE``    300    every advice to remove the host         machines restart in less
``SEARCH``     3600   a lost host's place on the rings, and   longer outages are rare; the search for the
                      its failed connections in ``status``    host never ends
=============  =====  ======================================  ==============================================

The rings in the table come from ``topology.rings``. The sleeve ends with its daemon, so none of this keeps
its paths.
"""

import math

from tulle.mesh.peername import PeerName

RECONNECT = 1.0
NOTICE = 2.0
RESTART = 10.0
SILENCE = 60.0
ABSENCE = 300.0
SEARCH = 3600.0


class Kept[V]:
    """One value for each host, which expires after a fixed number of seconds. Times are monotonic."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._until: dict[PeerName, float] = {}
        self.values: dict[PeerName, V] = {}

    def put(self, host: PeerName, value: V, now: float) -> None:
        """Store a value and start its timer."""
        self.values[host] = value
        self._until[host] = now + self._seconds

    def drop(self, host: PeerName) -> V | None:
        """Remove a host, and return its value."""
        self._until.pop(host, None)
        return self.values.pop(host, None)

    def expire(self, now: float) -> list[V]:
        """Remove the expired hosts, and return their values."""
        over = [host for host, until in self._until.items() if until <= now]
        return [value for host in over if (value := self.drop(host)) is not None]

    def next_deadline(self) -> float:
        """When ``expire`` has something to do."""
        return min(self._until.values()) if self._until else math.inf
