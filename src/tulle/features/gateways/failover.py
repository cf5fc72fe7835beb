"""Chooses the active host of each egress gateway. No I/O: times are monotonic seconds.

Among the healthiest hosts, the first in the user's order is active. Failover is immediate. Failback to a host
that was unreachable waits, because a host that has just returned may fail again, and each change moves all
UDP flows.
"""

import math
from collections.abc import Container, Mapping
from enum import IntEnum

import msgspec

from tulle.mesh.peername import PeerName
from tulle.resources.channel import Gateway

FAILBACK_DELAY = 30.0
"""Seconds for which a host must be reachable again before it replaces a host that works."""
RESUME_DELAY = 5.0
"""Seconds for the reports of failed checks to reach a new daemon."""


class Health(IntEnum):
    """The state of a gateway's host, best first.

    ``SILENT``: the host's route is intact, but no neighbour answers ARP. The neighbours may only be switched
    off, and no packet can take a wrong route, so such a host is the last resort.

    ``CHECK_FAILS``: such a host is never used. If it has lost a VPN, for example, it would send the packets
    for that VPN to its default route.
    """

    WORKS = 0
    DRAINED = 1
    SILENT = 2
    CHECK_FAILS = 3
    UNREACHABLE = 4


class _State(msgspec.Struct):
    """The choice for one gateway.

    ``ready_at`` has the time from which each host may replace the ``active`` host:

    - no entry while the host has never been reachable, and then the time at which it appeared;
    - infinite while it is unreachable again;
    - ``FAILBACK_DELAY`` after its return.
    """

    active: PeerName | None = None
    ready_at: dict[PeerName, float] = msgspec.field(default_factory=dict)


class Failover:
    """Remembers the choice for each gateway. A changed setting is a new gateway, so no delay
    applies to it."""

    def __init__(self) -> None:
        self._states: dict[Gateway, _State] = {}

    def resume(self, gateway: Gateway, active: PeerName, now: float) -> None:
        """Continue with the active host of a previous daemon.

        Other hosts must wait ``RESUME_DELAY``, because the reports of their failed checks may not be here
        yet.
        """
        ready_at = dict.fromkeys(map(PeerName, gateway.hosts), now + RESUME_DELAY)
        self._states[gateway] = _State(active, ready_at)

    def choose(self, gateway: Gateway, hosts: Mapping[PeerName, Health], now: float) -> PeerName | None:
        """The active host among ``hosts``, which are in order of preference. Call this after each change.

        While all hosts are unreachable, the last active host stays; None if there was none. The result is
        also None if the checks of all reachable hosts fail.
        """
        state = self._states.setdefault(gateway, _State())
        for host, health in hosts.items():
            ready_at = state.ready_at.get(host)
            if health is Health.UNREACHABLE:
                if ready_at is not None:
                    state.ready_at[host] = math.inf
            elif ready_at is None:
                state.ready_at[host] = now
            elif ready_at == math.inf:
                state.ready_at[host] = now + FAILBACK_DELAY
        best = min(hosts.values())
        if best is Health.CHECK_FAILS:
            state.active = None
        elif best is not Health.UNREACHABLE:
            healthiest = [host for host, health in hosts.items() if health is best]
            ready = (host for host in healthiest if host == state.active or state.ready_at[host] <= now)
            state.active = next(ready, healthiest[0])
        elif state.active not in hosts:  # all are unreachable, and the last choice is no candidate any more
            state.active = None
        return state.active

    def keep_only(self, gateways: Container[Gateway]) -> None:
        self._states = {gateway: state for gateway, state in self._states.items() if gateway in gateways}
