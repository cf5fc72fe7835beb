"""Frees the interface name that a user has asked for, if Docker's interface on ``docker_gwbridge`` has it.

A container with ``ports`` gets that extra interface after its first network, as the first free ``ethN``, for
example ``eth1``. A later tulle network may ask for ``eth1`` as its ``interface_name``. Docker's interface
(the *lender*) is then renamed, and the tulle interface (the *borrower*) takes the name.

Docker removes an interface by the name that it gave to it, so the lender gets its name back when the borrower
leaves. Besides its name, an interface has an *alias*, which is only a note, and may have an *altname*, by
which the kernel finds it too. For a borrower with the host-side veth ``teXXXX``, they change like this:

                                     lender           borrower
                                     name    alias    name     altname
    before                           eth1             tiXXXX
    after ``borrow``                 gwXXXX  eth1     tiXXXX
    after Docker's move              gwXXXX  eth1     tiXXXX0
    after ``interface_names.rename`` gwXXXX  eth1     eth1     tiXXXX0
    after ``give_back``              eth1             tiXXXX   tiXXXX0

tulle creates the borrower on the host as ``tiXXXX`` (its ``waiting_name``). Docker moves it into the
container and appends a number. So the lender's alias remembers the lent name, and Docker still finds the
borrower as ``tiXXXX0``.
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
        named, lender = find_link(inside, name), find_gwbridge_link(host, inside)
        if named is None or lender is None or named.index != lender.ifindex:
            return False
        _rename(inside, named.index, _lender_name(veth), alias=name)
        return True

    return await netns_lookup.run_with_netlink(container, work)


def give_back(host: Rtnl, inside: Rtnl, veth: str) -> None:
    """Undo ``borrow`` when the borrower with this host-side veth leaves. Raises OSError.

    The borrower is renamed to free the name, and the lender takes it again. But if Docker believes that it
    has removed the lender, the lender is deleted instead.
    """
    if (lender := find_link(inside, _lender_name(veth))) is None:
        return
    borrower_veth = find_link(host, veth)
    if _docker_removed_wrong_interface(host, inside, borrower_veth):
        inside.send([netlink.delete_link(lender.index)])
        return
    name = lender.alias
    named = find_link(inside, name)
    if borrower_veth is not None and named is not None and named.index == borrower_veth.peer:
        # The name is still on the container's end of that veth, which is the borrower.
        _rename(inside, named.index, waiting_name(veth))
    _rename(inside, lender.index, name)


def lent_name(link: Link) -> str:
    """The name that an interface has lent; "" if it is not a lender."""
    return link.alias if link.name.startswith(_LENDER) else ""


def _docker_removed_wrong_interface(host: Rtnl, inside: Rtnl, borrower_veth: Link | None) -> bool:
    """Whether Docker meant to remove the lender, but removed the borrower, which had the lender's name.

    Docker removes its interface on docker_gwbridge when the container joins a bridge network, which then
    gives it a default route. So there are two signs: the borrower's host-side veth is gone (``borrower_veth``
    is None), and a default route uses another gateway than docker_gwbridge's.
    """
    if borrower_veth is not None:
        return False
    gwbridge, routes = find_gwbridge_link(host, inside), inside.dump(netlink.list_routes(netlink.MAIN_TABLE))
    gateways = {route.gateway for route in routes if route.is_default}
    return gwbridge is not None and bool(gateways - {"", str(gwbridge.gateway)})  # "": a route without one


def _lender_name(veth: str) -> str:
    """``gwXXXX`` for ``teXXXX``."""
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
        # The kernel accepts a route through a gateway only after the direct route to that gateway.
        direct_first = sorted(routes, key=lambda route: bool(route.gateway))
        inside.send([down, renaming, up, *map(netlink.append_route, direct_first)])
