"""Desired kernel objects: links, addresses, routes, sysctls and tc programs.

Each is a ``KernelObject``: a value that can compare itself with the kernel, and restore itself there. A
*description* is a list of them, in the order of their dependencies: a route comes after its link. If a link
is missing, the objects on it report no difference.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Interface, IPv6Network
from typing import ClassVar, Protocol

import msgspec

from tulle.host.bpf import filters
from tulle.host.bpf.filters import Direction
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.keywords import BridgeOption, PortOption
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.netlink.values import IFF_NOARP, IFF_UP, Link


class KernelObject(Protocol):
    """An object that tulle owns in the kernel. ``str`` returns its name for messages: "the route ..."."""

    kind: ClassVar[str]
    """The label of the metric for repairs."""

    def difference(self, rtnl: Rtnl) -> str:
        """What is wrong with the object, as a clause after its name, such as "was removed"; "" if nothing is.

        Raises OSError.
        """

    def restore(self, rtnl: Rtnl) -> None:
        """Create or correct it. Raises OSError or UserError."""


def differences(description: Iterable[KernelObject]) -> list[tuple[KernelObject, str]]:
    """The objects that differ from the kernel, with the difference. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        return [(wanted, wrong) for wanted in description if (wrong := wanted.difference(rtnl))]


def restore(description: Iterable[KernelObject]) -> None:
    """Restore all objects that differ. Blocking. Raises OSError or UserError."""
    with Rtnl() as rtnl:
        for kernel_object in description:
            if kernel_object.difference(rtnl):
                kernel_object.restore(rtnl)


class DesiredLink(msgspec.Struct, frozen=True):
    """The desired state of a network interface: it is up, uses ARP, and has these settings.

    Settings that are None are not compared. A missing interface is not created here.
    """

    name: str
    index: int = 0  # finds the interface even if it was renamed; 0: it is found by its name
    mtu: int | None = None
    mac: str | None = None
    master: str | None = None  # the name of the bridge whose port it is
    options: Mapping[BridgeOption, int] = msgspec.field(default_factory=dict)  # if it is a bridge itself
    port: Mapping[PortOption, int] = msgspec.field(default_factory=dict)  # as a port of ``master``
    kind: ClassVar[str] = "link"

    def __str__(self) -> str:
        return f"the device {self.name}"

    def difference(self, rtnl: Rtnl) -> str:
        return " and ".join(text for text, _ in self.changes(self._found(rtnl), _index(self.master)))

    def restore(self, rtnl: Rtnl) -> None:
        """See KernelObject. Port options are set again, because a port loses them when it leaves a bridge."""
        found = self._found(rtnl)
        changes = [change for _, change in self.changes(found, _index(self.master))]
        if found is None or not changes:
            return
        if self.port:
            # Leave the port's state to the bridge, which disables a port while it has no carrier.
            options = dict(self.port)
            options.pop(PortOption.STATE, None)
            changes.append(netlink.port_options(found.index, options))
        if found.name != self.name:  # Linux before 6.2 renames only devices that are down
            changes.insert(0, netlink.set_link(found.index, up=False))
        # ``change`` is the mask of the flags to set, so this sets IFF_UP and clears IFF_NOARP.
        up_with_arp = {"index": found.index, "flags": IFF_UP, "change": IFF_UP | IFF_NOARP}
        rtnl.send([*changes, Request(netlink.NEWLINK, 0, up_with_arp, ())])

    def _found(self, rtnl: Rtnl) -> Link | None:
        return rtnl.get(netlink.get_link_by_index(self.index) if self.index else netlink.get_link(self.name))

    def changes(self, found: Link | None, master: int) -> list[tuple[str, Request]]:
        """Each difference of the link ``found``, as a text and the request that corrects it.

        Empty if the link is missing. ``master`` is the index of the wanted bridge, or 0. The requests do not
        turn ARP on again; ``restore`` adds that.
        """
        if found is None:
            return []
        index = found.index
        wrong: list[tuple[str, Request]] = []
        if found.name != self.name:
            text = f"was renamed to {found.name}"
            wrong.append((text, netlink.set_link(index, name=self.name)))
        if self.mac not in (None, found.mac):
            wrong.append(("had another MAC address", netlink.set_link(index, mac=self.mac)))
        if master and found.master != master:
            wrong.append(("was not on its bridge", netlink.set_link(index, master=master)))
        if self.mtu not in (None, found.mtu):
            wrong.append(("had another MTU", netlink.set_link(index, mtu=self.mtu)))
        if options := found.other_options(self.options):
            wrong.append(("had other options", netlink.bridge_options(index, options)))
        if port := found.other_port_options(self.port):
            wrong.append(("had other options as a port", netlink.port_options(index, port)))
        if not found.is_up or found.flags & IFF_NOARP:
            text = "did not use ARP" if found.is_up else "was down"
            wrong.append((text, netlink.set_link(index, up=True)))
        return wrong


