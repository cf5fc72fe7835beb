"""Tracks the UDP addresses at which the peer of a sleeve path may be reachable.

These are the addresses that the peer has announced, and the source addresses of its messages. An ``endpoint``
is one of them, with its port. A ``local`` address is the IP address of this host to which the peer sends. The
path uses it as the source address of its own datagrams to that endpoint.
"""

from collections.abc import Iterable

from tulle.datapath.sleeve.commands import UdpAddress

MAX_ANNOUNCED = 16
"""Limit for announced addresses; more are ignored."""
MAX_SOURCES = 4
"""Limit for source addresses of received messages; the latest ones are kept."""


class PeerAddresses:
    """The addresses to probe, and the address to which frames go."""

    def __init__(self, announced: Iterable[UdpAddress]) -> None:
        self.current: UdpAddress | None = None
        """The address to which frames go, which the path chooses; None until the other end has replied."""
        self._announced = list(dict.fromkeys(announced))[:MAX_ANNOUNCED]
        self._sources: list[UdpAddress] = []
        self._locals: dict[UdpAddress, str] = {}
        """The local address for each endpoint."""

    @property
    def known(self) -> bool:
        """Whether there is any address to probe."""
        return bool(self._announced or self._sources)

    def announce(self, endpoints: Iterable[UdpAddress]) -> None:
        """The other end may also be at these addresses."""
        self._announced = list(dict.fromkeys([*self._announced, *endpoints]))[:MAX_ANNOUNCED]

    def add_source(self, endpoint: UdpAddress) -> bool:
        """Add the source address of an authentic message. Returns whether it is new."""
        if endpoint in self._announced or endpoint in self._sources:
            return False
        self._sources = [*self._sources, endpoint][-MAX_SOURCES:]
        return True

    def set_local(self, endpoint: UdpAddress, local: str) -> None:
        """The other end has sent a probe from ``endpoint`` to the address ``local`` of this host."""
        if local != self.local_for(endpoint):
            # Drop the entries of forgotten addresses, so that the table stays limited.
            known = {address: self._locals[address] for address in self.all() if address in self._locals}
            self._locals = known | {endpoint: local}

    def local_for(self, endpoint: UdpAddress) -> str:
        """The address of this host to which the other end last sent from ``endpoint``; "" if unknown."""
        return self._locals.get(endpoint, "")

    def all(self) -> list[UdpAddress]:
        """All addresses without duplicates, the current address first."""
        here = [] if self.current is None else [self.current]
        return list(dict.fromkeys([*here, *self._sources, *self._announced]))
