"""The time limits for which other hosts keep their state about a host whose daemon is down.

A daemon that dies or restarts leaves the mesh, but its containers keep running, and the kernels still carry
their frames. So the other hosts keep sending frames there, and keep resolving the host's DNS names. Several
packages share the limits below, which are in seconds. ``Kept`` stores values for such a time.

None of this applies to the sleeve's paths, because the sleeve stops with its daemon.
"""

import math

from tulle.mesh.peername import PeerName

RECONNECT = 1.0
"""How long an unreachable host stays in the topology, because connections often return immediately."""

NOTICE = 2.0
"""How long the hop to a lost neighbour stays in the forwarding tables, whatever the routes say. Its
neighbours notice the outage one after another, and until then the routes pass through that host."""

RESTART = 10.0
"""Longer than the restart of a daemon. A host's DNS names are kept this long while no frames come from it,
and so are the paths that only the kernels still use."""

SILENCE = 60.0
"""Longer than a short underlay outage, or a restart of all daemons. A path is kept this long while no echo is
answered. After its own restart, a daemon keeps its saved DNS names and the links of its last run this long.
"""

ABSENCE = 300.0
"""Longer than the reboot of a machine. tulle does not advise removing a host before this time."""

SEARCH = 3600.0
"""How long a lost host keeps its place on the hash rings (``topology.rings``), and its failed connections
stay in ``status``. Longer outages are rare. The host is still dialled afterwards, for ever."""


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
