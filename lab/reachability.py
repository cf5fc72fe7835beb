"""Finds out what a namespace reaches, at every address and listening port that the kernel lists.

    with Observer([web, db, host]) as observer:
        targets = {target for place in observer.places for target in targets_of(place)}
        for arrival in observer.probe(web, probes_from(web, targets)):
            ...  # compare with what the manual allows

Each probe carries a number. Raw sockets in all places get a copy of each packet that has passed the input
firewall. So an ``Arrival`` says where a probe really ended, after any NAT, even if no reply can return.
"""

import errno
import json
import resource
import secrets
import select
import socket
import struct
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple

from lab.namespace import Namespace

TCP, UDP = "tcp", "udp"
IpAddress = IPv4Address | IPv6Address

_KINDS = {TCP: socket.SOCK_STREAM, UDP: socket.SOCK_DGRAM}
_PROTOCOLS = {TCP: socket.IPPROTO_TCP, UDP: socket.IPPROTO_UDP}
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_ALL_HOSTS = IPv4Address("255.255.255.255")
_SO_RCVBUFFORCE = 33
_BATCH = 4000
"""The number of sockets that are open at the same time."""


class ProcessNamespace(Namespace):
    """The network namespace of a process, such as a container of Docker or Podman, or a pod."""

    def __init__(self, name: str, pid: int) -> None:
        super().__init__(name)
        self._pid = pid

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self._pid}/ns/net")


class Address(NamedTuple):
    """An address at which a namespace receives packets. ``is_group``: broadcast or multicast."""

    ip: IpAddress
    interface: str
    is_group: bool = False


class Listener(NamedTuple):
    """A listening socket. ``ip``: None for all addresses."""

    ip: IpAddress | None
    protocol: str
    port: int


class Target(NamedTuple):
    ip: IpAddress
    protocol: str
    port: int

    def __str__(self) -> str:
        return f"{self.ip} {self.port}/{self.protocol}"


class Probe(NamedTuple):
    """One connection or datagram. Its socket is bound to ``source`` and ``interface``, if these are given."""

    target: Target
    source: IpAddress | None = None
    interface: str = ""
    source_port: int = 0

    def __str__(self) -> str:
        bound = " ".join(str(part) for part in (self.source, self.interface) if part)
        return f"{self.target}, bound to {bound}" if bound else str(self.target)


class Arrival(NamedTuple):
    """A probe has reached ``port`` of ``server``, which sees the client as ``seen_as``."""

    client: Namespace
    probe: Probe
    server: Namespace
    port: int
    seen_as: IpAddress

    def __str__(self) -> str:
        return f"{self.client.name} to {self.probe}: reaches {self.server.name}:{self.port} as {self.seen_as}"


def addresses_of(place: Namespace) -> list[Address]:
    """All but loopback addresses. Local routes also show the addresses that no interface has."""
    found = set()
    for version in ("-4", "-6"):
        for route in json.loads(place.run("ip", "-j", version, "route", "show", "table", "all").stdout):
            if route.get("type") in ("local", "broadcast", "anycast") and "/" not in route["dst"]:
                found.add(Address(ip_address(route["dst"]), route["dev"], route["type"] == "broadcast"))
    for link in json.loads(place.run("ip", "-j", "maddress").stdout):
        groups = [ip_address(group["address"]) for group in link["maddr"] if "address" in group]
        found.update(Address(group, link["ifname"], True) for group in (*groups, _ALL_HOSTS))
    return sorted((address for address in found if not address.ip.is_loopback), key=str)


def listeners_of(place: Namespace) -> set[Listener]:
    """The sockets of processes and of the kernel, such as VXLAN's."""
    found = set()
    for protocol, _, _, _, local, *_ in map(str.split, place.run("ss", "-Hlntu").stdout.splitlines()):
        address, _, port = local.rpartition(":")
        ip = ip_address(address.partition("%")[0].strip("[]").replace("*", "::"))
        found.add(Listener(None if ip.is_unspecified else ip, protocol, int(port)))
    return found


def targets_of(place: Namespace, further_ports: Iterable[int] = ()) -> set[Target]:
    """Each address with each listening port. ``further_ports``: those that only a NAT rule serves."""
    ports = {(protocol, port) for _, protocol, port in listeners_of(place)}
    ports |= {(protocol, port) for protocol in _KINDS for port in further_ports}
    return {
        Target(address.ip, protocol, port)
        for address in addresses_of(place)
        for protocol, port in ports
        if protocol == UDP or not address.is_group
    }


def probes_from(client: Namespace, targets: Iterable[Target]) -> list[Probe]:
    """For each target: unbound, and bound to each address and to each interface of the client."""
    own = [address for address in addresses_of(client) if address.interface != "lo"]
    bindings = {(None, ""), *((None, address.interface) for address in own)} | {
        (address.ip, address.interface if _needs_interface(address.ip) else "")
        for address in own
        if not address.is_group
    }
    return [
        Probe(target, source, interface)
        for target in targets
        for source, interface in bindings
        if source is None or source.version == target.ip.version
    ]


def _needs_interface(address: IpAddress) -> bool:
    return address.version == 6 and address.is_link_local


