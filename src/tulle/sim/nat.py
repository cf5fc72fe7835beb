"""Simulated NAT routers of all types."""

from dataclasses import dataclass, field
from enum import Enum, auto

from tulle.datapath.sleeve.commands import UdpAddress

FIRST_PORT = 20000


class Kind(Enum):
    """The NAT type: full cone (accepts all), address-restricted, port-restricted, or symmetric
    (port-restricted, with a different outside port for each destination)."""

    FULL_CONE = auto()
    RESTRICTED = auto()
    PORT_RESTRICTED = auto()
    SYMMETRIC = auto()


OPEN = frozenset({Kind.FULL_CONE, Kind.RESTRICTED})
"""Types that accept datagrams from any port of a known host."""


def can_meet(kind: Kind, other: Kind) -> bool:
    """Whether hosts behind two such routers can exchange datagrams if both start at the same time."""
    return Kind.SYMMETRIC not in (kind, other) or bool(OPEN & {kind, other})


_Flow = tuple[UdpAddress, UdpAddress | None]
"""The key of a mapping: an inside address and, for symmetric NAT only, a destination."""


@dataclass(slots=True)
class _Mapping:
    """The state of one outside port."""

    flow: _Flow
    contacts: set[UdpAddress] = field(default_factory=set)  # all destinations so far
    used: float = 0.0  # the time of the last use


class Nat:
    """One simulated NAT router, which translates and filters datagrams at the outside address ``outside``.

    Mappings expire after ``lifetime`` seconds without use. ``hairpin``: its own hosts can send to its outside
    ports.
    """

    def __init__(self, kind: Kind, outside: str, lifetime: float = 30.0, hairpin: bool = False) -> None:
        self.kind, self.outside, self.lifetime, self.hairpin = kind, outside, lifetime, hairpin
        self._mappings: dict[int, _Mapping] = {}
        self._ports: dict[_Flow, int] = {}
        self._oldest_use = 0.0  # no mapping was last used before this, so ``_expire`` rarely has to scan
        self._next = FIRST_PORT  # counts up, to give new mappings unused ports
        self._former_ports: dict[_Flow, int] = {}  # from before a restart that ``keeps_ports``
        self.restarts = 0

    def forget_all(self, keeps_ports: bool = False) -> None:
        """Remove all mappings, like a restart. New mappings get other ports, unless it ``keeps_ports``."""
        self._former_ports = dict(self._ports) if keeps_ports else {}
        self._mappings.clear()
        self._ports.clear()
        self.restarts += 1

    def outward(self, source: UdpAddress, target: UdpAddress, now: float) -> UdpAddress:
        """Translate an outbound datagram. Returns the source address that its target sees."""
        self._expire(now)
        flow = self._flow(source, target)
        port = self._ports.get(flow)
        if port is None:
            self._next += 1
            port = self._former_ports.pop(flow, self._next)
            self._mappings[port] = _Mapping(flow)
            self._ports[flow] = port
        mapping = self._mappings[port]
        mapping.contacts.add(target)
        mapping.used = now
        return UdpAddress(self.outside, port)

    def inward(self, source: UdpAddress, port: int, now: float) -> UdpAddress | None:
        """The host to which an inbound datagram goes; None if it is dropped."""
        if (inside := self.forwards_to(source, port, now)) is not None:
            self._mappings[port].used = now
        return inside

    def seen_as(self, source: UdpAddress, target: UdpAddress, now: float) -> UdpAddress | None:
        """A dry run of ``outward``, which creates and renews no mapping; None if there is no mapping."""
        self._expire(now)
        port = self._ports.get(self._flow(source, target))
        return None if port is None else UdpAddress(self.outside, port)

    def forwards_to(self, source: UdpAddress, port: int, now: float) -> UdpAddress | None:
        """A dry run of ``inward``, which renews no mapping."""
        self._expire(now)
        mapping = self._mappings.get(port)
        if mapping is None or not self._admits(mapping, source):
            return None
        inside, _ = mapping.flow
        return inside

    def _flow(self, source: UdpAddress, target: UdpAddress) -> _Flow:
        return (source, target) if self.kind is Kind.SYMMETRIC else (source, None)

    def _admits(self, mapping: _Mapping, source: UdpAddress) -> bool:
        if self.kind is Kind.FULL_CONE:
            return True
        if self.kind is Kind.RESTRICTED:
            return source.ip in {contact.ip for contact in mapping.contacts}
        return source in mapping.contacts

    def _expire(self, now: float) -> None:
        limit = now - self.lifetime
        if self._oldest_use >= limit:
            return
        self._mappings = {port: mapping for port, mapping in self._mappings.items() if mapping.used >= limit}
        self._ports = {mapping.flow: port for port, mapping in self._mappings.items()}
        self._oldest_use = min((mapping.used for mapping in self._mappings.values()), default=now)
