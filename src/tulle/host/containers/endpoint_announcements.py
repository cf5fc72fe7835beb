"""Announces the new addresses of endpoints, by gratuitous ARP and neighbour advertisements.

Other containers may still have the MAC address of an address's previous holder in their neighbour tables.
"""

import time

from tulle.host.containers.reannounce import Announcement
from tulle.host.netlink.arp import Announcer
from tulle.networks.endpoints import Change, Endpoint, Endpoints


class EndpointAnnouncements:
    """Nothing is sent before ``start``: a previous daemon has announced the endpoints that it left."""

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
        """Stop announcing the addresses that an endpoint has lost, and announce its new ones. All are new
        if its MAC address has changed, or if its interface has only now got a container."""
        before, after = change.before, change.after
        if before is not None and after is None:
            self._addressed_at.pop(before.veth, None)
        if before is not None and self._announcer is not None:
            kept = after.ips if after is not None and after.mac == before.mac else ()
            self._announcer.forget(set(before.ips).difference(kept), before.mac)
        if after is not None and after.container.reference:
            was_announced = before is not None and before.container.reference and before.mac == after.mac
            announced = before.ips if before is not None and was_announced else ()
            if new := [ip for ip in after.ips if ip not in announced]:
                self._addressed_at[after.veth] = time.monotonic()
                if self._announcer is not None and after.index:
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