class Observer(ExitStack):
    """Sends probes, and sees them arrive at the sockets that listen in ``places`` at the first probe."""

    def __init__(self, places: Sequence[Namespace]) -> None:
        super().__init__()
        self.places = places
        self._prefix = secrets.token_bytes(8)
        self._sent: list[tuple[Namespace, Probe]] = []
        self._arrivals: set[Arrival] = set()
        self._taps: dict[int, tuple[Namespace, str, socket.socket]] = {}
        self._servers: dict[int, socket.socket] = {}
        self._listeners: dict[Namespace, set[Listener]] = {}
        self._events = self.enter_context(select.epoll())
        _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
        self._batch = min(_BATCH, limit // 2)
        for place in places:
            place.inside(partial(self._tap, place))

    def _tap(self, place: Namespace) -> None:
        for family in _FAMILIES.values():
            for protocol, number in _PROTOCOLS.items():
                tap = self.enter_context(socket.socket(family, socket.SOCK_RAW, number))
                tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 25)
                tap.setblocking(False)
                if family == socket.AF_INET6:
                    tap.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
                self._taps[tap.fileno()] = place, protocol, tap
                self._events.register(tap, select.EPOLLIN)

    def listen(self, place: Namespace, port: int) -> None:
        """Give a place a service on this TCP and UDP port, at all its addresses."""
        for protocol, kind in _KINDS.items():
            server = self.enter_context(place.socket(socket.AF_INET6, kind))
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(("::", port))
            if protocol == TCP:
                server.listen(_BATCH)
                self._servers[server.fileno()] = server

    def probe(self, client: Namespace, probes: Sequence[Probe], seconds: float = 0.3) -> set[Arrival]:
        """Send the probes concurrently, and wait until nothing has arrived for some seconds.

        The result includes late arrivals of earlier calls, also from other clients.
        """
        self._listeners = self._listeners or {place: listeners_of(place) for place in self.places}
        for start in range(0, len(probes), self._batch):
            with ExitStack() as sockets:
                batch = probes[start : start + self._batch]
                self._wait(client.inside(partial(self._send, client, batch, sockets)), seconds)
            self._drop_connections()
        # All namespaces of a machine share one neighbour table, which these entries would fill.
        client.run("ip", "-batch", "-", text="neigh flush nud incomplete\nneigh flush nud failed\n")
        arrivals, self._arrivals = self._arrivals, set()
        return arrivals

    def _send(
        self, client: Namespace, probes: Iterable[Probe], sockets: ExitStack
    ) -> dict[int, tuple[socket.socket, bytes]]:
        """Returns the TCP sockets that are connecting, each with its payload."""
        connecting = {}
        for probe in probes:
            payload = self._prefix + struct.pack("!I", len(self._sent))
            self._sent.append((client, probe))
            address, protocol, port = probe.target
            sender = sockets.enter_context(socket.socket(_FAMILIES[address.version], _KINDS[protocol]))
            sender.setblocking(False)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            with suppress(OSError):  # no route, or the client's own firewall
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, probe.interface.encode())
                if probe.source is not None:
                    sender.bind((str(probe.source), probe.source_port))
                if protocol == UDP:
                    sender.sendto(payload, (str(address), port))
                elif sender.connect_ex((str(address), port)) in (0, errno.EINPROGRESS):
                    connecting[sender.fileno()] = sender, payload
                    self._events.register(sender, select.EPOLLOUT | select.EPOLLONESHOT)
        return connecting

    def _wait(self, connecting: dict[int, tuple[socket.socket, bytes]], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while events := self._events.poll(max(0.0, deadline - time.monotonic())):
            before = len(self._arrivals), len(connecting)
            for number, _ in events:
                if number in self._taps:
                    self._arrivals.update(self._read(*self._taps[number]))
                else:
                    sender, payload = connecting.pop(number)
                    with suppress(OSError):  # refused
                        sender.send(payload)
            if before != (len(self._arrivals), len(connecting)):
                deadline = time.monotonic() + seconds
            elif time.monotonic() > deadline:
                return

    def _read(self, place: Namespace, protocol: str, tap: socket.socket) -> Iterator[Arrival]:
        """A probe inside a tunnel packet has not arrived: its payload must follow the first header."""
        with suppress(BlockingIOError):
            while True:
                packet, ancillary, _, (source, *_) = tap.recvmsg(256, 64)
                if tap.family == socket.AF_INET:
                    destination, segment = packet[16:20], packet[(packet[0] & 15) * 4 :]
                else:
                    destination, segment = ancillary[0][2][:16], packet
                payload = segment[8 if protocol == UDP else (segment[12] >> 4) * 4 :]
                port = int.from_bytes(segment[2:4], "big")
                sockets = (Listener(ip, protocol, port) for ip in (None, ip_address(destination)))
                if payload.startswith(self._prefix) and not self._listeners[place].isdisjoint(sockets):
                    client, probe = self._sent[struct.unpack_from("!I", payload, len(self._prefix))[0]]
                    yield Arrival(client, probe, place, port, ip_address(source.partition("%")[0]))

    def _drop_connections(self) -> None:
        """Make room in the accept queues."""
        for server in self._servers.values():
            server.setblocking(False)
            with suppress(BlockingIOError):
                while True:
                    server.accept()[0].close()
