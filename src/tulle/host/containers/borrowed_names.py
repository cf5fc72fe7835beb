"""Frees an interface name that a user has asked for, if Docker's interface on ``docker_gwbridge`` already has
it.

A container with ``ports`` gets that extra interface after its first network, as the first free ``ethN``, for
example ``eth1``. A later tulle network may ask for ``eth1`` as its ``interface_name``. Docker's interface
(the *lender*) is then renamed, and the tulle interface (the *borrower*) takes the name.

Docker removes an interface by the name that it gave to it, so the lender gets its name back when the borrower
leaves. Meanwhile, the lender is named after the borrower's veth, and has its former name as its alias.
"""

import errno

from tulle.host.containers import netns_lookup
from tulle.host.containers.hidden_address import find_gwbridge_link
from tulle.host.containers.veth import waiting_name
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.links import find_link, list_links
from tulle.host.netlink.requests import KernelRefused, Rtnl
from tulle.host.netlink.values import Link
from tulle.networks.endpoints import Container

_LENDER = "gw"  # begins the temporary name of a lender


async def taken_names(container: Container) -> set[str]:
    """The interface names that cannot be borrowed. Raises OSError and UserError."""

    def work(host: Rtnl, inside: Rtnl) -> set[str]:
        lender = find_gwbridge_link(host, inside)
        return {link.name for link in list_links(inside) if lender is None or link.index != lender.ifindex}

    return await netns_lookup.run_with_netlink(container, work)


async def borrow(container: Container, veth: str, name: str) -> bool:
    """Free a name. False unless the interface on docker_gwbridge had it. Raises OSError, UserError."""

    def work(host: Rtnl, inside: Rtnl) -> bool:
        holder, lender = find_link(inside, name), find_gwbridge_link(host, inside)
        if holder is None or lender is None or holder.index != lender.ifindex:
            return False
        _rename(inside, holder.index, _lender_name(veth), alias=name)
        return True

    return await netns_lookup.run_with_netlink(container, work)


def give_back(host: Rtnl, inside: Rtnl, veth: str) -> None:
    """Undo ``borrow`` when the borrower with this host-side veth leaves. Raises OSError.

    Usually, the borrower is renamed to free the name, and the lender takes it again.

    The other case: the container was meanwhile connected to a bridge network, so Docker no longer needed the
    lender, and removed the interface with the lender's former name. That was the borrower. Its veth is then
    gone, and the default route uses the bridge network's gateway. The lender, which Docker believes to be
    removed, is deleted instead of renamed.
    """
    if (lender := find_link(inside, _lender_name(veth))) is None:
        return
    own = find_link(host, veth)
    if own is None and _has_other_gateway(host, inside):
        inside.send([netlink.delete_link(lender.index)])
        return
    holder = find_link(inside, lender.alias)
    if own is not None and holder is not None and holder.index == own.peer:
        # The borrower gets the name that it had before Docker moved it. Docker never knew it by the borrowed
        # name, but by the name that Docker chose, which is still its altname.
        _rename(inside, holder.index, waiting_name(veth))
    _rename(inside, lender.index, lender.alias)


def lent_name(link: Link) -> str:
    """The name that an interface has lent; "" if it is no lender."""
    return link.alias if link.name.startswith(_LENDER) else ""


def _has_other_gateway(host: Rtnl, inside: Rtnl) -> bool:
    """Whether the container is on docker_gwbridge, but has a default route through another gateway."""
    gwbridge, routes = find_gwbridge_link(host, inside), inside.dump(netlink.list_routes(netlink.MAIN_TABLE))
    gateways = {route.gateway for route in routes if route.is_default}
    return gwbridge is not None and bool(gateways - {"", str(gwbridge.gateway)})


def _lender_name(veth: str) -> str:
    return f"{_LENDER}{veth[2:]}"


def _rename(inside: Rtnl, index: int, name: str, alias: str = "") -> None:
    renaming = netlink.set_link(index, name=name, alias=alias)
    try:
        inside.send([renaming])
    except KernelRefused as error:
        if error.errno != errno.EBUSY:
            raise
        # Before Linux 6.2, the link must be down (``dev_change_name``), which deletes its routes.
        routes = inside.dump(netlink.list_routes(netlink.MAIN_TABLE, index))
        down, up = netlink.set_link(index, up=False), netlink.set_link(index, up=True)
        direct_first = sorted(routes, key=lambda route: bool(route.gateway))
        inside.send([down, renaming, up, *map(netlink.append_route, direct_first)])
