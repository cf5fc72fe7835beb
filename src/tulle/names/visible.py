"""The DNS names that a container may see.

``db`` on the network ``shop`` is registered as ``db.shop`` and the domain. Containers on ``shop`` can also
resolve ``db``; for others neither name exists. A container that is not ready, for example because its health
check fails or it is stopping, is registered with ``_unhealthy`` before its name. It is only returned if no
other container has this name. Peers that do not know this rule find it by a second record, see ``stand_ins``.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network

import msgspec

from tulle.mesh.peername import PeerName
from tulle.names.directory import Directory
from tulle.names.hostname import own_first, wire_form

UNHEALTHY = "_unhealthy"
"""The first label of names of containers that are not ready."""


class Zone(msgspec.Struct, frozen=True):
    """The names of one isolated network: ``label`` under the domain, addresses in ``subnet``.

    ``foreign_hosts`` are hosts whose addresses in this subnet belong to another network.
    """

    label: str
    subnet: IPv4Network
    foreign_hosts: frozenset[PeerName] = frozenset()


class View(msgspec.Struct, frozen=True):
    """The names for a container on these isolated networks and, if ``shared``, on the shared network.

    ``internal_only``: all of them are internal.
    """

    zones: frozenset[Zone] = frozenset()
    shared: bool = True
    internal_only: bool = False


_UNHEALTHY = wire_form(UNHEALTHY)


class VisibleNames:
    """The names of a directory that can be resolved in a view."""

    def __init__(
        self, directory: Directory, domain: bytes, view: View, isolated: Iterable[IPv4Network]
    ) -> None:
        """``domain`` is in wire form; ``isolated`` are the subnets of all isolated networks."""
        self._all = directory
        self._domain = domain
        self._shared = view.shared
        self._zones = [(wire_form(zone.label), zone) for zone in sorted(view.zones, key=_by_label)]
        self._zone_domains = [zone + domain for zone, _ in self._zones]
        self._has_foreign_hosts = any(zone.foreign_hosts for _, zone in self._zones)
        self._starts, self._ends = _bounds(frozenset(isolated))

    @property
    def generation(self) -> int:
        """Increases whenever an answer may have changed."""
        return self._all.generation

    def addresses(self, name: bytes) -> tuple[IPv4Address, ...]:
        """All reachable addresses of a name under the domain."""
        ready, not_ready = self._addresses(b"", name), self._addresses(_UNHEALTHY, name)
        return tuple(address for address in ready if address not in not_ready) or not_ready

    def _addresses(self, before: bytes, name: bytes) -> tuple[IPv4Address, ...]:
        reached = set(self._reached(before + name))
        if self._zones:
            start = before + name[: -len(self._domain)]
            for zone, reachable in self._zones:
                inside = self._reached(start + zone + self._domain)
                reached.update(address for address in inside if address in reachable.subnet)
        return tuple(sorted(reached))

    def _reached(self, name: bytes) -> Iterator[IPv4Address]:
        """The reachable addresses that are registered for exactly this name."""
        if not self._has_foreign_hosts:
            return filter(self._is_reached, self._all.addresses(name))
        reached = [key for key in self._all.named(name) if self._is_reached(key.ip, key.origin)]
        return (key.ip for key in self._all.preferred(reached))

    def is_parent(self, name: bytes) -> bool:
        """Whether there is a name below this name."""
        return self._all.is_parent(name)

    def exists(self, name: bytes) -> bool:
        """Whether this name or one below it has an address."""
        return self._is_registered(name) and (self.is_parent(name) or bool(self.addresses(name)))

    def _is_registered(self, name: bytes) -> bool:
        """Whether the directory has this name in any form. Quick, since most names do not exist."""
        registered = self._all.exists
        if registered(name) or registered(_UNHEALTHY + name):
            return True
        start = name[: -len(self._domain)]
        for domain in self._zone_domains:
            if registered(start + domain) or registered(_UNHEALTHY + start + domain):
                return True
        return False

    def reverse(self, address: IPv4Address) -> str | None:
        """The name of an address; None if it has none or is not reachable."""
        keys = (key for key in self._all.at(int(address)) if self._is_reached(address, key.origin))
        name = min((key.hostname for key in keys), key=own_first, default=None)
        return name.removeprefix(f"{UNHEALTHY}.") if name is not None else None

    def _is_reached(self, address: IPv4Address, origin: PeerName | None = None) -> bool:
        for _, zone in self._zones:
            if address in zone.subnet:
                return origin not in zone.foreign_hosts
        return self._shared and not self.is_isolated(address)

    def is_isolated(self, address: IPv4Address) -> bool:
        """Whether an address is in the subnet of an isolated network."""
        at = bisect_right(self._starts, int(address)) - 1
        return at >= 0 and int(address) <= self._ends[at]


@lru_cache(maxsize=16)
def _bounds(subnets: frozenset[IPv4Network]) -> tuple[Sequence[int], Sequence[int]]:
    """The first and the last addresses of subnets, in order. Cached, as it is the same for all views."""
    bounds = sorted((int(subnet.network_address), int(subnet.broadcast_address)) for subnet in subnets)
    return [start for start, _ in bounds], [end for _, end in bounds]


def _by_label(zone: Zone) -> tuple[str, IPv4Network]:
    return zone.label, zone.subnet
