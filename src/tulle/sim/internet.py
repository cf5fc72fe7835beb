"""Simulates UDP between hosts, some of them behind NAT routers.

A host without NAT is reachable at its own address. A host behind NAT is reachable at its own address only
from its site. From outside, only the datagrams that its router forwards reach it: no TCP connections, and no
plain VXLAN.

Sites may use the same private subnet, so the simulator appends ``@SITE`` to addresses behind NAT. When a
datagram is sent, ``locate`` adds that suffix to its target, and ``without_site`` removes it from the source
that the receiver sees.
"""

from dataclasses import dataclass
from hashlib import blake2b
from struct import Struct
from typing import Protocol
from zlib import crc32

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.sim.clock import Clock
from tulle.sim.connection_ends import without_site
from tulle.sim.nat import Nat
from tulle.sim.packets import ETHERNET_HEADER, UDP_HEADERS, Overhead, Packet
from tulle.sim.paths import Paths

_HASHED_ARRIVAL = Struct(">dQI")  # the time, the datagram's index, and a checksum of its message


@dataclass(frozen=True, slots=True)
class Datagram:
    """A simulated UDP datagram, with a control ``message`` or a tunnelled frame (``packet``).

    For the sleeve, ``index`` is the id by which the receiver finds its path to the sender, and ``number``
    the sequence number on that path. For WireGuard both are 0, and ``wireguard`` has the sender's and the
    receiver's address inside the tunnel. If a third host relays it, ``slots`` are the two numbers by which
    that relay knows the sender and the receiver.
    """

    index: int
    number: int
    message: bytes
    size: int
    packet: Packet | None = None
    wireguard: tuple[str, str] | None = None
    slots: tuple[int, int] | None = None


class DatagramReceiver(Protocol):
    """The UDP socket of a host."""

    def take(self, datagram: Datagram, source: UdpAddress) -> None:
        """A datagram arrived."""


