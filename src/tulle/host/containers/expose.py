"""Connects the host itself to the container network: addresses on the bridge, and masquerading.

This module keeps its state only in the kernel. Every global IPv4 address on the bridge is *exposed*, which
leaves out the DNS server's address. The label of an address says whether masquerading and forwarding are off.

An address that another process has added gets firewall rules too. But only the addresses from ``expose`` or
from a previous daemon are *wanted*: the reconciler restores them if they are removed.
"""

import asyncio
import errno
import math
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Interface

from tulle.errors import UserError
from tulle.host.containers.bridge import Bridge
from tulle.host.containers.reannounce import Announcement
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.firewall.ruleset import Exposed
from tulle.host.firewall.table import Firewall
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.arp import Announcer, find_user
from tulle.host.netlink.requests import KernelRefused, Rtnl
from tulle.host.reconcile.objects import Address, KernelObject, Sysctl, restore

_SUFFIXES = {(True, True): "", (False, True): ":nm", (True, False): ":nf", (False, False): ":nmf"}
"""The suffix of an address's label, by ``masquerade`` and ``forward``: ":nm" means no masquerading."""
_MAX_LABEL_LENGTH = 15


class Exposure:
    """Adds and removes the host's addresses on the bridge, and keeps the firewall's rules for them."""

    def __init__(self, bridge: Bridge, firewall: Firewall) -> None:
        self._bridge = bridge
        self._firewall = firewall
        self._announcer: Announcer | None = None
        self._listed: list[Exposed] = []
        """The exposed addresses that the firewall has rules for, including those of other processes."""
        self._added_by_others: set[IPv4Interface] = set()
        """The addresses that were not added by ``expose``; they are not restored if they are removed."""
        self._lock = asyncio.Lock()

    @property
    def adopted(self) -> bool:
        """Whether a previous daemon created the bridge."""
        return self._bridge.adopted

    @property
    def bridge(self) -> str:
        return self._bridge.name

    async def start(self, transport: str = "") -> list[Exposed]:
        """Take over the addresses that a previous daemon exposed, and return them. The firewall must run.

        ``transport``: the bridge's port towards other hosts, for gratuitous ARP (``Announcer``).
        """
        self._announcer = Announcer(self._bridge.name, transport)
        self._listed = await self.exposed()
        if self._listed:
            await self._firewall.set_exposed(self._listed)
        return self._listed

    def stop(self) -> None:
        """Stop announcing addresses; they stay exposed."""
        if self._announcer is not None:
            self._announcer.close()
            self._announcer = None

    def restore(self, bridge: Bridge) -> None:
        """Use a new bridge, after the old bridge was removed."""
        self._bridge = bridge

    def describe(self) -> list[KernelObject]:
        """The desired state: the exposed addresses."""
        return [part for exposed in self._wanted() for part in _describe(self._bridge, exposed)]

    def _wanted(self) -> list[Exposed]:
        return [exposed for exposed in self._listed if exposed.address not in self._added_by_others]

    async def exposed(self) -> list[Exposed]:
        """The exposed addresses, sorted. While the bridge is missing, returns the last known addresses."""
        try:
            return await asyncio.to_thread(_exposed, self._bridge)
        except KernelRefused as error:
            if error.errno != errno.ENODEV:
                raise
            return list(self._listed)

    async def update(self) -> None:
        """Notice addresses that other processes have added to the bridge or removed from it."""
        async with self._lock:
            wanted = self._wanted()
            addresses = {exposed.address for exposed in wanted}
            others = [exposed for exposed in await self.exposed() if exposed.address not in addresses]
            self._added_by_others = {exposed.address for exposed in others}
            if sorted([*wanted, *others]) != sorted(self._listed):
                await self._set_listed([*wanted, *others])

    async def expose(self, address: IPv4Interface, masquerade: bool = True, forward: bool = True) -> None:
        """Add an address, or change its settings, and turn the kernel's forwarding on. Raises UserError."""
        new = Exposed(address, masquerade, forward)
        async with self._lock:
            # The same address with other settings, and so with another label.
            stale = {known for known in self._listed if known.address == address and known != new}
            await asyncio.to_thread(_add, self._bridge, new, has_other_label=bool(stale))
            self._added_by_others.discard(address)
            await self._set_listed({new, *self._listed} - stale)
        if self._announcer is not None:
            self._announcer.announce([address.ip], self._bridge.mac)

    async def check_unused(self, address: IPv4Address) -> None:
        """Raise UserError if a container on any host uses this address."""
        user = await asyncio.to_thread(find_user, address, self._bridge.name, self._bridge.mac)
        if user is not None:
            raise UserError(f"a container uses {address} ({user}); choose another address, or none", 409)

    def announcements(self) -> list[Announcement]:
        """All exposed addresses, for the ``Reannouncer``. With ``since`` infinite, it always repeats them."""
        mac = self._bridge.mac
        return [Announcement(exposed.address.ip, mac, port=0, since=math.inf) for exposed in self._listed]

    async def hide(self, address: IPv4Interface) -> bool:
        """Remove an address; returns False if it was not exposed. Raises UserError."""
        async with self._lock:
            present = {*self._listed, *await self.exposed()}
            if address not in {exposed.address for exposed in present}:
                return False
            # Unlist it first, or the reconciler could restore it during the removal.
            self._listed = [known for known in self._listed if known.address != address]
            await asyncio.to_thread(_remove, self._bridge, address)
            await self._set_listed(known for known in present if known.address != address)
        return True

    async def _set_listed(self, exposed: Iterable[Exposed]) -> None:
        self._listed = sorted(exposed)
        await self._firewall.set_exposed(self._listed)


def _exposed(bridge: Bridge) -> list[Exposed]:
    with Rtnl() as rtnl:
        responses = rtnl.dump(netlink.list_addresses(bridge.index))
    settings = {_label(bridge, *each): each for each in _SUFFIXES}  # (masquerade, forward), by label
    # An address with any other label has both settings on.
    return sorted(
        Exposed(response.ipv4, *settings.get(response.label, (True, True)))
        for response in responses
        if response.scope == netlink.SCOPE_GLOBAL
    )


def _add(bridge: Bridge, exposed: Exposed, has_other_label: bool) -> None:
    """Add an address. ``has_other_label``: it exists with other settings, so it is removed first."""
    if has_other_label:
        _remove(bridge, exposed.address)
    try:
        restore([Forwarding(bridge.name), *_describe(bridge, exposed)])  # creates what is missing
    except KernelRefused as error:
        raise _refused(bridge, error) from error


def _describe(bridge: Bridge, exposed: Exposed) -> list[KernelObject]:
    """An address, and the setting that keeps it when the primary address of its subnet is removed."""
    return [
        Sysctl(f"ipv4/conf/{bridge.name}/promote_secondaries", "1"),
        Address(bridge.name, exposed.address, label=_label(bridge, exposed.masquerade, exposed.forward)),
    ]


def _remove(bridge: Bridge, address: IPv4Interface) -> None:
    with Rtnl() as rtnl:
        try:
            rtnl.send([netlink.delete_address(bridge.index, address)])
        except KernelRefused as error:
            raise _refused(bridge, error) from error


def _refused(bridge: Bridge, error: KernelRefused) -> UserError:
    return UserError(
        f"the addresses of {bridge.name} could not be changed: the kernel says {error.strerror}", 500
    )


def _label(bridge: Bridge, masquerade: bool, forward: bool) -> str:
    suffix = _SUFFIXES[masquerade, forward]
    return bridge.name[: _MAX_LABEL_LENGTH - len(suffix)] + suffix
