"""Lists and looks up network interfaces. Blocking. Raises OSError."""

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link


def list_links(rtnl: Rtnl, kind: str = "") -> list[Link]:
    return [link for link in rtnl.dump(netlink.list_links(kind)) if kind in ("", link.kind)]


def bridge_ports(rtnl: Rtnl, bridge: int) -> list[Link]:
    """The ports of the bridge with this index; empty if there is no such bridge."""
    return [link for link in rtnl.dump(netlink.list_bridge_ports(bridge)) if link.master == bridge]


def find_link(rtnl: Rtnl, name: str) -> Link | None:
    return rtnl.get(netlink.get_link(name))


def link_at(rtnl: Rtnl, index: int) -> Link | None:
    return rtnl.get(netlink.get_link_by_index(index))