class Internet:
    """Delivers datagrams to hosts' sockets, through the NAT routers and over the simulated ``paths``.

    Hosts are identified by their own IP addresses. Each arrival is added to the hash that the constructor
    gets as ``trace``, which shows whether two runs differ; the method ``trace`` is unrelated. ``overhead``
    counts the traffic of each host.
    """

    def __init__(self, clock: Clock, paths: Paths, trace: blake2b) -> None:
        self._clock, self._paths = clock, paths
        self._routers: dict[str, Nat] = {}  # by their outside address
        self._router_by_host: dict[str, Nat] = {}  # lacks the hosts without NAT
        self._sockets: dict[str, DatagramReceiver] = {}  # the sleeve's, by the host's address
        self.wireguard_devices: dict[str, DatagramReceiver] = {}
        self.overhead = Overhead()
        self._run_hash = trace

    def put_behind(self, ip: str, router: Nat) -> None:
        self._router_by_host[ip] = self._routers[router.outside] = router

    def readdress(self, router: Nat, outside: str) -> None:
        """Give a router another outside address."""
        self._routers[outside] = self._routers.pop(router.outside)
        router.outside = outside

    def readdress_host(self, old: str, new: str) -> None:
        """Give a host another address in its site."""
        if old in self._router_by_host:
            self._router_by_host[new] = self._router_by_host[old]
        for receivers in (self._sockets, self.wireguard_devices):
            if old in receivers:
                receivers[new] = receivers.pop(old)
        self.overhead.packets[new] = self.overhead.packets.pop(old, 0)

    def listen(self, ip: str, socket: DatagramReceiver | None) -> None:
        """Set the socket of a host; None removes it."""
        if socket is None:
            self._sockets.pop(ip, None)
        else:
            self._sockets[ip] = socket

    # -- what passes

    def locate(self, source: str, ip: str) -> str:
        """The address that the host ``source`` reaches at ``ip``: with ``@SITE`` if ``ip`` is in its site."""
        in_site = f"{ip}@{source.partition('@')[2]}"
        return in_site if in_site in self._router_by_host else ip

    def router_of(self, ip: str) -> Nat | None:
        return self._router_by_host.get(ip)

    def direct(self, first: str, other: str) -> bool:
        """Whether there is no NAT between two hosts: both are behind the same router, or behind none."""
        return self._router_by_host.get(first) is self._router_by_host.get(other)

    def may_dial(self, first: str, other: str) -> bool:
        """Whether ``first`` can connect to the address of ``other``."""
        nat = self._router_by_host.get(other)
        return nat is None or nat is self._router_by_host.get(first)

    def may_link(self, first: str, other: str) -> bool:
        """Whether one of the two can connect to the other."""
        return self.may_dial(first, other) or self.may_dial(other, first)

    def appears_as(self, ip: str, target: str) -> str:
        """The source address that the target sees."""
        nat = self._router_by_host.get(ip)
        return without_site(ip) if nat is None or self.direct(ip, target) else nat.outside

    # -- datagrams

    def send(self, source: UdpAddress, target: UdpAddress, datagram: Datagram) -> None:
        """Send a datagram; it may be lost, duplicated or delayed."""
        target = UdpAddress(self.locate(source.ip, target.ip), target.port)
        if not self._has_route(source.ip, target.ip):
            return
        nat = self._router_by_host.get(source.ip)
        seen_as = UdpAddress(without_site(source.ip), source.port)
        if nat is not None and not self._share_router(source.ip, target.ip):
            seen_as = nat.outward(source, target, self._clock.mono)
        for delay in self._paths.frame_delays(source.ip, target.ip):
            self._clock.call_after(delay, self._arrive, source.ip, seen_as, target, datagram)

    def trace(self, source: UdpAddress, target: UdpAddress) -> tuple[str, UdpAddress] | None:
        """A dry run of ``send``: the host that a datagram would reach now, and the source that it sees."""
        target = UdpAddress(self.locate(source.ip, target.ip), target.port)
        if not self._has_route(source.ip, target.ip):
            return None
        nat = self._router_by_host.get(source.ip)
        seen_as: UdpAddress | None = UdpAddress(without_site(source.ip), source.port)
        if nat is not None and not self._share_router(source.ip, target.ip):
            seen_as = nat.seen_as(source, target, self._clock.mono)
        if seen_as is None:
            return None
        router = self._routers.get(target.ip)
        receiver = target if router is None else router.forwards_to(seen_as, target.port, self._clock.mono)
        if receiver is None or not self._paths.datagrams_pass(source.ip, receiver.ip):
            return None
        return receiver.ip, seen_as

    def _has_route(self, source: str, target: str) -> bool:
        """Whether there is a route to this address: private addresses exist only in their own site."""
        own_router, router_at_target = self._router_by_host.get(source), self._routers.get(target)
        if router_at_target is not None and router_at_target is own_router:
            return router_at_target.hairpin  # whether it sends datagrams for its outside address back inside
        return self.may_dial(source, target)

    def _share_router(self, source: str, target: str) -> bool:
        """Whether ``target`` is a host behind the source's router, so that no address is translated."""
        return target in self._router_by_host and self.direct(source, target)

    def _arrive(self, origin: str, seen_as: UdpAddress, target: UdpAddress, datagram: Datagram) -> None:
        """Deliver a datagram of the host ``origin``, whose source address after NAT is ``seen_as``."""
        router = self._routers.get(target.ip)
        receiver = target if router is None else router.inward(seen_as, target.port, self._clock.mono)
        sockets = self.wireguard_devices if datagram.wireguard else self._sockets
        socket = None if receiver is None else sockets.get(receiver.ip)
        if receiver is None or socket is None or not self._paths.datagrams_pass(origin, receiver.ip):
            return
        ip_packet_size = datagram.size + UDP_HEADERS - ETHERNET_HEADER  # ``UDP_HEADERS`` includes Ethernet's
        if ip_packet_size <= self._paths.mtu(origin, receiver.ip):
            self._run_hash.update(
                _HASHED_ARRIVAL.pack(self._clock.mono, datagram.index, crc32(datagram.message))
            )
            socket.take(datagram, seen_as)
