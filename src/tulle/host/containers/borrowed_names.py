"""Frees the interface name that a user has asked for, if Docker's interface on ``docker_gwbridge`` has it.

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

_LENDER = "gw"  # the prefix of a lender's temporary name


async def taken_names(container: Container) -> set[str]:
    """The container's interface names, except the name that can be borrowed. Raises OSError and UserError."""

    def work(host: Rtnl, inside: Rtnl) -> set[str]:
        lender = find_gwbridge_link(host, inside)
        return {link.name for link in list_links(inside) if lender is None or link.index != lender.ifindex}

    return await netns_lookup.run_with_netlink(container, work)


async def borrow(container: Container, veth: str, name: str) -> bool:
    """Free ``name`` for the borrower with this host-side veth. Raises OSError and UserError.

    Returns False, and changes nothing, unless the interface on docker_gwbridge has that name.
    """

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

    But if the container was meanwhile connected to a bridge network, Docker no longer needed the lender.
    Docker then removed the interface with the lender's former name, which was in fact the borrower. The signs
    are that the borrower's veth is gone, and that the default route uses the bridge network's gateway. In
    that case the lender is deleted, because Docker believes it to be removed.
    """
    if (lender := find_link(inside, _lender_name(veth))) is None:
        return
    borrower_veth = find_link(host, veth)
    if borrower_veth is None and _has_other_gateway(host, inside):
        inside.send([netlink.delete_link(lender.index)])
        return
    holder = find_link(inside, lender.alias)
    if borrower_veth is not None and holder is not None and holder.index == borrower_veth.peer:
        # The borrower gets the name that it had before Docker moved it. Docker never knew it by the borrowed
        # name, but by the name that Docker chose, which is still its altname.
        _rename(inside, holder.index, waiting_name(veth))
    _rename(inside, lender.index, lender.alias)


def lent_name(link: Link) -> str:
    """The name that an interface has lent; "" if it is not a lender."""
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
