"""The eBPF maps of the source addresses that each container may use (``guard.h``).

- ``guards``: for each host-side veth, the MAC address and subnet of its container.
- ``guarded``: the IPv4 addresses that each veth's container may use.
- ``owned``: a bitmap of all addresses that containers have on the shared network, on any host.

Veths are identified by their interface index.
"""

import errno
from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from enum import IntEnum
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from tulle.host.bpf.map import Codec, Layout, Map, fields, number
from tulle.networks.host_advertisements import AddressBlock
from tulle.networks.mac_address import NetworkNumber, mac_bytes


class RuleState(IntEnum):
    """Whether a container has allow rules, as in ``enum rules``.

    ``AWAITED``: the container may have rules, but the daemon does not know them yet. Until it does, new
    connections to the container are dropped.
    """

    NONE = 0
    AWAITED = 1
    SET = 2


class Guard(NamedTuple):
    """The restrictions of one veth: an entry of ``guards``."""

    mac: bytes  # the container's allowed MAC address
    subnet: bytes  # in this subnet, it may use only the IPv4 addresses that ``guarded`` lists
    mask: bytes
    rules: int  # a ``RuleState``


class OwnedBlock(NamedTuple):
    """The entry of ``owned`` for 256 consecutive addresses of the shared network."""

    bits: bytes  # one bit for each address, set if it is allocated to a container
    mask: bytes  # the netmask of these containers


class AllowedAddress(NamedTuple):
    """A key of ``guarded``: an IPv4 address that the container at a veth may use.

    With ``ifindex`` 0, all containers of the network with the number ``network`` may use the address. With
    any other index, ``network`` is 0, even on an isolated network.
    """

    ifindex: int
    network: bytes
    address: bytes


_ALL_VETHS = 0  # as ``AllowedAddress.ifindex``
_NO_NETWORK = bytes(2)  # as ``AllowedAddress.network``, in the keys for a single veth

GUARDS = Layout("guards", number("I", int), fields("6s2x4s4sI4x", Guard))
GUARDED = Layout("guarded", fields("I2s2x4s", AllowedAddress), number("B", int))
OWNED = Layout("owned", Codec[bytes](4, bytes, bytes), fields("32s4s", OwnedBlock))


class AntiSpoofingMaps:
    """Writes the three maps. It keeps copies of some entries, so that it only writes what has changed."""

    def __init__(
        self, guards: Map[int, Guard], guarded: Map[AllowedAddress, int], owned: Map[bytes, OwnedBlock]
    ) -> None:
        self._guards = guards
        self._guarded = guarded
        self._owned = owned
        self._allowed = defaultdict[int, set[AllowedAddress]](set)
        """A copy of ``guarded``, by veth. ``_ALL_VETHS`` has the addresses that whole networks share."""
        for key in dict(guarded.items()):
            self._allowed[key.ifindex].add(key)
        self._rules = {ifindex: RuleState(guard.rules) for ifindex, guard in guards.items() if guard.rules}
        """A copy of each veth's ``Guard.rules``. A missing veth has the state ``NONE``."""
        self.awaiting = {ifindex for ifindex, state in self._rules.items() if state is RuleState.AWAITED}
        """The veths whose rules are awaited."""

    def rules_at(self, ifindex: int) -> RuleState:
        """Whether the container at a veth has rules."""
        return self._rules.get(ifindex, RuleState.NONE)

    def set_rules(self, ifindex: int, state: RuleState) -> None:
        """Set the rule state of a veth for which ``protect`` was called. Raises OSError.

        The eBPF programs cache their decision for each flow, so existing flows keep the old state. To change
        those too, call ``ContainerMaps.set_rule_state`` instead.
        """
        guard = self._guards.get(ifindex)
        if guard is None:
            raise OSError(errno.ENOENT, "the port is not protected")
        self._guards.set(ifindex, guard._replace(rules=state))
        self._rules[ifindex] = state
        if state is RuleState.AWAITED:
            self.awaiting.add(ifindex)
        else:
            self.awaiting.discard(ifindex)

    def protect(self, ifindex: int, mac: str, subnet: IPv4Network, addresses: Iterable[IPv4Address]) -> None:
        """Restrict the source addresses on a veth.

        On an isolated network, the container may use only this MAC address, and within ``subnet`` only these
        ``addresses``. On the shared network, it may use all addresses that do not belong to another
        container.
        """
        present = self._allowed[ifindex].copy()
        wanted = {AllowedAddress(ifindex, _NO_NETWORK, address.packed) for address in addresses}
        # Add first and remove last, so that the container's addresses are allowed under either guard.
        self._allow(wanted - present)
        address_and_mask = subnet.network_address.packed, subnet.netmask.packed
        self._guards.set(ifindex, Guard(mac_bytes(mac), *address_and_mask, self.rules_at(ifindex)))
        self._disallow(present - wanted)

    def share(self, addresses: Mapping[NetworkNumber, Iterable[IPv4Address]]) -> None:
        """Set the addresses that all containers of a network may use besides their own."""
        wanted = {
            AllowedAddress(_ALL_VETHS, _network(number), address.packed)
            for number, shared in addresses.items()
            for address in shared
        }
        present = self._allowed[_ALL_VETHS].copy()
        self._allow(wanted - present)
        self._disallow(present - wanted)

    def set_owned(self, blocks: Mapping[int, AddressBlock]) -> None:
        """Set which addresses of the shared network belong to containers.

        ``blocks`` has the blocks to write, by their first address. Other blocks do not change.
        """
        for first, block in blocks.items():
            key = first.to_bytes(4, "big")
            if any(block.bits):
                mask = IPv4Network((0, block.prefixlen)).netmask.packed
                self._owned.set(key, OwnedBlock(block.bits, mask))
            else:
                self._owned.delete(key)

    def keep_blocks(self, firsts: Set[int]) -> None:
        """Remove each block of ``owned`` whose first address is not in ``firsts``."""
        for key in [key for key, _ in self._owned.items() if int.from_bytes(key, "big") not in firsts]:
            self._owned.delete(key)

    def ifindexes(self) -> set[int]:
        """All veths that have an entry in ``guards`` or ``guarded``."""
        return {ifindex for ifindex, _ in self._guards.items()} | (self._allowed.keys() - {_ALL_VETHS})

    def forget(self, ifindexes: Iterable[int]) -> None:
        """Remove these veths, which no longer exist."""
        for ifindex in ifindexes:
            self._guards.delete(ifindex)
            self._rules.pop(ifindex, None)
            self.awaiting.discard(ifindex)
            self._disallow(self._allowed[ifindex].copy())
            del self._allowed[ifindex]

    def _allow(self, keys: Set[AllowedAddress]) -> None:
        for key in keys:
            self._guarded.set(key, 1)
            self._allowed[key.ifindex].add(key)

    def _disallow(self, keys: Set[AllowedAddress]) -> None:
        for key in keys:
            self._guarded.delete(key)
            self._allowed[key.ifindex].discard(key)


def _network(number: NetworkNumber) -> bytes:
    return number.to_bytes(2, "big")