class OwnEntry(msgspec.Struct, frozen=True):
    """The entry with which a bridge recognizes frames for itself, in its forwarding table.

    `bridge fdb flush` removes it, too. The bridge is then unreachable, although its address is unchanged.
    """

    bridge: str
    mac: str
    kind: ClassVar[str] = "route"

    def __str__(self) -> str:
        return f"the entry for {self.bridge} itself in its forwarding table"

    def difference(self, rtnl: Rtnl) -> str:
        index = _index(self.bridge)
        return "was removed" if index and rtnl.get(netlink.find_bridge_entry(index, self.mac)) is None else ""

    def restore(self, rtnl: Rtnl) -> None:
        rtnl.send([netlink.own_bridge_entry(_index(self.bridge), self.mac)])


class Address(msgspec.Struct, frozen=True):
    """An IP address on the link with this name."""

    link: str
    address: netlink.Interface
    scope: int = netlink.SCOPE_GLOBAL
    label: str = ""
    deprecated: bool | None = None
    """Whether the address must be deprecated (valid, but not preferred); None accepts either."""
    kind: ClassVar[str] = "address"

    def __str__(self) -> str:
        return f"the address {self.address} of {self.link}"

    def difference(self, rtnl: Rtnl) -> str:
        index = _index(self.link)
        if not index:
            return ""
        if isinstance(self.address, IPv6Interface):
            found = rtnl.dump(netlink.list_ipv6_addresses(index))
            matching = [message for message in found if message.ip == str(self.address.ip)]
        else:
            found = rtnl.dump(netlink.list_addresses(index))
            matching = [message for message in found if message.ipv4 == self.address]
        if not matching:
            return "was removed"
        is_deprecated = bool(matching[0].flags & netlink.IFA_F_DEPRECATED)
        return "" if self.deprecated in (None, is_deprecated) else "had another lifetime"

    def restore(self, rtnl: Rtnl) -> None:
        index = _index(self.link)
        addition = netlink.add_address(index, self.address, scope=self.scope, label=self.label)
        if self.deprecated is not None:  # also changes the lifetime of an existing address
            addition = replace(addition, flags=netlink.CREATE | netlink.REPLACE)
        rtnl.send([netlink.deprecated(addition) if self.deprecated else addition])


class Route(msgspec.Struct, frozen=True):
    """A route to a directly connected network."""

    link: str
    network: IPv4Network | IPv6Network
    table: int = netlink.MAIN_TABLE
    kind: ClassVar[str] = "route"

    def __str__(self) -> str:
        return f"the route to {self.network} through {self.link} in table {self.table}"

    def difference(self, rtnl: Rtnl) -> str:
        index = _index(self.link)
        if not index:
            return ""
        routes = rtnl.dump(netlink.list_routes(self.table, index, netlink.FAMILY[self.network.version]))
        return "" if any(route.network == self.network for route in routes) else "was removed"

    def restore(self, rtnl: Rtnl) -> None:
        rtnl.send([netlink.on_link_route(_index(self.link), self.network, table=self.table)])


class Sysctl(msgspec.Struct, frozen=True):
    """A kernel setting below ``net``. Ignored if this kernel does not have it."""

    name: str
    value: str
    kind: ClassVar[str] = "sysctl"

    def __str__(self) -> str:
        return f"the kernel setting net/{self.name}"

    def difference(self, rtnl: Rtnl) -> str:
        actual = sysctl.read(self.name)
        return "" if actual in (None, self.value) else f"was {actual}"

    def restore(self, rtnl: Rtnl) -> None:
        sysctl.write({self.name: self.value})


class TcProgram(msgspec.Struct, frozen=True):
    """An eBPF program that tc runs on the link with this index. ``program`` is an open descriptor."""

    link: int
    direction: Direction
    program: int
    kind: ClassVar[str] = "program"

    def __str__(self) -> str:
        return f"the {self.direction.name.lower()} program on {_name(self.link)}"

    def difference(self, rtnl: Rtnl) -> str:
        if not _name(self.link):
            return ""
        return "was removed" if filters.attached(self.link, self.direction) is None else ""

    def restore(self, rtnl: Rtnl) -> None:
        filters.attach(self.link, self.direction, self.program)


def _name(index: int) -> str:
    """The name of the link with this index; "" if there is none. Raises OSError."""
    return interfaces.name_of(index) or ""


def _index(link: str | None) -> int:
    """The index of the link with this name; 0 if there is none. Raises OSError."""
    return (interfaces.index_of(link) or 0) if link else 0
