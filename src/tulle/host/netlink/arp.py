"""Announces a container's addresses with gratuitous ARP and IPv6 neighbour advertisements (``Announcer``), so
that others update their neighbour tables. ``find_user`` asks by ARP which MAC address uses an IP address.

The host sends the announcements through the bridge, with the container's MAC address as their source. So no
socket inside the container is needed. They reach every other port of the bridge, and through the transport's
port also the other hosts. In this module, a port is always a bridge port, such as a host-side veth.
"""

import asyncio
import contextlib
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address

from tulle.datapath.checksum import checksum
from tulle.host.concurrency.threads import close_in_background
from tulle.host.netlink.requests import Rtnl, correct_neighbour
from tulle.networks.mac_address import mac_bytes

ANNOUNCED = 0x74756C65
"""The ``skb->priority`` of frames that the host sends for a container, as in ``bpf/layout.h``."""
_ARP = 0x0806
_BROADCAST = b"\xff" * 6
_NO_MAC = bytes(6)
_FRAME = struct.Struct("!6s6sHHHBBH6s4s6s4s")
"""An ARP frame: the Ethernet header (destination, source, EtherType), the five fields of ``_REQUEST``, the
sender's MAC and IP address, and the target's."""
_REQUEST = (1, 0x0800, 6, 4, 1)
"""The header of an ARP request: Ethernet, IPv4, the lengths of their addresses, and the operation."""
_IPV6, _ICMPV6 = 0x86DD, 58
_ALL_NODES = IPv6Address("ff02::1").packed
_ADVERTISEMENT = struct.Struct("!BBHI16sBB6s")
"""Type, code, checksum, flags, the address, and one option: its type, its length in 8 bytes, the MAC."""
_ADVERTISE, _OVERRIDE, _TARGET_MAC = 136, 1 << 29, 2
_PROBES, _TIMEOUT = 2, 0.3
"""Number of ARP requests to find out who uses an address, and seconds to wait for each answer."""
_PAUSE = 0.01
"""Seconds until queued frames are sent, so that the API request that connects the container is answered
first. Flooding the frames to a thousand bridge ports blocks a CPU for as long as that whole request takes.
"""
_REPEAT_AFTER = 2.2
"""Seconds until an announcement is repeated for the other hosts. The first one can get lost in transit. These
hosts also drop it if the MAC address has only just been seen somewhere else (``MOVE_PAUSE`` in
``mac_table.h``).
"""


Address = IPv4Address | IPv6Address


