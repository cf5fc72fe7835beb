"""Announces the addresses of this host's containers by gratuitous ARP and IPv6 neighbour advertisements.

An address may have belonged to another container before. Without an announcement, other containers keep the
previous MAC address in their neighbour tables, for up to half a minute.

``EndpointAnnouncements`` announces each new address. ``Reannouncer`` repeats that for hosts that were
unreachable at the time. The repetitions go only to other hosts: local containers do not need them, and the
kernel would copy each one to every local container.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from tulle.host.netlink.arp import Announcer
from tulle.networks.endpoints import Change, Endpoint, Endpoints

PAUSES = (0.2, 1.1, 1.1, 1.1, 2.0)
"""Seconds before each repetition. There are several, because the path to a host may not work yet."""

BATCH_SIZE, PACE = 20, 0.1
"""The number of announcements in a batch, and the seconds between batches. The rate is limited because all
hosts may announce at the same time, and each announcement reaches all hosts."""

log = logging.getLogger(__name__)


class Announcement(NamedTuple):
    """An address in use on this host."""

    address: IPv4Address | IPv6Address
    mac: str
    port: int  # the index of its host-side veth, or 0 for the host's own address
    since: float  # monotonic time of its last change; 0 if unknown; infinite to have it always repeated


class EndpointAnnouncements:
    """Announces the new addresses of endpoints.

    Nothing is sent before ``start``: a previous daemon has announced the endpoints that it left.
    """

    def __init__(self, endpoints: Endpoints, bridge: str, transport: str) -> None:
        """``transport``: the bridge's port towards other hosts."""
        self._endpoints, self._bridge, self._transport = endpoints, bridge, transport
        self._announcer: Announcer | None = None
        self._addressed_at: dict[str, float] = {}
        """When each endpoint received its last address, by veth."""

    def start(self) -> None:
        self._announcer = Announcer(self._bridge, self._transport)

    def stop(self) -> None:
        if self._announcer is not None:
            self._announcer.close()
            self._announcer = None

    def changed(self, change: Change) -> None:
        """Stop announcing the addresses that an endpoint has lost, and announce its new addresses.

        All its addresses are new if its MAC address has changed, or its container has just become known.
        """
        before, after = change.before, change.after
        if before is not None:
            self._forget_lost(before, after)
        if after is not None and after.container.reference:  # without a reference, it is in no container
            self._announce_new(before, after)

    def _forget_lost(self, before: Endpoint, after: Endpoint | None) -> None:
        """Cancel the ``Announcer``'s pending repetition of lost addresses: other containers may get them."""
        if after is None:
            self._addressed_at.pop(before.veth, None)
        if self._announcer is not None:
            kept = after.ips if after is not None and after.mac == before.mac else ()
            self._announcer.forget(set(before.ips).difference(kept), before.mac)

    def _announce_new(self, before: Endpoint | None, after: Endpoint) -> None:
        if before is not None and before.container.reference and before.mac == after.mac:
            new = [ip for ip in after.ips if ip not in before.ips]
        else:
            new = list(after.ips)
        if new:
            self._addressed_at[after.veth] = time.monotonic()
            if self._announcer is not None and after.index:  # index 0: its veth is gone
                self._announcer.announce(new, after.mac, after.index)

    def repeat(self, endpoint: Endpoint) -> None:
        """Announce all addresses of an endpoint again."""
        if self._announcer is not None and endpoint.index:
            self._announcer.announce(endpoint.ips, endpoint.mac, endpoint.index)

    def current(self) -> list[Announcement]:
        """The addresses of all endpoints, for the ``Reannouncer``."""
        return [
            Announcement(address, endpoint.mac, endpoint.index, self._addressed_at.get(endpoint.veth, 0.0))
            for endpoint in self._endpoints
            for address in endpoint.ips
        ]


class Reannouncer:
    """Repeats the announcements that other hosts may have missed. ``sources`` list the addresses in use."""

    def __init__(self, device: str) -> None:
        self.sources: list[Callable[[], Iterable[Announcement]]] = []
        self.device = device
        """Where the announcements are sent: the bridge, or only its port towards the other hosts."""
        self._since = math.inf  # addresses that changed after this time are announced
        self._rounds = 0  # repetitions that are left; ``hosts_are_back`` starts the series again
        self._task: asyncio.Task[None] | None = None

    def hosts_are_back(self, since: float) -> None:
        """Some hosts are reachable again: announce the addresses that have changed after ``since``."""
        self._since, self._rounds = min(self._since, since), len(PAUSES)
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        try:
            while self._rounds:
                pause = PAUSES[len(PAUSES) - self._rounds]
                self._rounds -= 1
                await asyncio.sleep(pause)
                await self._announce()
        except OSError as error:
            log.warning("containers may be unreachable from some hosts for half a minute: %s", error)
        finally:
            self._since, self._task = math.inf, None

    async def _announce(self) -> None:
        """Announce all addresses that may have been missed, the latest changes first."""
        changed = [recent for source in self.sources for recent in source() if recent.since >= self._since]
        changed.sort(key=lambda recent: -recent.since)
        for start in range(0, len(changed), BATCH_SIZE):
            announcer = Announcer(self.device)
            try:
                for announcement in changed[start : start + BATCH_SIZE]:
                    announcer.announce_once(announcement.address, announcement.mac, announcement.port)
            finally:
                await asyncio.to_thread(announcer.close)  # returns when all are sent
            await asyncio.sleep(PACE)
