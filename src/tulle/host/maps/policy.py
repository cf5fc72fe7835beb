"""The eBPF maps of each container's allow rules, and of the packets that they have refused (``bpf/rules.h``).

- ``allowed``: the *permits* of each host-side veth. A permit is a prefix of senders that may connect to a
  port.
- ``host_macs``: the MAC addresses of the hosts' bridges. They help to recognize packets from a host's IP
  stack. The sender of such a packet is *outside*: it is not taken for a container, whatever its address is.
- ``named``: the container addresses whose DNS names this host knows. A refused TCP connection is reset if its
  sender is named or outside. Other senders get no reply, so they retry: their name may still arrive by
  gossip, and a rule may allow that name.
- ``refusals``: the latest refused flows.
- ``refused``: the number of refused packets of each veth.
- ``exchanges``: the flows other than TCP that containers have started, so that their replies may pass. Only
  the eBPF programs use it.

Veths are identified by their interface index.
"""

import struct
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Set
from ipaddress import IPv4Address, IPv6Address
from typing import Any, NamedTuple

from tulle.host.bpf.layout import MAC, TICK_SECONDS
from tulle.host.bpf.map import Codec, Layout, Map, fields, number
from tulle.resources.policy import Permit

_PERMIT = struct.Struct("=II?B2s4s")
"""A key of ``allowed``, an LPM trie: prefix length, veth, outside, protocol, port, first address."""
_BEFORE_ADDRESS = 64
"""The bits from the veth to the port, which the prefix length always includes."""
_ATTEMPT = struct.Struct("=16sI2x2s2sB?")
"""A key of ``refusals``: sender, veth, port, EtherType, protocol, outside."""
_IPV4 = b"\x08\x00"  # the EtherType


class Attempt(NamedTuple):
    """A refused flow to the container at the veth with this ``ifindex``.

    ``outside``: its packets came from a host's IP stack, not directly from a container.
    """

    ifindex: int
    sender: IPv4Address | IPv6Address
    outside: bool
    protocol: int
    port: int


class _Count(NamedTuple):
    """A value of ``refusals``: the number of refused packets, and the time of the last one."""

    packets: int
    ticks: int  # monotonic time, in units of ``TICK_SECONDS``


def _pack_permit(key: tuple[int, Permit]) -> bytes:
    index, permit = key
    length = _BEFORE_ADDRESS + permit.prefixlen
    return _PERMIT.pack(
        length, index, permit.outside, permit.protocol, permit.port.to_bytes(2), permit.first.to_bytes(4)
    )


def _unpack_permit(raw: bytes) -> tuple[int, Permit]:
    length, index, outside, protocol, port, first = _PERMIT.unpack(raw)
    numbers = int.from_bytes(port), int.from_bytes(first), length - _BEFORE_ADDRESS
    return index, Permit(outside, protocol, *numbers)


def _unpack_attempt(raw: bytes) -> Attempt:
    address, index, port, ethertype, protocol, outside = _ATTEMPT.unpack(raw)
    sender = IPv4Address(address[12:]) if ethertype == _IPV4 else IPv6Address(address)  # IPv4: the last bytes
    return Attempt(index, sender, outside, protocol, int.from_bytes(port))


_PRESENT = number("B", int)  # the value in maps that are used as sets
# A key of ``named``, an LPM trie: the prefix length 32, and an IPv4 address.
_ADDRESS = Codec[int](
    8, lambda number: struct.pack("=I", 32) + number.to_bytes(4), lambda raw: int.from_bytes(raw[4:])
)
ALLOWED = Layout("allowed", Codec(_PERMIT.size, _pack_permit, _unpack_permit), _PRESENT)
NAMED = Layout("named", _ADDRESS, _PRESENT)
HOST_MACS = Layout("host_macs", MAC, _PRESENT)
REFUSALS = Layout("refusals", Codec[bytes](_ATTEMPT.size, bytes, bytes), fields("II", _Count))
REFUSED = Layout("refused", number("I", int), number("Q", int))
RULE_MAPS = (ALLOWED.name, NAMED.name, HOST_MACS.name, REFUSALS.name, REFUSED.name, "exchanges")


class PolicyMaps:
    """Reads and writes these maps, which at first have a previous daemon's entries. Changes raise OSError.

    It keeps copies of the entries, so that it only writes what has changed.
    """

    def __init__(self, open_map: Callable[[Layout[Any, Any]], Map[Any, Any]]) -> None:
        """The object that provides ``open_map`` also closes the maps."""
        self._allowed: Map[tuple[int, Permit], int] = open_map(ALLOWED)
        self._named: Map[int, int] = open_map(NAMED)
        self._host_macs: Map[bytes, int] = open_map(HOST_MACS)
        self._refusals: Map[bytes, _Count] = open_map(REFUSALS)
        self._refused: Map[int, int] = open_map(REFUSED)
        # A copy of ``allowed``, by veth. Each veth with a counter in ``refused`` has an entry, even without
        # permits, so that ``forget`` finds its counter.
        self._permits = defaultdict[int, set[Permit]](
            set, {ifindex: set() for ifindex, _ in self._refused.items()}
        )
        for index, permit in self._allowed.keys():  # noqa: SIM118
            self._permits[index].add(permit)
        self.named = set(self._named.keys())
        """A copy of the map ``named``. Change it only with ``set_named``."""
        self._hosts = set(self._host_macs.keys())

    def permits(self, index: int) -> Set[Permit]:
        """The allowed senders of the container at a veth."""
        return self._permits.get(index, frozenset())

    def allow(self, index: int, wanted: Set[Permit]) -> None:
        """Give a veth exactly these permits. Old permits are removed first, in case the map is full."""
        if index not in self._permits:
            self._refused.set(index, 0)  # create its counter
        present = self._permits[index]
        for permit in present - wanted:
            self._allowed.delete((index, permit))
            present.discard(permit)
        for permit in wanted - present:
            self._allowed.set((index, permit), 1)
            present.add(permit)

    def forget(self, indexes: Iterable[int]) -> None:
        """Remove the entries of these veths."""
        for index in self._permits.keys() & indexes:
            self.allow(index, frozenset())
            self._refused.delete(index)
            del self._permits[index]

    def set_named(self, address: int, is_named: bool) -> None:
        """Set whether the names of an address are known, so that its refused connections are reset."""
        if is_named and address not in self.named:
            self._named.set(address, 1)
            self.named.add(address)
        elif not is_named and address in self.named:
            self._named.delete(address)
            self.named.discard(address)

    def set_hosts(self, macs: Set[bytes]) -> None:
        """Set the MAC addresses of all hosts' bridges."""
        for mac in self._hosts - macs:
            self._host_macs.delete(mac)
            self._hosts.discard(mac)
        for mac in macs - self._hosts:
            self._host_macs.set(mac, 1)
            self._hosts.add(mac)

    def refused(self, index: int) -> int:
        """The number of packets that the rules at a veth have refused."""
        return (self._refused.get(index) or 0) if index in self._permits else 0

    def refusals(self) -> list[tuple[Attempt, int, float]]:
        """The latest refused attempts, each with its number of packets and the seconds since the last one."""
        ticks = time.monotonic() // TICK_SECONDS
        return [
            (_unpack_attempt(key), count.packets, max(0.0, ticks - count.ticks) * TICK_SECONDS)
            for key, count in self._refusals.items()
        ]