class Announcer:
    """Announces addresses on a bridge. Create it in the event loop that uses it.

    The kernel copies a frame to every bridge port during the system call, and a bridge may have a thousand
    ports. So the methods only queue the work, and a worker thread does it after ``_PAUSE``.
    """

    def __init__(self, bridge: str, transport: str = "") -> None:
        """``transport``: the name of the bridge port towards the other hosts; "": nothing is repeated."""
        self._bridge = bridge
        self._transport = transport
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, 0)
        self._socket.setblocking(False)
        self._lock = threading.Lock()  # held by the thread that works through the queue
        self._queue: deque[Callable[[], None]] = deque()
        self._repeated: dict[Address, tuple[str, int]] = {}
        """The addresses whose repetition is pending, each with its MAC address and bridge port.

        ``_repeat`` sends only what is still listed with the same values. The port matters because the next
        container may have the same MAC address. A repetition with the old port would make eBPF drop that
        container's frames.
        """

    def announce(self, addresses: Iterable[Address], mac: str, port: int = 0) -> None:
        """Announce that ``mac`` has ``addresses``. A little later, repeat that for the other hosts only.

        ``port`` is the index of the host-side veth with ``mac``, or 0 if the addresses are the host's own.
        Without it, the bridge would learn a wrong port for ``mac``. Frames that cannot be sent are dropped,
        because nothing depends on them.
        """
        addresses = list(addresses)
        frames = [announcement(address, mac) for address in addresses]
        update = [partial(self._update_host, addresses, mac)] if port else []
        self._run(*update, partial(self._send, self._bridge, frames, port))
        if self._transport:
            self._repeated |= dict.fromkeys(addresses, (mac, port))
            asyncio.get_running_loop().call_later(_REPEAT_AFTER, self._repeat, addresses, mac, port)

    def forget(self, addresses: Iterable[Address], mac: str) -> None:
        """Cancel the pending repetition of these addresses of ``mac``: another container may get them now."""
        for address in addresses:
            if address in self._repeated and self._repeated[address][0] == mac:
                del self._repeated[address]

    def _repeat(self, addresses: Iterable[Address], mac: str, port: int) -> None:
        due = [address for address in addresses if self._repeated.get(address) == (mac, port)]
        self.forget(due, mac)
        if due and self._socket.fileno() >= 0:  # not closed meanwhile
            frames = [announcement(address, mac) for address in due]
            self._run(partial(self._send, self._transport, frames, port))

    def announce_once(self, address: Address, mac: str, port: int = 0) -> None:
        """Like ``announce``, but without the repetition, and without updating the host's neighbour table."""
        self._run(partial(self._send, self._bridge, [announcement(address, mac)], port))

    def close(self) -> None:
        """Send what is queued, and nothing more. Blocking."""
        with self._lock:
            self._empty_queue()
        close_in_background(self._socket.detach())

    def _run(self, *work: Callable[[], None]) -> None:
        """Queue this work, and have a thread do it after ``_PAUSE``."""
        self._queue.extend(work)
        asyncio.get_running_loop().call_later(_PAUSE, self._start)

    def _start(self) -> None:
        if self._queue:  # otherwise an earlier thread or ``close`` has done the work
            asyncio.get_running_loop().run_in_executor(None, self._run_queue)

    def _run_queue(self) -> None:
        """Do the queued work. If another thread is already doing that, return instead of waiting for it."""
        while self._queue and self._lock.acquire(blocking=False):
            try:
                self._empty_queue()
            finally:
                self._lock.release()

    def _empty_queue(self) -> None:
        """Do what is queued, in order. Errors are ignored: the bridge may be gone."""
        while self._queue:
            with contextlib.suppress(OSError):
                self._queue.popleft()()

    def _update_host(self, addresses: Iterable[Address], mac: str) -> None:
        """Correct the host's own neighbour table.

        The host does not receive the frames that it sends through the bridge, so it would keep the old MAC
        address for up to a minute.
        """
        with Rtnl() as rtnl:
            index = socket.if_nametoindex(self._bridge)
            rtnl.send([correct_neighbour(index, address, mac) for address in addresses])

    def _send(self, device: str, frames: Sequence[bytes], port: int) -> None:
        # The priority and the mark tell the eBPF programs that the frame is sent for this bridge port.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, port)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, ANNOUNCED if port else 0)
        for frame in frames:
            self._socket.sendto(frame, (device, int.from_bytes(frame[12:14])))  # with the frame's EtherType


def announcement(address: Address, mac: str) -> bytes:
    """The frame that announces ``address`` at ``mac``: a gratuitous ARP request for IPv4, or a neighbour
    advertisement to all nodes for IPv6.
    """
    sender = mac_bytes(mac)
    if isinstance(address, IPv6Address):
        return _advertisement(address, sender)
    return _FRAME.pack(_BROADCAST, sender, _ARP, *_REQUEST, sender, address.packed, _NO_MAC, address.packed)


def _advertisement(address: IPv6Address, mac: bytes) -> bytes:
    body: bytes = _ADVERTISEMENT.pack(_ADVERTISE, 0, 0, _OVERRIDE, address.packed, _TARGET_MAC, 1, mac)
    pseudo_header = struct.pack("!16s16sII", address.packed, _ALL_NODES, len(body), _ICMPV6)
    body = body[:2] + checksum(pseudo_header + body).to_bytes(2) + body[4:]
    version, hop_limit = 6 << 28, 255
    ip_header = struct.pack("!IHBB16s16s", version, len(body), _ICMPV6, hop_limit, address.packed, _ALL_NODES)
    all_nodes_mac = b"\x33\x33" + _ALL_NODES[-4:]
    return all_nodes_mac + mac + _IPV6.to_bytes(2) + ip_header + body


def find_user(address: IPv4Address, bridge: str, mac: str) -> str | None:
    """The MAC address that uses an IP address on the bridge, here or on another host; None without an answer.

    Blocks. ``mac`` is the bridge's. Raises OSError.
    """
    sender = mac_bytes(mac)
    header = (_BROADCAST, sender, _ARP, *_REQUEST)
    no_sender_ip = bytes(4)  # 0.0.0.0, as in an ARP probe
    request = _FRAME.pack(*header, sender, no_sender_ip, _NO_MAC, address.packed)
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.htons(_ARP)) as wire:
        wire.bind((bridge, _ARP))
        for _ in range(_PROBES):
            wire.send(request)
            until = time.monotonic() + _TIMEOUT
            while (left := until - time.monotonic()) > 0:
                wire.settimeout(left)
                try:
                    reply = wire.recv(_FRAME.size)
                except TimeoutError:
                    break
                if len(reply) == _FRAME.size:
                    *_, reply_mac, reply_ip, _, _ = _FRAME.unpack(reply)
                    if reply_ip == address.packed and reply_mac != sender:
                        return str(reply_mac.hex(":"))
    return None
